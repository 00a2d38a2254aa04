"""Builders for the Kubernetes objects that lab clusters start with."""

from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabNode

TOLERATE_ALL = [{"operator": "Exists"}]
STORAGE_CLASS = "local-path"
DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"
PAUSE_IMAGE = "lab.test/pause:3.10.1"

_RBAC = "rbac.authorization.k8s.io"
READ = ("get", "list", "watch")
READ_WRITE = (*READ, "create", "delete", "patch", "update")


@dataclass(frozen=True)
class WorkloadSpec:
    """The parameters of a Deployment, DaemonSet or StatefulSet.

    Attributes:
        spec: the pod spec.
        match: the selector's `matchLabels`.
        labels: additional labels for the workload and its pods.
    """

    namespace: str
    name: str
    spec: Mapping[str, Any]
    match: Mapping[str, str]
    labels: Mapping[str, str] = field(default_factory=dict)


def kube_object(
    api_version: str, kind: str, name: str, namespace: str = "", labels: Mapping[str, str] | None = None, **fields: Any
) -> KubeObject:
    """Return a Kubernetes manifest with `fields` at its top level. It is cluster-scoped if `namespace` is ""."""
    metadata = {"name": name, "namespace": namespace, "labels": dict(labels or {})}
    return {"apiVersion": api_version, "kind": kind, "metadata": {k: v for k, v in metadata.items() if v}, **fields}


def namespace(name: str) -> KubeObject:
    """Return a Namespace."""
    return kube_object("v1", "Namespace", name, labels={"kubernetes.io/metadata.name": name})


def service_account(namespace: str, name: str) -> KubeObject:
    """Return a ServiceAccount."""
    return kube_object("v1", "ServiceAccount", name, namespace)


def config_map(namespace: str, name: str, data: Mapping[str, str]) -> KubeObject:
    """Return a ConfigMap."""
    return kube_object("v1", "ConfigMap", name, namespace, data=dict(data))


def secret(
    namespace: str, name: str, data: Mapping[str, bytes], kind: str = "Opaque", labels: Mapping[str, str] | None = None
) -> KubeObject:
    """Return a Secret of the type `kind`."""
    encoded = {key: b64encode(value).decode() for key, value in data.items()}
    return kube_object("v1", "Secret", name, namespace, labels, type=kind, data=encoded)


def service(namespace: str, name: str, labels: Mapping[str, str], **spec: Any) -> KubeObject:
    """Return a Service with `labels`. Unless `spec` overrides them, its type is ClusterIP and its selector `labels`."""
    defaults = {"selector": dict(labels), "type": "ClusterIP"}
    return kube_object("v1", "Service", name, namespace, labels, spec=defaults | spec)


def storage_class() -> KubeObject:
    """Return the default StorageClass, for static local volumes."""
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": STORAGE_CLASS, "annotations": {DEFAULT_CLASS: "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    }


def custom_resource_definition(
    group: str,
    version: str,
    plural: str,
    kind: str,
    *,
    namespaced: bool = False,
    status: bool = False,
    schema: Mapping[str, Any] | None = None,
    short_names: Sequence[str] = (),
) -> KubeObject:
    """Return a CRD. Without `schema` it accepts any field; `status` enables the status subresource."""
    openapi = schema or {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    served: dict[str, Any] = {"name": version, "schema": {"openAPIV3Schema": openapi}, "served": True, "storage": True}
    if status:
        served["subresources"] = {"status": {}}
    names = {
        "kind": kind,
        "listKind": f"{kind}List",
        "plural": plural,
        "singular": kind.lower(),
        "shortNames": list(short_names),
    }
    spec = {"group": group, "names": names, "scope": "Namespaced" if namespaced else "Cluster", "versions": [served]}
    return kube_object("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def sample_pod(node: LabNode, number: int) -> KubeObject:
    """Return the manifest of an idle pod that is bound to the node. `number` is the last part of the pod's name."""
    spec = {
        "automountServiceAccountToken": False,
        "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
        "nodeName": node.name,
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
    }
    return kube_object("v1", "Pod", f"demo-{node.number}-{number}", "default", {"app": "demo"}, spec=spec)


def daemon_set(workload: WorkloadSpec) -> KubeObject:
    """Return a DaemonSet."""
    return _workload("DaemonSet", workload)


def deployment(workload: WorkloadSpec) -> KubeObject:
    """Return a Deployment with one replica."""
    strategy = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 1}}
    return _workload("Deployment", workload, replicas=1, strategy=strategy)


def stateful_set(workload: WorkloadSpec, nodes: Sequence[LabNode], claims: Sequence[KubeObject]) -> list[KubeObject]:
    """Return a StatefulSet with one replica per node, followed by its PersistentVolumes.

    Pod number N gets one volume on `nodes[N]` for each of the claim templates `claims`.
    """
    volumes = (
        local_volume(name, node, claim, claimRef={"namespace": workload.namespace, "name": name})
        for claim in claims
        for number, node in enumerate(nodes)
        for name in (f"{claim['metadata']['name']}-{workload.name}-{number}",)
    )
    fields = {"podManagementPolicy": "Parallel", "replicas": len(nodes), "serviceName": workload.name}
    return [_workload("StatefulSet", workload, **fields, volumeClaimTemplates=list(claims)), *volumes]


def local_volume(name: str, node: LabNode, claim: KubeObject, **fields: KubeObject) -> KubeObject:
    """Return a PersistentVolume on the node that fits the claim; `fields` are added to its spec."""
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]}
    spec = {
        "accessModes": claim["spec"]["accessModes"],
        "capacity": claim["spec"]["resources"]["requests"],
        **fields,
        "storageClassName": STORAGE_CLASS,
        "local": {"path": f"/var/lib/volumes/{name}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
    }
    return kube_object("v1", "PersistentVolume", name, labels={"kubernetes.io/hostname": node.name}, spec=spec)


def volume_claim(name: str, size: int) -> KubeObject:
    """Return a ReadWriteOnce claim template; `size` is in bytes, rounded down to MiB."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": f"{size >> 20}Mi"}}}
    return kube_object("v1", "PersistentVolumeClaim", name, spec=spec)


def host_path(name: str, path: str) -> dict[str, Any]:
    """Return a hostPath volume."""
    return {"name": name, "hostPath": {"path": path, "type": "DirectoryOrCreate"}}


def _workload(kind: str, workload: WorkloadSpec, **fields: Any) -> KubeObject:
    labels = {**workload.match, **workload.labels}
    template = {"metadata": {"labels": labels}, "spec": workload.spec}
    spec = {"selector": {"matchLabels": dict(workload.match)}, "template": template, **fields}
    return kube_object("apps/v1", kind, workload.name, workload.namespace, labels, spec=spec)


def rule(group: str, resources: Sequence[str], verbs: Sequence[str], names: Sequence[str] = ()) -> KubeObject:
    """Return an RBAC PolicyRule, restricted to the `resourceNames` in `names` if there are any."""
    base: KubeObject = {"apiGroups": [group], "resources": list(resources), "verbs": list(verbs)}
    return base | ({"resourceNames": list(names)} if names else {})


def role_with_binding(
    name: str, account: tuple[str, str], rules: Sequence[KubeObject], *, namespace: str = ""
) -> list[KubeObject]:
    """Return a Role and RoleBinding, or a ClusterRole and ClusterRoleBinding without a `namespace`.

    Both objects are called `name`. `account` is the (namespace, name) of the ServiceAccount.
    """
    kind = "Role" if namespace else "ClusterRole"
    role = {"apiGroup": _RBAC, "kind": kind, "name": name}
    subject = {"kind": "ServiceAccount", "name": account[1], "namespace": account[0]}
    return [
        kube_object(f"{_RBAC}/v1", kind, name, namespace, rules=list(rules)),
        kube_object(f"{_RBAC}/v1", f"{kind}Binding", name, namespace, roleRef=role, subjects=[subject]),
    ]
