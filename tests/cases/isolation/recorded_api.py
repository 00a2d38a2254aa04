"""A fake Kubernetes API that serves the objects behind recorded `policies` facts."""

import json
import re

from meshproof.kube.errors import ApiError
from tests.cases.manifests.fake_cluster import merged


class RecordedApi:
    """The read methods of a cluster: the objects behind the recorded `policies` facts, patched by a case."""

    def __init__(self, recorded, region, case):
        self.region, objects = region, {}

        def here(items):
            return (each for each in items if each.region == region)

        for each in here(recorded.objects):
            if case.get("recorded policies", True) or not each.kind.endswith("Policy"):
                objects[each.kind, each.namespace, each.name] = json.loads(each.document)
        for each in here(recorded.namespaces):
            objects["Namespace", "", each.name] = {"metadata": {"labels": dict(each.labels)}}
        for each in here(recorded.accounts):
            objects["ServiceAccount", each.namespace, each.name] = {"metadata": {"labels": dict(each.labels)}}
        for each in here(recorded.services):
            ports = [{"protocol": kind, "port": port, "targetPort": target} for kind, port, target in each.ports]
            spec = {"selector": dict(each.selector or ()), "clusterIP": str(each.address), "ports": ports}
            objects["Service", each.namespace, each.name] = {"metadata": {"labels": dict(each.labels)}, "spec": spec}
        settings = {key: value for where, key, value in recorded.settings if where == region}
        version = case.get("cilium", settings.pop("version", ""))
        for each in here(recorded.endpoints):
            ports = [{"name": name, "protocol": kind, "containerPort": port} for name, kind, port in each.ports]
            owners = [{"kind": "StatefulSet", "name": "cockroachdb", "controller": True}] * bool(each.template_labels)
            objects["Pod", each.namespace, each.name] = {
                "metadata": {"labels": dict(each.labels), "ownerReferences": owners},
                "spec": {
                    "nodeName": each.node,
                    "hostNetwork": each.host_network,
                    "serviceAccountName": each.service_account,
                    "containers": [{"name": "main", "image": f"image:v{version}", "ports": ports}],
                },
                "status": {"phase": "Running", "podIP": str(each.address), "podIPs": [{"ip": str(each.address)}]},
            }
        if version:
            objects["ConfigMap", "kube-system", "cilium-config"] = {"data": settings}
        patches = case.get("objects", {}), case.get("only_in", {}).get(region, {}).get("objects", {})
        for title, patch in (item for each in patches for item in json.loads(self.fill(json.dumps(each))).items()):
            kind, path = title.split()
            key = kind, *path.rpartition("/")[::2]
            objects[key] = None if patch is None else merged(objects.get(key), patch)
        self.objects = [
            merged(body, {"kind": kind, "metadata": {"name": name, "namespace": namespace or None}})
            for (kind, namespace, name), body in objects.items()
            if body is not None
        ]

    def fill(self, text):
        return text.replace("<ns>", self.region).replace("<region>", self.region)

    def items(self, path, **query):
        group = path.split("/")[2] if path.startswith("/apis/") else ""
        namespace, plural = re.search(r"(?:/namespaces/([^/]+))?/(\w+)$", path).groups()
        labels = {tuple(each.split("=")) for each in query.get("labelSelector", "").split(",") if "=" in each}
        return [
            each
            for each in self.objects
            if plural == re.sub("y$", "ie", each["kind"].lower()) + "s"
            and group == each.get("apiVersion", "").rpartition("/")[0]
            and namespace in (None, each["metadata"].get("namespace"))
            and labels <= each["metadata"].get("labels", {}).items()
        ]

    def get(self, path, **_):
        if path == "/apis":
            groups = {each.get("apiVersion", "").rpartition("/")[0] for each in self.objects}
            return {"groups": [{"name": name} for name in sorted(groups - {""})]}
        collection, _, name = path.rpartition("/")
        for each in self.items(collection):
            if each["metadata"]["name"] == name:
                return each
        raise ApiError(self.region, f"GET {path}", 404, "not found")
