"""Builders for the Kubernetes objects that lab clusters start with."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabNode

TOLERATE_ALL = [{"operator": "Exists"}]
STORAGE_CLASS = "local-path"
DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"
PAUSE_IMAGE = "lab.test/pause:3.10.1"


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

    @property
    def all_labels(self) -> dict[str, str]:
        """The selector labels and the additional labels."""
        return {**self.match, **self.labels}


def namespace(name: str) -> KubeObject:
    """Return a Namespace."""
    return {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": name, "labels": {"kubernetes.io/metadata.name": name}},
    }


def service_account(namespace: str, name: str) -> KubeObject:
    """Return a ServiceAccount."""
    return {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": namespace}}


def config_map(namespace: str, name: str, data: Mapping[str, str]) -> KubeObject:
    """Return a ConfigMap."""
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "namespace": namespace},
        "data": dict(data),
    }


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
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "names": {
                "kind": kind,
                "listKind": f"{kind}List",
                "plural": plural,
                "singular": kind.lower(),
                "shortNames": list(short_names),
            },
            "scope": "Namespaced" if namespaced else "Cluster",
            "versions": [served],
        },
    }


def sample_pod(node: LabNode, number: int) -> KubeObject:
    """Return an idle pod on the node."""
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"demo-{node.number}-{number}", "namespace": "default", "labels": {"app": "demo"}},
        "spec": {
            "automountServiceAccountToken": False,
            "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
            "nodeName": node.name,
            "terminationGracePeriodSeconds": 1,
            "tolerations": TOLERATE_ALL,
        },
    }


def daemon_set(workload: WorkloadSpec) -> KubeObject:
    """Return a DaemonSet."""
    return _workload("DaemonSet", workload)


def deployment(workload: WorkloadSpec) -> KubeObject:
    """Return a Deployment with one replica."""
    strategy = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 1}}
    return _workload("Deployment", workload, replicas=1, strategy=strategy)


def stateful_set(workload: WorkloadSpec, nodes: Sequence[LabNode], claims: Sequence[KubeObject]) -> list[KubeObject]:
    """Return a StatefulSet with one replica per node, and a volume on `nodes[N]` for each claim of pod N."""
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
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": node.name}},
        "spec": {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            **fields,
            "storageClassName": STORAGE_CLASS,
            "local": {"path": f"/var/lib/volumes/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        },
    }


def volume_claim(name: str, size: int) -> KubeObject:
    """Return a ReadWriteOnce claim template; `size` is in bytes, rounded down to MiB."""
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": f"{size >> 20}Mi"}}},
    }


def host_path(name: str, path: str) -> dict[str, Any]:
    """Return a hostPath volume."""
    return {"name": name, "hostPath": {"path": path, "type": "DirectoryOrCreate"}}


def _workload(kind: str, workload: WorkloadSpec, **fields: Any) -> KubeObject:
    return {
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": {"name": workload.name, "namespace": workload.namespace, "labels": workload.all_labels},
        "spec": {
            "selector": {"matchLabels": dict(workload.match)},
            "template": {"metadata": {"labels": workload.all_labels}, "spec": workload.spec},
            **fields,
        },
    }
