"""Reshape the database's objects for lab:kubeadm-operator: no StatefulSet, and kubernetes.io/tls Secrets.

A PodTemplate takes the place of the CockroachDB operator's CrdbNode, and `pod_controller` that of the operator.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path

from meshproof.lab.cluster.manifests import service_account
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.kubeadm.images import PYTHON
from meshproof.lab.topology import OPERATOR
from meshproof.model.plan import DatabasePlan
from meshproof.provision.addons.manifests import deployment, grant, manifest

NODE_TLS, CLIENT_TLS = "cockroachdb-node-tls", "cockroachdb-root-tls"
"""Secret names that the plan does not declare, so that the suite has to discover them."""


def convert(items: Iterable[KubeObject], plan: DatabasePlan, region: str) -> Iterator[KubeObject]:
    """Yield the objects with the database's StatefulSet and Secrets replaced."""
    secrets = {plan.node_secret: NODE_TLS, plan.client_secret: CLIENT_TLS}
    for item in items:
        kind, name, namespace = item["kind"], item["metadata"]["name"], plan.namespace(region)
        if kind == "Secret" and name in secrets:
            data = {_tls_entry(file): content for file, content in item["data"].items()}
            yield manifest("v1", kind, secrets[name], namespace, type="kubernetes.io/tls", data=data)
        elif kind == "StatefulSet" and name == plan.service:
            yield from _pod_template(item["spec"], plan, region)
            yield from _operator(plan, region)
        else:
            yield item


def _tls_entry(file: str) -> str:
    return file if file == "ca.crt" else f"tls{Path(file).suffix}"


def _pod_template(stateful_set: KubeObject, plan: DatabasePlan, region: str) -> Iterator[KubeObject]:
    """Yield the claims and the PodTemplate for the only replica of a StatefulSet spec."""
    template, namespace, host = stateful_set["template"], plan.namespace(region), plan.pod_fqdn(region, "$(POD_NAME)")
    spec = template["spec"]
    spec["subdomain"] = plan.service
    spec["containers"][0]["env"] = [
        *spec["containers"][0].get("env", ()),
        {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        {"name": "PATRONI_RESTAPI_CONNECT_ADDRESS", "value": f"{host}:{plan.console_port}"},
        {"name": "PATRONI_POSTGRESQL_CONNECT_ADDRESS", "value": f"{host}:{plan.sql_port}"},
    ]
    for volume in spec.get("volumes", ()):
        if volume.get("secret", {}).get("secretName") == plan.node_secret:
            files = [{"key": _tls_entry(file), "path": file} for file in ("ca.crt", "node.crt", "node.key")]
            sources = [{"secret": {"name": NODE_TLS, "items": files}}]
            volume["projected"] = {"sources": sources, "defaultMode": volume.pop("secret")["defaultMode"]}
    for claim in stateful_set.get("volumeClaimTemplates", ()):
        name = f"{claim['metadata']['name']}-{plan.service}-0"  # the PersistentVolume is reserved for this name
        spec["volumes"].append({"name": claim["metadata"]["name"], "persistentVolumeClaim": {"claimName": name}})
        yield manifest("v1", "PersistentVolumeClaim", name, namespace, spec=claim["spec"])
    yield manifest("v1", "PodTemplate", plan.service, namespace, template=template)


def _operator(plan: DatabasePlan, region: str) -> list[KubeObject]:
    namespace, program = plan.namespace(region), Path(__file__).with_name("pod_controller.py").read_text()
    container = {
        "name": "operator",
        "image": PYTHON,
        "command": ["python3", "-c", program, namespace, plan.service],
        "resources": {"requests": {"cpu": "100m"}},
    }
    rule = {"apiGroups": [""], "resources": ["pods", "podtemplates"], "verbs": ["get", "list", "create"]}
    return [
        service_account(namespace, OPERATOR),
        *grant(OPERATOR, namespace, (namespace, OPERATOR), rule),
        deployment(OPERATOR, namespace, {"serviceAccountName": OPERATOR, "containers": [container]}),
    ]
