"""A fake Kubernetes API that serves the objects of a case, with the Ready pods and Bound claims they would lead to."""

import base64
import copy
import json
import re
from types import SimpleNamespace

from meshproof.kube.errors import ApiError
from meshproof.kube.objects import ObjectList


def merged(old, patch):
    """Apply a JSON merge patch (RFC 7386): objects are merged, lists replaced, null removes."""
    if not isinstance(patch, dict):
        return copy.deepcopy(patch)
    result = dict(old) if isinstance(old, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = merged(result.get(key), value)
    return result


def for_region(case, plan, index):
    """The case with `only_in` applied and its placeholders filled in."""
    regions = [region.name for region in plan.regions]
    text = json.dumps(merged(case, case.get("only_in", {}).get(regions[index], {})))
    text = text.replace("<ns>", plan.database.namespace(regions[index]))
    for step, word in enumerate(("region", "next", "last")):
        other = (index + step) % len(regions)
        text = text.replace(f"<{word}>", regions[other]).replace(f"<{word}#>", str(other + 1))
    return json.loads(text)


class FakeCluster:
    """The read methods of `meshproof.kube.cluster.Cluster`, for the region at `index` in the plan."""

    def __init__(self, case, plan, index, ca):
        self.region = plan.regions[index].name
        self.namespace = plan.database.namespace(self.region)
        self.case = for_region(case, plan, index)
        self.pems = {"ca certificate": ca.pem, "ca key": ca.key_pem}
        for name, spec in self.case["certificates"].items():
            issued = ca.issue(spec["subject"], names=spec.get("names", ()), days=spec["days"])
            self.pems |= {f"{name} certificate": issued.certificate, f"{name} key": issued.key}
        self.objects, self.database_pods = [], []
        self._add("Namespace", "", self.namespace, {})
        for n in range(3):
            addresses = [{"type": "InternalIP", "address": f"10.{index + 1}.1.{n + 4}"}]
            status = {"allocatable": {"cpu": "16", "memory": "64Gi"}, "addresses": addresses}
            status["conditions"] = [{"type": "Ready", "status": "True"}]
            self._add("Node", "", f"node-{n}", {"spec": {}, "status": status})
        for title, body in self.case["objects"].items():
            kind, path = title.split()
            namespace, _, name = path.rpartition("/")
            self._reconcile(kind, namespace, name, body)
            self._add(kind, namespace, name, body)

    def items(self, path, **query):
        namespace, plural = re.search(r"(?:/namespaces/([^/]+))?/(\w+)$", path).groups()
        labels = {tuple(term.split("=")) for term in query.get("labelSelector", "").split(",") if "=" in term}
        return [
            manifest
            for manifest in self.objects
            if plural in (manifest["kind"].lower() + "s", manifest["kind"].lower() + "es")
            and namespace in (None, manifest["metadata"].get("namespace"))
            and labels <= manifest["metadata"].get("labels", {}).items()
        ]

    def get(self, path, **_):
        collection, _, name = path.rpartition("/")
        for manifest in self.items(collection):
            if manifest["metadata"]["name"] == name:
                return manifest
        raise ApiError(self.region, f"GET {path}", 404, "not found")

    def has_namespace(self, name):
        return name == self.namespace

    def text(self, *_, **__):
        """Every log is empty."""
        return ""

    def exec(self, *_, **__):
        """Every command lists the mounted certificates and keys."""
        listing = "".join(
            f"\x1e{file['mode']} {file['owner']} /cockroach/cockroach-certs/{name}\n{self.pems[file['holds']]}"
            for name, file in self.case["files"].items()
        )
        return SimpleNamespace(exit_code=0, stdout=listing.encode(), stderr=b"")

    def _add(self, kind, namespace, name, body):
        metadata = {"name": name, "uid": f"{self.region}-{len(self.objects)}", "namespace": namespace or None}
        metadata["resourceVersion"] = str(len(self.objects) + 1)
        self.objects.append(merged(body, {"kind": kind, "metadata": metadata}))

    def _reconcile(self, kind, namespace, name, body):
        spec, owner = body.get("spec"), {"kind": kind, "name": name, "controller": True}
        if kind == "Secret":
            body["data"] = {
                key: base64.b64encode(self.pems[pem].encode()).decode() for key, pem in body["data"].items()
            }
        elif kind in ("StatefulSet", "Deployment"):
            body["status"] = {"readyReplicas": spec["replicas"]}
            for n in range(spec["replicas"]):
                self._run(owner, namespace, f"{name}-{n}", n, spec["template"], spec.get("volumeClaimTemplates", ()))
        elif kind == "CrdbNode":
            claims = [spec["dataStore"]["volumeClaimTemplate"]]
            self._run(owner, namespace, name, len(self.database_pods), spec["podTemplate"], claims)

    def _run(self, owner, namespace, name, node, template, claims):
        volumes = {volume["name"]: volume for volume in template["spec"].get("volumes", ())}
        for claim in claims:
            volume = claim["metadata"]["name"]
            volumes[volume] = {"name": volume, "persistentVolumeClaim": {"claimName": f"{volume}-{name}"}}
            status = {"phase": "Bound", "capacity": claim["spec"]["resources"]["requests"]}
            self._add("PersistentVolumeClaim", namespace, f"{volume}-{name}", merged(claim, {"status": status}))
        address, ready = f"192.168.0.{len(self.objects)}", [{"type": "Ready", "status": "True"}]
        running = {
            "metadata": {"ownerReferences": [owner]},
            "spec": {"nodeName": f"node-{node}", "volumes": list(volumes.values())},
            "status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": ready},
        }
        self._add("Pod", namespace, name, merged(template, running))
        if namespace == self.namespace:
            self.database_pods.append(name)


class DraftCluster(FakeCluster):
    """Adds what `init` reads. `nodes` is a patch to every Node, in which <n> is the node's number."""

    def __init__(self, case, plan, index, ca):
        super().__init__(case, plan, index, ca)
        self.description, region = self.region, plan.regions[index]
        blocks = {f"node-{n}": block for n, block in enumerate(region.pod_cidrs[0].subnets(new_prefix=24))}
        for n, node in enumerate(self.items("/nodes")):
            node["spec"] = {"podCIDRs": [str(blocks[f"node-{n}"])]}
            node |= merged(node, json.loads(json.dumps(self.case.get("nodes", {})).replace("<n>", str(n))))
        for n, pod in enumerate(pod for pod in self.items("/pods") if "nodeName" in pod["spec"]):
            address = str(blocks[pod["spec"]["nodeName"]][n + 2])
            pod["status"] |= {"podIP": address, "podIPs": [{"ip": address}]}
        self._add("Namespace", "", "kube-system", {})
        self._add("ServiceCIDR", "", "kubernetes", {"spec": {"cidrs": [str(region.service_cidr)]}})

    def list_pages(self, path, transform, **query):
        return ObjectList([transform(copy.deepcopy(item)) for item in self.items(path, **query)], "1")

    def get(self, path, **query):
        return {"groups": []} if path == "/apis" else super().get(path, **query)

    def close(self):
        pass
