"""Find the pods and workloads of the CNI, kube-proxy, DNS and the database that are down.

If all pods are Ready, this needs only the cluster's view, and one request for each optional workload without pods.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from enum import Enum, auto
from functools import cache, partial
from http import HTTPStatus

from meshproof.analysis.scope import mesh_namespaces
from meshproof.kube.absence import down_nodes, list_unfiltered
from meshproof.kube.cluster import Cluster
from meshproof.kube.database import STATEFUL_SET, controller_of, list_stateful_sets, select_database_pods
from meshproof.kube.errors import ApiError, suppress_status
from meshproof.kube.objects import KubeObject, is_ready
from meshproof.kube.pod_status import node_problem, pod_problem, warning_events, workload_problem
from meshproof.kube.pods import has_terminated
from meshproof.kube.view import NODES, PODS
from meshproof.logs import ignore_errors
from meshproof.model.availability import Down, Problem, State
from meshproof.model.plan import Plan

DAEMON_SET, DEPLOYMENT = "DaemonSet", "Deployment"
PROXY_NAMESPACE, PROXY = "kube-system", "kube-proxy"


class Part(Enum):
    """A part of a cluster whose pods the mesh or its users need."""

    CNI = auto()
    PROXY = auto()
    DNS = auto()
    DATABASE = auto()


def find_down(cluster: Cluster, plan: Plan, part: Part) -> list[Down]:
    """Return the unready pods, and the workloads without pods, of a cluster's CNI, kube-proxy, DNS or database.

    What cannot be read is left out. So the result only explains failures: an empty one never proves a requirement.
    """
    with ignore_errors(f"looking for pods that are down in {cluster.region}", ApiError):
        # A controller replaces an evicted pod, which then stays until it is garbage collected.
        pods = [pod for pod in list_unfiltered(cluster, PODS) if not has_terminated(pod)]
        if part is Part.DATABASE:
            return list(_of_database(cluster, plan, pods))
        if part is Part.DNS:
            return _of_dns(cluster, plan, pods)
        if part is Part.PROXY:
            return list(_of_workloads(cluster, pods, [PROXY_NAMESPACE], {PROXY: DAEMON_SET}))
        kinds = plan.cni.traits.workloads
        in_use = {pod["metadata"]["namespace"] for pod in pods if workload_of(pod) in kinds}
        return list(_of_workloads(cluster, pods, sorted(in_use & mesh_namespaces(plan, cluster.region)), kinds))
    return []


def workload_of(pod: KubeObject) -> str:
    """Return the name of a pod's controller, or of the Deployment that owns it; "" if it has none."""
    kind, name = controller_of(pod)
    return name.rpartition("-")[0] if kind == "ReplicaSet" else name


def _of_database(cluster: Cluster, plan: Plan, pods: list[KubeObject]) -> Iterator[Down]:
    if plan.database is None:
        return
    members = select_database_pods(cluster, plan.database, pods)
    yield from _unready_pods(cluster, members)
    if not members and plan.database.replicas_in(cluster.region):
        for stateful_set in list_stateful_sets(cluster, plan.database):
            yield _without_pods(cluster, STATEFUL_SET, stateful_set)


def _of_dns(cluster: Cluster, plan: Plan, pods: Sequence[KubeObject]) -> list[Down]:
    """Return the unready pods of cluster DNS, or its Deployment if that has no pods or is missing.

    The Deployment counts as missing only if no other workload serves DNS.
    """
    namespace, name = plan.dns.namespace, plan.dns.deployment
    down = list(_of_workloads(cluster, pods, [namespace], {name: DEPLOYMENT}))
    names = [pod["metadata"]["name"] for pod in pods if pod["metadata"]["namespace"] == namespace]
    if down or any("dns" in pod or pod.startswith(name) for pod in names):
        return down
    with suppress_status(HTTPStatus.NOT_FOUND):
        cluster.get(f"/apis/apps/v1/namespaces/{namespace}/deployments/{name}")
        return []
    return [Down(cluster.region, DEPLOYMENT, namespace, name, Problem(State.MISSING), workload=name)]


def _of_workloads(
    cluster: Cluster, pods: Sequence[KubeObject], namespaces: Collection[str], kinds: Mapping[str, str]
) -> Iterator[Down]:
    """Yield the workloads' unready pods, and each workload without pods. `kinds` maps their names to their kinds."""
    own = [pod for pod in pods if pod["metadata"]["namespace"] in namespaces and workload_of(pod) in kinds]
    yield from _unready_pods(cluster, own)
    for name in sorted(kinds.keys() - set(map(workload_of, own))):
        for namespace in namespaces:
            with ignore_errors(f"reading {namespace}/{name} in {cluster.region}", ApiError):
                workload = cluster.get(f"/apis/apps/v1/namespaces/{namespace}/{kinds[name].lower()}s/{name}")
                yield _without_pods(cluster, kinds[name], workload)


def _unready_pods(cluster: Cluster, pods: Sequence[KubeObject]) -> Iterator[Down]:
    """Yield each pod that is not Ready, or is on a node that is not, with the reason."""
    down = down_nodes(cluster, pods)
    unready = [
        pod for pod in pods if not is_ready(pod) or down.get(pod["spec"].get("nodeName")) is State.NODE_NOT_READY
    ]
    if not unready:
        return
    nodes = {node["metadata"]["name"]: node_problem(node) for node in list_unfiltered(cluster, NODES)}
    events_in = cache(partial(warning_events, cluster))
    for pod in unready:
        namespace, node = pod["metadata"]["namespace"], pod["spec"].get("nodeName") or ""
        if problem := nodes.get(node):  # its kubelet no longer updates the states of the containers
            problem = replace(problem, state=State.NODE_DOWN)
        else:
            problem = pod_problem(pod, events_in(namespace))
        if problem:
            yield Down(cluster.region, "pod", namespace, pod["metadata"]["name"], problem, workload_of(pod), node)


def _without_pods(cluster: Cluster, kind: str, workload: KubeObject) -> Down:
    namespace, name = workload["metadata"]["namespace"], workload["metadata"]["name"]
    problem = workload_problem(workload, warning_events(cluster, namespace))
    return Down(cluster.region, kind, namespace, name, problem, workload=name)
