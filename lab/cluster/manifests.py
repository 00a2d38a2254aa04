"""Builders for the Kubernetes objects that lab clusters start with."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any
from uuid import NAMESPACE_URL, uuid5

from lab.kube.objects import DEFAULT_CLASS, POD_INDEX_LABEL, POD_NAME_LABEL, PROVISIONER, SELECTED_NODE, KubeObject
from lab.topology import LabNode, LabRegion

TOLERATE_ALL = [{"operator": "Exists"}]
STORAGE_CLASS = "local-path"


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
    """Return the default StorageClass, which provisions node-local volumes."""
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": STORAGE_CLASS, "annotations": {DEFAULT_CLASS: "true"}},
        "provisioner": PROVISIONER,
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


def pod(
    namespace: str,
    name: str,
    labels: Mapping[str, str],
    spec: Mapping[str, Any],
    owner: Mapping[str, Any] | None = None,
) -> KubeObject:
    """Return a Pending Pod."""
    metadata: dict[str, Any] = {"name": name, "namespace": namespace, "labels": dict(labels)}
    if owner is not None:
        metadata["ownerReferences"] = [owner]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": {"phase": "Pending"}}


def daemon_set(region: LabRegion, workload: WorkloadSpec) -> list[KubeObject]:
    """Return a DaemonSet and its pods, so that start-up does not wait for the controller."""
    owner = _owner("DaemonSet", workload.name, _uid(region, workload.name))
    return [
        {
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "metadata": _metadata(region, workload),
            "spec": {
                "selector": {"matchLabels": dict(workload.match)},
                "template": {"metadata": {"labels": workload.all_labels}, "spec": workload.spec},
                "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}},
            },
        },
        *(
            pod(
                workload.namespace,
                f"{workload.name}-{suffix(node.name)}",
                workload.all_labels,
                _pod_spec_on(workload, node),
                owner,
            )
            for node in region.nodes
        ),
    ]


def deployment(region: LabRegion, workload: WorkloadSpec, nodes: Sequence[LabNode]) -> list[KubeObject]:
    """Return a Deployment, its ReplicaSet and one pod for each entry of `nodes`."""
    pod_hash = sha256(workload.name.encode()).hexdigest()[:10]
    set_name = f"{workload.name}-{pod_hash}"
    hashed = {**workload.all_labels, "pod-template-hash": pod_hash}
    revision = {"deployment.kubernetes.io/revision": "1"}
    owner = _owner("ReplicaSet", set_name, _uid(region, set_name))
    return [
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": _metadata(region, workload) | {"annotations": revision},
            "spec": {
                "replicas": len(nodes),
                "selector": {"matchLabels": dict(workload.match)},
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 1}},
                "template": {"metadata": {"labels": workload.all_labels}, "spec": workload.spec},
            },
        },
        {
            "apiVersion": "apps/v1",
            "kind": "ReplicaSet",
            "metadata": {
                "name": set_name,
                "namespace": workload.namespace,
                "labels": hashed,
                "annotations": revision,
                "ownerReferences": [_owner("Deployment", workload.name, _uid(region, workload.name))],
                "uid": _uid(region, set_name),
            },
            "spec": {
                "replicas": len(nodes),
                "selector": {"matchLabels": {**workload.match, "pod-template-hash": pod_hash}},
                "template": {"metadata": {"labels": hashed}, "spec": workload.spec},
            },
        },
        *(
            pod(
                workload.namespace,
                f"{set_name}-{suffix(f'{node.name}/{number}')}",
                hashed,
                _pod_spec_on(workload, node),
                owner,
            )
            for number, node in enumerate(nodes)
        ),
    ]


def stateful_set(
    region: LabRegion, workload: WorkloadSpec, service: str, nodes: Sequence[LabNode], claims: Sequence[KubeObject] = ()
) -> list[KubeObject]:
    """Return a StatefulSet and its pods or, if it has claim templates, its PVCs.

    Pod N runs on `nodes[N]`, and `service` names the headless Service. Pods with claims have to wait for their volumes,
    so they are left to the controller.
    """
    owner = _owner("StatefulSet", workload.name, _uid(region, workload.name))
    names = [f"{workload.name}-{number}" for number in range(len(nodes))]
    return [
        {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": _metadata(region, workload),
            "spec": {
                "podManagementPolicy": "Parallel",
                "replicas": len(nodes),
                "selector": {"matchLabels": dict(workload.match)},
                "serviceName": service,
                "template": {"metadata": {"labels": workload.all_labels}, "spec": workload.spec},
                "updateStrategy": {"type": "RollingUpdate"},
                **({"volumeClaimTemplates": list(claims)} if claims else {}),
            },
        },
        *(
            _claim(workload, f"{template['metadata']['name']}-{name}", template, node)
            for template in claims
            for name, node in zip(names, nodes, strict=True)
        ),
        *(
            pod(
                workload.namespace,
                name,
                {**workload.all_labels, POD_NAME_LABEL: name, POD_INDEX_LABEL: str(number)},
                {**_pod_spec_on(workload, node), "hostname": name, "subdomain": service},
                owner,
            )
            for number, (name, node) in enumerate(zip(names, nodes, strict=True))
            if not claims
        ),
    ]


def volume_claim(name: str, size: int) -> KubeObject:
    """Return a ReadWriteOnce claim template; `size` is in bytes, rounded down to MiB."""
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": f"{size >> 20}Mi"}}},
    }


def suffix(text: str) -> str:
    """Return a deterministic five-character suffix for a pod name."""
    return sha256(text.encode()).hexdigest()[:5]


def host_path(name: str, path: str) -> dict[str, Any]:
    """Return a hostPath volume."""
    return {"name": name, "hostPath": {"path": path, "type": "DirectoryOrCreate"}}


def _metadata(region: LabRegion, workload: WorkloadSpec) -> dict[str, Any]:
    return {
        "name": workload.name,
        "namespace": workload.namespace,
        "labels": workload.all_labels,
        "uid": _uid(region, workload.name),
    }


def _claim(workload: WorkloadSpec, name: str, template: KubeObject, node: LabNode) -> KubeObject:
    """Return a PVC pinned to the node. The class is explicit: a new API server may not know the default yet."""
    return {
        **template,
        "metadata": {
            "name": name,
            "namespace": workload.namespace,
            "labels": dict(workload.match),
            "annotations": {SELECTED_NODE: node.name},
        },
        "spec": {**template["spec"], "storageClassName": STORAGE_CLASS},
    }


def _pod_spec_on(workload: WorkloadSpec, node: LabNode) -> dict[str, Any]:
    return {**workload.spec, "nodeName": node.name, "restartPolicy": "Always"}


def _owner(kind: str, name: str, uid: str) -> dict[str, Any]:
    return {
        "apiVersion": "apps/v1",
        "blockOwnerDeletion": True,
        "controller": True,
        "kind": kind,
        "name": name,
        "uid": uid,
    }


def _uid(region: LabRegion, name: str) -> str:
    return str(uuid5(NAMESPACE_URL, f"{region.name}/{name}"))
