"""Select the nodes that a run verifies."""

from __future__ import annotations

from collections.abc import Iterable

from kube.cluster import Cluster, KubeObject

UNSUPPORTED_NODES = ("kubernetes.io/os=windows", "eks.amazonaws.com/compute-type=fargate", "type=virtual-kubelet")
"""Labels of nodes that can run neither a Linux DaemonSet nor a pod that is bound by `nodeName`."""


def excluding_label(node: KubeObject, exclude: Iterable[str] = ()) -> str | None:
    """Return the first "key=value" of `UNSUPPORTED_NODES` and `exclude` that the node has as a label."""
    labels = {f"{key}={value}" for key, value in (node["metadata"].get("labels") or {}).items()}
    return next((label for label in (*UNSUPPORTED_NODES, *exclude) if label in labels), None)


def list_nodes(cluster: Cluster, exclude: tuple[str, ...] = ()) -> list[KubeObject]:
    """List the nodes that are neither unsupported nor have one of the labels `exclude`. Raises ApiError."""
    return [node for node in cluster.items("/api/v1/nodes") if not excluding_label(node, exclude)]
