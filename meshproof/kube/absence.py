"""Decide which nodes are down, and whether the database or the mesh needs them.

A run reports such a node once, and asks nothing of it. See docs/reference/changes.md.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from copy import copy

from meshproof.analysis.routing.expected import is_reflector
from meshproof.analysis.scope import component_of, mesh_namespaces
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import controller_of, may_be_member
from meshproof.kube.errors import ApiError, NotRunning
from meshproof.kube.labels import OWNED
from meshproof.kube.nodes import is_unreachable
from meshproof.kube.objects import is_ready
from meshproof.kube.pod_status import pod_problem
from meshproof.kube.pods import has_terminated
from meshproof.kube.view import NODES, PODS
from meshproof.logs import ignore_errors
from meshproof.model.availability import State
from meshproof.model.facts import Node
from meshproof.model.fleet import ClusterHandle
from meshproof.model.plan import Plan

CONTROL_PLANE_LABELS = frozenset(f"node-role.kubernetes.io/{role}" for role in ("control-plane", "master", "etcd"))
DNS_SERVERS = ("kube-dns", "coredns")
"""The values of `component_of` for the pods behind a cluster's DNS Service."""


def unavailable_nodes(
    plan: Plan, region: str, nodes: Sequence[KubeObject], pods: Sequence[KubeObject], also: Collection[str] = ()
) -> dict[str, str]:
    """Map the name of each unavailable node to why the mesh or database needs it, or to "" if neither does.

    A node is unavailable if it is not Ready, was deleted, or is in `also`. `nodes` and `pods` are all those of the
    region's cluster. A reason completes a sentence about the node, such as "runs pod NAME of the database".
    """
    available = _ready_names(nodes).difference(also)
    labels = {node["metadata"]["name"]: _labels(node) for node in nodes}
    names = sorted({*labels, *map(_node_of, _bound(pods))} - available)
    if not (available and names):
        return dict.fromkeys(names, "leaves its cluster without a usable node")
    reasons = {name: _role(plan, Node(region, name, None, ready=False, labels=labels.get(name, ()))) for name in names}
    for pod in _last_replicas(pods, available):
        reasons[_node_of(pod)] = reasons[_node_of(pod)] or f"runs the last replica of {_shared_component(pod)}"
    for pod in reversed(_members(plan, region, pods, available)):
        reasons[_node_of(pod)] = f"runs pod {pod['metadata']['name']} of the database"
    for pod in _stale_dns_endpoints(plan, region, nodes, pods):
        reasons[_node_of(pod)] = ", and ".join(filter(None, (reasons[_node_of(pod)], _describe_dns_endpoint(pod))))
    return reasons


def observed_pods(
    plan: Plan, region: str, nodes: Sequence[KubeObject], pods: Sequence[KubeObject], silent: Collection[str] = ()
) -> list[KubeObject]:
    """Return the pods that checks should see: all except those on nodes that are down.

    Database pods and the last replicas of CNI and DNS components are kept even there, because checks must see their
    loss. `silent` names the nodes that are down although they are Ready. If all nodes are down, no pod is omitted.
    """
    up = _ready_names(nodes).difference(silent)
    if not up:
        return list(pods)
    needed = {_name(pod) for pod in (*_members(plan, region, pods, up), *_last_replicas(pods, up))}
    return [pod for pod in pods if not _node_of(pod) or _node_of(pod) in up or _name(pod) in needed]


def read_unavailable_nodes(cluster: Cluster, plan: Plan, also: Collection[str] = ()) -> dict[str, str]:
    """Map each down node of a cluster to why the mesh or database needs it, or to "" if neither does.

    The nodes in `also` count as down. The result is {} if a list request fails.
    """
    with ignore_errors(f"looking for unavailable nodes in {cluster.region}", ApiError):
        return unavailable_nodes(plan, cluster.region, cluster.items(NODES), list_unfiltered(cluster, PODS), also)
    return {}


class ObservedCluster(Cluster):
    """The API client for observers. Its cluster-wide pod lists omit most pods on nodes that are down.

    A request for a log or a read-only command raises NotRunning at once, if the view shows that it can only fail.

    Attributes:
        silent_nodes: the Ready nodes whose kubelets have ignored a probe pod. They count as down.
    """

    def __init__(self, handle: ClusterHandle, mesh_namespaces: Collection[str], plan: Plan) -> None:
        super().__init__(handle, mesh_namespaces)
        self.plan = plan
        self.silent_nodes: Collection[str] = ()

    def items(self, path: str, **query: str) -> list[KubeObject]:
        """Return a collection's items. A list of all pods has only the `observed_pods`, if the nodes can be listed."""
        items = super().items(path, **query)
        if path == PODS and (hosts := set(filter(None, map(_node_of, items)))):
            with ignore_errors(f"listing the nodes of {self.region}", ApiError):
                nodes = super().items(NODES)
                if down := hosts - _ready_names(nodes).difference(self.silent_nodes):
                    pods = observed_pods(self.plan, self.region, nodes, super().items(PODS), self.silent_nodes)
                    names = set(map(_name, pods))
                    return [pod for pod in items if _node_of(pod) not in down or _name(pod) in names]
        return items

    def text(self, path: str, **query: str) -> str:
        """Read a container log, unless the pod's kubelet is known to be down. A crashed container still has one."""
        *_, namespace, _, pod, _ = path.split("/")
        self._require_kubelet(namespace, pod)
        return super().text(path, **query)

    def _require_kubelet(self, namespace: str, pod: str) -> None:
        if found := self.view.peek(PODS, pod, namespace):
            node = _node_of(found)
            if error := self.unreachable_kubelets.get(node):
                raise copy(error)  # threads must not share a traceback
            # The start of a probe pod is what shows that a suspected or silent kubelet responds after all.
            is_own = OWNED in (found.get("metadata", {}).get("labels") or {})
            if not is_own and (error := self.suspected_kubelets.get(node)):
                raise copy(error)
            if (node in self.silent_nodes and not is_own) or is_unreachable(self.view.peek(NODES, node) or {}):
                raise NotRunning(f"{self.region}/{pod} is on node {node}, whose kubelet does not respond")

    def _require_container(self, namespace: str, pod: str, container: str | None) -> None:
        found = self.view.peek(PODS, pod, namespace)
        if found is None or _is_running(found, container):
            return
        problem = pod_problem(found)
        if problem and not problem.state.is_transitional:  # the view may be a moment behind a pod that starts
            raise NotRunning(f"{self.region}/{pod} {problem}")


def down_nodes(cluster: Cluster, pods: Iterable[KubeObject]) -> dict[str, State]:
    """Return the state of each node of these pods that is down or was deleted; none if the nodes cannot be listed.

    The node controller marks a node's pods unready only if the node goes straight from Ready to Unknown. After
    Ready=False and then silence they stay Ready (seen with kube-controller-manager 1.34.3).
    """
    hosts = set(filter(None, map(_node_of, pods)))
    silent = cluster.silent_nodes if isinstance(cluster, ObservedCluster) else ()
    with ignore_errors(f"listing the nodes of {cluster.region}", ApiError):
        unready = hosts - _ready_names(cluster.items(NODES)) if hosts else set()
        return dict.fromkeys(hosts.intersection(silent), State.KUBELET_SILENT) | dict.fromkeys(
            unready, State.NODE_NOT_READY
        )
    return {}


def list_unfiltered(cluster: Cluster, path: str) -> list[KubeObject]:
    """List a collection, including the pods on nodes that are down. Raises ApiError."""
    return Cluster.items(cluster, path) if isinstance(cluster, ObservedCluster) else cluster.items(path)


def _is_running(pod: KubeObject, container: str | None) -> bool:
    statuses = pod.get("status", {}).get("containerStatuses") or ()
    return any("running" in status.get("state", {}) for status in statuses if container in (None, status["name"]))


def _bound(pods: Iterable[KubeObject]) -> Iterator[KubeObject]:
    return (pod for pod in pods if _node_of(pod) and not has_terminated(pod))


def _members(plan: Plan, region: str, pods: Iterable[KubeObject], available: set[str]) -> list[KubeObject]:
    """Return the database's pods whose nodes are not among the `available` ones."""
    stranded = (pod for pod in _bound(pods) if _node_of(pod) not in available)
    return [pod for pod in stranded if plan.database and may_be_member(pod, plan.database, region)]


def _last_replicas(pods: Sequence[KubeObject], available: set[str]) -> list[KubeObject]:
    """Return the pods of shared CNI and DNS components that have no running replica on an `available` node."""
    stranded = [pod for pod in _bound(pods) if _node_of(pod) not in available and _shared_component(pod)]
    if not stranded:
        return []
    running = (pod for pod in pods if _node_of(pod) in available and pod.get("status", {}).get("phase") == "Running")
    elsewhere = set(map(_shared_component, running))
    return [pod for pod in stranded if _shared_component(pod) not in elsewhere]


def _stale_dns_endpoints(
    plan: Plan, region: str, nodes: Sequence[KubeObject], pods: Iterable[KubeObject]
) -> Iterator[KubeObject]:
    """Yield the DNS pods that are still Ready on unreachable nodes, so that their Service still sends them queries.

    See `down_nodes` for how that happens. A kubelet that still reports keeps the status of its pods true.
    """
    unreachable = {node["metadata"]["name"] for node in nodes if is_unreachable(node)}
    for pod in pods:
        if _node_of(pod) not in unreachable or component_of(_labels(pod)) not in DNS_SERVERS:
            continue
        is_endpoint = is_ready(pod) and not pod["metadata"].get("deletionTimestamp")
        if is_endpoint and pod["metadata"]["namespace"] in mesh_namespaces(plan, region):
            yield pod


def _describe_dns_endpoint(pod: KubeObject) -> str:
    name = f"{pod['metadata']['namespace']}/{pod['metadata']['name']}"
    address = pod["status"].get("podIP") or "no address"
    return f"runs pod {name} ({address}), which stays Ready and gets DNS queries until it is deleted"


def _name(pod: KubeObject) -> tuple[str, ...]:
    """Return a pod's (namespace, name, node). A pod of a StatefulSet can return with its name on another node."""
    return pod["metadata"]["namespace"], pod["metadata"]["name"], _node_of(pod)


def _role(plan: Plan, node: Node) -> str:
    if is_reflector(plan.region(node.region), node):
        return "is a route reflector"
    return "" if CONTROL_PLANE_LABELS.isdisjoint(dict(node.labels)) else "belongs to the control plane"


def _shared_component(pod: KubeObject) -> str:
    """Return NAMESPACE/COMPONENT for a CNI or DNS pod that also serves other nodes, such as Typha; otherwise ""."""
    name = "" if controller_of(pod)[0] in ("DaemonSet", "Job") else component_of(_labels(pod))
    return name and f"{pod['metadata']['namespace']}/{name}"


def _ready_names(nodes: Sequence[KubeObject]) -> set[str]:
    return {node["metadata"]["name"] for node in nodes if is_ready(node)}


def _node_of(pod: KubeObject) -> str:
    return pod["spec"].get("nodeName") or ""


def _labels(item: KubeObject) -> tuple[tuple[str, str], ...]:
    return tuple((item["metadata"].get("labels") or {}).items())
