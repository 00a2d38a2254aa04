"""Select the nodes that a run verifies."""

from collections.abc import Iterable
from datetime import datetime, timedelta

from meshproof.kube.cluster import Cluster, KubeObject

UNSUPPORTED_NODES = ("kubernetes.io/os=windows", "eks.amazonaws.com/compute-type=fargate", "type=virtual-kubelet")
"""Labels of nodes that can run neither a Linux DaemonSet nor a pod that is bound by `nodeName`."""

SCALE_DOWN_TAINTS = ("ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", "karpenter.sh/disruption")
JOIN_TIMEOUT = timedelta(minutes=10)
"""How long a new node may take to become Ready."""


def is_leaving(node: KubeObject) -> bool:
    """Return whether the node is being deleted, or Cluster Autoscaler or Karpenter is removing it."""
    taints = (node.get("spec") or {}).get("taints") or ()
    return bool(node["metadata"].get("deletionTimestamp")) or any(taint["key"] in SCALE_DOWN_TAINTS for taint in taints)


def is_unreachable(node: KubeObject) -> bool:
    """Return whether the node's kubelet has posted its status, and has then stopped doing so."""
    conditions = (node.get("status") or {}).get("conditions") or ()
    return any((each["type"], each.get("reason")) == ("Ready", "NodeStatusUnknown") for each in conditions)


def is_new(node: KubeObject, at: datetime) -> bool:
    """Return whether the node registered less than `JOIN_TIMEOUT` before `at`, or later, and is not unreachable."""
    created = node["metadata"].get("creationTimestamp")
    return bool(created) and datetime.fromisoformat(created) > at - JOIN_TIMEOUT and not is_unreachable(node)


def supported_nodes_affinity() -> KubeObject:
    """Return a pod's `affinity` that keeps it off `UNSUPPORTED_NODES`."""
    labels = (label.split("=") for label in UNSUPPORTED_NODES)
    term = {"matchExpressions": [{"key": key, "operator": "NotIn", "values": [value]} for key, value in labels]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}


def excluding_label(node: KubeObject, exclude: Iterable[str] = ()) -> str | None:
    """Return the first "key=value" of `UNSUPPORTED_NODES` and `exclude` that the node has as a label."""
    labels = {f"{key}={value}" for key, value in (node["metadata"].get("labels") or {}).items()}
    return next((label for label in (*UNSUPPORTED_NODES, *exclude) if label in labels), None)


def list_nodes(cluster: Cluster, exclude: tuple[str, ...] = ()) -> list[KubeObject]:
    """List the nodes that are neither unsupported nor have one of the labels `exclude`. Raises ApiError."""
    return [node for node in cluster.items("/api/v1/nodes") if not excluding_label(node, exclude)]
