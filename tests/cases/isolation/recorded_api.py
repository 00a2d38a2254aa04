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
            return (item for item in items if item.region == region)

        for policy in here(recorded.objects):
            if case.get("recorded policies", True) or not policy.kind.endswith("Policy"):
                objects[policy.kind, policy.namespace, policy.name] = json.loads(policy.document)
        for namespace in here(recorded.namespaces):
            objects["Namespace", "", namespace.name] = {"metadata": {"labels": dict(namespace.labels)}}
        for account in here(recorded.accounts):
            objects["ServiceAccount", account.namespace, account.name] = {"metadata": {"labels": dict(account.labels)}}
        for service in here(recorded.services):
            ports = [{"protocol": kind, "port": port, "targetPort": target} for kind, port, target in service.ports]
            spec = {"selector": dict(service.selector or ()), "clusterIP": str(service.address), "ports": ports}
            objects["Service", service.namespace, service.name] = {
                "metadata": {"labels": dict(service.labels)},
                "spec": spec,
            }
        settings = {key: value for where, key, value in recorded.settings if where == region}
        version = case.get("cilium", settings.pop("version", ""))
        for endpoint in here(recorded.endpoints):
            ports = [{"name": name, "protocol": kind, "containerPort": port} for name, kind, port in endpoint.ports]
            owners = [{"kind": "StatefulSet", "name": "cockroachdb", "controller": True}] * bool(
                endpoint.template_labels
            )
            objects["Pod", endpoint.namespace, endpoint.name] = {
                "metadata": {"labels": dict(endpoint.labels), "ownerReferences": owners},
                "spec": {
                    "nodeName": endpoint.node,
                    "hostNetwork": endpoint.host_network,
                    "serviceAccountName": endpoint.service_account,
                    "containers": [{"name": "main", "image": f"image:v{version}", "ports": ports}],
                },
                "status": {
                    "phase": "Running",
                    "podIP": str(endpoint.address),
                    "podIPs": [{"ip": str(endpoint.address)}],
                },
            }
        if version:
            objects["ConfigMap", "kube-system", "cilium-config"] = {"data": settings}
        patches = case.get("objects", {}), case.get("only_in", {}).get(region, {}).get("objects", {})
        for title, patch in (item for part in patches for item in json.loads(self.fill(json.dumps(part))).items()):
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
        labels = {tuple(term.split("=")) for term in query.get("labelSelector", "").split(",") if "=" in term}
        return [
            manifest
            for manifest in self.objects
            if plural == re.sub("y$", "ie", manifest["kind"].lower()) + "s"
            and group == manifest.get("apiVersion", "").rpartition("/")[0]
            and namespace in (None, manifest["metadata"].get("namespace"))
            and labels <= manifest["metadata"].get("labels", {}).items()
        ]

    def get(self, path, **_):
        if path == "/apis":
            groups = {manifest.get("apiVersion", "").rpartition("/")[0] for manifest in self.objects}
            return {"groups": [{"name": name} for name in sorted(groups - {""})]}
        collection, _, name = path.rpartition("/")
        for manifest in self.items(collection):
            if manifest["metadata"]["name"] == name:
                return manifest
        raise ApiError(self.region, f"GET {path}", 404, "not found")
