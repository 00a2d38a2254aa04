"""Compute pod resource requests and the capacity of the nodes on which database pods can be scheduled."""

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import (
    select_database_pods,
)
from meshproof.model.facts import NodeCapacity
from meshproof.model.plan import DatabasePlan
from meshproof.model.quantity import parse_bytes, parse_millicores, pod_requests

CPU, MEMORY = "cpu", "memory"
TERMINAL_PHASES = ("Succeeded", "Failed")
BLOCKING_EFFECTS = ("NoSchedule", "NoExecute")


def read_node_capacities(cluster: Cluster, database: DatabasePlan) -> tuple[NodeCapacity, ...]:
    """Return the capacity of each node that is eligible for database pods. Raises ApiError."""
    reserved: defaultdict[str, dict[str, int]] = defaultdict(dict)
    pods = cluster.items("/api/v1/pods")
    members = select_database_pods(cluster, database, pods)
    for pod in pods:
        if pod in members:
            continue
        if (node := pod["spec"].get("nodeName")) and (pod.get("status") or {}).get("phase") not in TERMINAL_PHASES:
            for resource, amount in pod_requests(pod).items():
                reserved[node][resource] = reserved[node].get(resource, 0) + amount
    nodes = cluster.items("/api/v1/nodes")
    return tuple(
        NodeCapacity(
            cluster.region,
            node["metadata"]["name"],
            cpu=parse_millicores(allocatable[CPU]),
            memory=parse_bytes(allocatable[MEMORY]),
            cpu_requested=reserved[node["metadata"]["name"]].get(CPU, 0),
            memory_requested=reserved[node["metadata"]["name"]].get(MEMORY, 0),
        )
        for node in nodes
        if all(may_run_on(node, pod["spec"]) for pod in members[:1])
        and (allocatable := node["status"].get("allocatable"))
    )


def may_run_on(node: KubeObject, pod_spec: Mapping[str, Any]) -> bool:
    """Return whether taints, cordon and nodeSelector allow the pod on the node. Affinity is ignored."""
    spec, labels = node.get("spec") or {}, node["metadata"].get("labels") or {}
    if not (pod_spec.get("nodeSelector") or {}).items() <= labels.items():
        return False
    taints = [taint for taint in spec.get("taints") or () if taint.get("effect") in BLOCKING_EFFECTS]
    if spec.get("unschedulable"):
        taints.append({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"})
    tolerations = pod_spec.get("tolerations") or ()
    return all(any(_tolerates(toleration, taint) for toleration in tolerations) for taint in taints)


def _tolerates(toleration: Mapping[str, Any], taint: Mapping[str, Any]) -> bool:
    if toleration.get("effect") not in (None, "", taint.get("effect")):
        return False
    if toleration.get("operator") == "Exists":
        return toleration.get("key") in (None, "", taint["key"])
    return toleration.get("key") == taint["key"] and (toleration.get("value") or "") == (taint.get("value") or "")
