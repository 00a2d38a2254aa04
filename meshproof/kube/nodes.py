"""Select the nodes that a run verifies."""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any

from meshproof.analysis.policy.selectors.label_selector import matches, parse_label_selector
from meshproof.kube.cluster import Cluster, KubeObject

UNSUPPORTED_NODES = ("kubernetes.io/os=windows", "eks.amazonaws.com/compute-type=fargate", "type=virtual-kubelet")
"""Labels of nodes that can run neither a Linux DaemonSet nor a pod that is bound by `nodeName`."""

SCALE_DOWN_TAINTS = ("ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", "karpenter.sh/disruption")
UNSCHEDULABLE_TAINT = "node.kubernetes.io/unschedulable"
BLOCKING_EFFECTS = ("NoSchedule", "NoExecute")
JOIN_TIMEOUT = timedelta(minutes=10)
"""How long a new node may take to become Ready."""


def is_leaving(node: KubeObject) -> bool:
    """Return whether the node is being deleted, or Cluster Autoscaler or Karpenter is removing it."""
    taints = (node.get("spec") or {}).get("taints") or ()
    return bool(node["metadata"].get("deletionTimestamp")) or any(taint["key"] in SCALE_DOWN_TAINTS for taint in taints)


def is_cordoned(node: KubeObject) -> bool:
    """Return whether a drain or an autoscaler has closed the node to new pods."""
    return bool((node.get("spec") or {}).get("unschedulable")) or is_leaving(node)


def became_unschedulable(node: KubeObject, *, after: datetime) -> bool:
    """Return whether a node is cordoned, and its taint is newer than `after` or has no time yet.

    The taint, which has the time, is added only after `spec.unschedulable` is set.
    """
    spec = node.get("spec") or {}
    taints = spec.get("taints") or ()
    added = next((taint.get("timeAdded") for taint in taints if taint["key"] == UNSCHEDULABLE_TAINT), "")
    return bool(spec.get("unschedulable")) and (not added or datetime.fromisoformat(added) > after)


def is_unreachable(node: KubeObject) -> bool:
    """Return whether the node's kubelet has posted its status, and has then stopped doing so."""
    conditions = (node.get("status") or {}).get("conditions") or ()
    return any(
        (condition["type"], condition.get("reason")) == ("Ready", "NodeStatusUnknown") for condition in conditions
    )


def is_new(node: KubeObject, at: datetime) -> bool:
    """Return whether the node was created after the time `at - JOIN_TIMEOUT`; False if it is unreachable."""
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


def may_run_on(node: KubeObject, pod_spec: Mapping[str, Any]) -> bool:
    """Return whether taints, cordon and nodeSelector allow the pod on the node. Affinity is ignored."""
    spec, labels = node.get("spec") or {}, node["metadata"].get("labels") or {}
    if not (pod_spec.get("nodeSelector") or {}).items() <= labels.items():
        return False
    all_taints = spec.get("taints") or ()
    taints = [taint for taint in all_taints if taint.get("effect") in BLOCKING_EFFECTS]
    if spec.get("unschedulable"):
        taints.append({"key": UNSCHEDULABLE_TAINT, "effect": "NoSchedule"})
    tolerations = pod_spec.get("tolerations") or ()
    return all(any(_tolerates(toleration, taint) for toleration in tolerations) for taint in taints)


def _tolerates(toleration: Mapping[str, Any], taint: Mapping[str, Any]) -> bool:
    if toleration.get("effect") not in (None, "", taint.get("effect")):
        return False
    if toleration.get("operator") == "Exists":
        return toleration.get("key") in (None, "", taint["key"])
    if toleration.get("key") != taint["key"]:
        return False
    return (toleration.get("value") or "") == (taint.get("value") or "")


def matches_node_affinity(node: KubeObject, pod_spec: Mapping[str, Any]) -> bool:
    """Return whether the node satisfies a pod's required node affinity. Raises ValueError for Gt and Lt."""

    def satisfies(term: KubeObject, key: str, values: Mapping[str, str]) -> bool:
        return matches(parse_label_selector({"matchExpressions": term.get(key)}), values)

    affinity = pod_spec.get("affinity", {}).get("nodeAffinity", {})
    required = affinity.get("requiredDuringSchedulingIgnoredDuringExecution")
    return required is None or any(
        satisfies(term, "matchExpressions", node["metadata"]["labels"])
        and satisfies(term, "matchFields", {"metadata.name": node["metadata"]["name"]})
        for term in required["nodeSelectorTerms"]
    )
