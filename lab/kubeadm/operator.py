"""Reshape the database's objects for lab:kubeadm-operator: no StatefulSet, and kubernetes.io/tls Secrets.

A PodTemplate takes the place of the CockroachDB operator's CrdbNode, and `pod_controller` that of the operator. The
pod follows cockroachdb/cockroachdb-operator at 551f05b, `manifests/testdata`; docs/guides/lab.md lists the differences.
"""

from base64 import b64decode
from collections.abc import Iterable, Iterator
from pathlib import Path

from meshproof.lab.cluster.manifests import PAUSE_IMAGE, config_map, service_account
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.kubeadm.images import PYTHON
from meshproof.lab.topology import OPERATOR
from meshproof.model.plan import DatabasePlan
from meshproof.provision.addons.manifests import deployment, grant, manifest

NODE_TLS, CLIENT_TLS = "cockroachdb-node-tls", "cockroachdb-root-tls"
"""Secret names that the plan does not declare, so that the suite has to discover them."""

_CA = "cockroachdb-ca"
_CLUSTER_LABEL = "crdb.cockroachlabs.com/cluster"


def convert(items: Iterable[KubeObject], plan: DatabasePlan, region: str) -> Iterator[KubeObject]:
    """Yield `items`, with the database's objects converted to the form that the CockroachDB operator creates."""
    secrets = {plan.node_secret: NODE_TLS, plan.client_secret: CLIENT_TLS}
    for item in items:
        kind, name, namespace = item["kind"], item["metadata"]["name"], plan.namespace(region)
        if kind == "Secret" and name in secrets:
            data = {_tls_entry(file): content for file, content in item["data"].items()}
            yield manifest("v1", kind, secrets[name], namespace, type="kubernetes.io/tls", data=data)
            if name == plan.node_secret:
                yield config_map(namespace, _CA, {"ca.crt": b64decode(data["ca.crt"]).decode()})
        elif kind == "Service" and name in (plan.service, plan.public_service):
            ports = [port | {"name": _port_name(port), "targetPort": port["port"]} for port in item["spec"]["ports"]]
            yield item | {"spec": item["spec"] | {"selector": _service_labels(plan), "ports": ports}}
        elif kind == "PodDisruptionBudget" and name == f"{plan.service}-budget":
            # maxUnavailable needs an owner with a scale subresource.
            yield item | {"spec": {"selector": item["spec"]["selector"], "minAvailable": plan.replicas - 1}}
        elif kind == "StatefulSet" and name == plan.service:
            yield from _pod_template(item["spec"], plan, region)
            yield from _operator(plan, region)
        else:
            yield item


def _service_labels(plan: DatabasePlan) -> dict[str, str]:
    return {_CLUSTER_LABEL: plan.service, "svc": "cockroachdb"}


def _port_name(port: KubeObject) -> str:
    """Return a port's name, with "grpc" changed to "sql", since the CockroachDB operator's RPC port is separate."""
    return "sql" if port["name"] == "grpc" else str(port["name"])


def _certificate_volume() -> KubeObject:
    sources: list[KubeObject] = [{"configMap": {"name": _CA, "items": [{"key": "ca.crt", "path": "ca.crt"}]}}]
    for secret, stem in ((NODE_TLS, "node"), (CLIENT_TLS, "client.root")):
        files = [{"key": _tls_entry(file), "path": file} for file in (f"{stem}.crt", f"{stem}.key")]
        sources.append({"secret": {"name": secret, "items": files}})
    return {"sources": sources, "defaultMode": 0o440}


def _add_containers(spec: KubeObject, plan: DatabasePlan, region: str) -> None:
    """Add to a database pod spec an init container that writes the locality, and an idle `cert-reloader` sidecar."""
    mounts = spec["containers"][0].setdefault("volumeMounts", [])
    certificates = [mount for mount in mounts if mount["mountPath"] == plan.certificate_folder]
    locality = {"name": "cockroach-env", "mountPath": "/etc/cockroach-env"}
    write = f"print('--locality=region={region}', file=open('{locality['mountPath']}/locality', 'w'))"
    mounts.append(locality | {"readOnly": True})
    spec.setdefault("volumes", []).append({"name": locality["name"], "emptyDir": {}})
    spec["initContainers"] = [
        {"name": "cockroachdb-init", "image": PYTHON, "command": ["python3", "-c", write], "volumeMounts": [locality]}
    ]
    spec["containers"].append({"name": "cert-reloader", "image": PAUSE_IMAGE, "volumeMounts": certificates})
    spec["shareProcessNamespace"] = True  # so the database is not PID 1


def _tls_entry(file: str) -> str:
    return file if file == "ca.crt" else f"tls{Path(file).suffix}"


def _pod_template(stateful_set: KubeObject, plan: DatabasePlan, region: str) -> Iterator[KubeObject]:
    """Yield the PersistentVolumeClaims and the PodTemplate for the only replica of a StatefulSet, given its spec."""
    template, namespace, host = stateful_set["template"], plan.namespace(region), plan.pod_fqdn(region, "$(POD_NAME)")
    spec = template["spec"]
    spec["subdomain"] = plan.service
    template["metadata"]["labels"] |= _service_labels(plan)
    spec["containers"][0]["ports"] = [port | {"name": _port_name(port)} for port in spec["containers"][0]["ports"]]
    spec["containers"][0]["env"] = [
        *spec["containers"][0].get("env", ()),
        {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        {"name": "PATRONI_RESTAPI_CONNECT_ADDRESS", "value": f"{host}:{plan.console_port}"},
        {"name": "PATRONI_POSTGRESQL_CONNECT_ADDRESS", "value": f"{host}:{plan.sql_port}"},
    ]
    for volume in spec.get("volumes", ()):
        if volume.get("secret", {}).get("secretName") == plan.node_secret:
            del volume["secret"]
            volume["projected"] = _certificate_volume()
    _add_containers(spec, plan, region)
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
