"""Decide which nodes are absent: not Ready or deleted, and needed by neither the database nor the mesh.

A run reports an absent node once, and verifies neither the node nor its pods. See docs/reference/changes.md.
"""

from collections.abc import Collection, Sequence

from meshproof.analysis.routing.expected import is_reflector
from meshproof.analysis.scope import component_of
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import controller_of, may_be_member
from meshproof.kube.errors import ApiError
from meshproof.kube.objects import is_ready
from meshproof.kube.pods import has_terminated
from meshproof.kube.view import NODES, PODS
from meshproof.logs import ignore_errors
from meshproof.model.facts import Node
from meshproof.model.fleet import ClusterHandle
from meshproof.model.plan import Plan

CONTROL_PLANE_LABELS = frozenset(f"node-role.kubernetes.io/{role}" for role in ("control-plane", "master", "etcd"))


def unavailable_nodes(
    plan: Plan, region: str, nodes: Sequence[KubeObject], pods: Sequence[KubeObject]
) -> dict[str, str]:
    """Map each node that is not Ready, or that only pods still name, to why it is needed; to "" if it is absent.

    `nodes` and `pods` are all those of the region's cluster. A reason completes a sentence about the node.
    """
    ready = _ready_names(nodes)
    bound = [pod for pod in filter(_node_of, pods) if not has_terminated(pod)]
    labels = {node["metadata"]["name"]: _labels(node) for node in nodes}
    names = sorted({*labels, *map(_node_of, bound)} - ready)
    if not (ready and names):
        return dict.fromkeys(names, "leaves its cluster without a Ready node")
    reasons = {name: _role(plan, Node(region, name, None, ready=False, labels=labels.get(name, ()))) for name in names}
    on_ready_nodes = [pod for pod in bound if _node_of(pod) in ready]
    running = (pod for pod in on_ready_nodes if pod.get("status", {}).get("phase") == "Running")
    elsewhere = set(map(_shared_component, running))
    for pod in (pod for pod in bound if _node_of(pod) not in ready):
        if plan.database and may_be_member(pod, plan.database, region):
            reasons[_node_of(pod)] = f"runs pod {pod['metadata']['name']} of the database"
        elif (component := _shared_component(pod)) and component not in elsewhere:
            reasons[_node_of(pod)] = reasons[_node_of(pod)] or f"runs {component}, which no Ready node does"
    return reasons


def absent_nodes(cluster: Cluster, plan: Plan) -> set[str]:
    """Return the names of a cluster's absent nodes; none if its nodes or pods cannot be listed."""
    with ignore_errors(f"looking for absent nodes in {cluster.region}", ApiError):
        reasons = unavailable_nodes(plan, cluster.region, cluster.items(NODES), list_unfiltered(cluster, PODS))
        return {name for name, needed in reasons.items() if not needed}
    return set()


class ObservedCluster(Cluster):
    """The client of observers. Its lists of the pods of all namespaces omit those on absent nodes."""

    def __init__(self, handle: ClusterHandle, mesh_namespaces: Collection[str], plan: Plan) -> None:
        super().__init__(handle, mesh_namespaces)
        self.plan = plan

    def items(self, path: str, **query: str) -> list[KubeObject]:
        """Like `Cluster.items`. If the nodes cannot be listed, no pod is omitted."""
        items = super().items(path, **query)
        if path == PODS and (hosts := set(filter(None, map(_node_of, items)))):
            with ignore_errors(f"listing the nodes of {self.region}", ApiError):
                if hosts - _ready_names(super().items(NODES)):
                    absent = absent_nodes(self, self.plan)
                    return [pod for pod in items if _node_of(pod) not in absent]
        return items


def list_unfiltered(cluster: Cluster, path: str) -> list[KubeObject]:
    """List a collection, including the pods on absent nodes. Raises ApiError."""
    return Cluster.items(cluster, path) if isinstance(cluster, ObservedCluster) else cluster.items(path)


def _role(plan: Plan, node: Node) -> str:
    if is_reflector(plan.region(node.region), node):
        return "is a route reflector"
    return "" if CONTROL_PLANE_LABELS.isdisjoint(dict(node.labels)) else "belongs to the control plane"


def _shared_component(pod: KubeObject) -> str:
    """Name the part of the CNI or of DNS that a pod runs for other nodes too, such as the kvstore; or return ""."""
    name = "" if controller_of(pod)[0] in ("DaemonSet", "Job") else component_of(_labels(pod))
    return name and f"{pod['metadata']['namespace']}/{name}"


def _ready_names(nodes: Sequence[KubeObject]) -> set[str]:
    return {node["metadata"]["name"] for node in nodes if is_ready(node)}


def _node_of(pod: KubeObject) -> str:
    return pod["spec"].get("nodeName") or ""


def _labels(item: KubeObject) -> tuple[tuple[str, str], ...]:
    return tuple((item["metadata"].get("labels") or {}).items())
