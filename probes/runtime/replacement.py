"""Replace the probe pods that were evicted, preempted or restarted, and follow the nodes as they come and go."""

import secrets
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.kube.labels import ROLE
from meshproof.model.facts import Gap
from meshproof.model.facts.availability import State
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import GapReason
from meshproof.polling import poll
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, UnprobedNode
from meshproof.probes.runtime.workloads import nodes_to_enter

DELETE_TIMEOUT = timedelta(seconds=10)


@dataclass
class _Placement:
    """The probe pods that a region should have, and its gaps. Pods that are not `ready` are yet to be created."""

    pods: list[ProbePod] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    unprobed: list[UnprobedNode] = field(default_factory=list)


def replace_lost_pods(
    clusters: Clusters, probe_set: ProbeSet, *, redeploy: bool = False, avoid: Container[str] = ()
) -> ProbeSet:
    """Replace the lost probe pods, and return the updated set, without the nodes that are gone or drained.

    A node that loses its probe pods and can run no new ones is also recorded as a gap until the next `redeploy`,
    because the run's inventory still lists it as usable. A cluster that cannot be read keeps its pods.

    Args:
        clusters: the clusters.
        probe_set: the run's probe pods, after they have started.
        redeploy: also try the nodes again on which a pod has failed to start, and replace the hostNetwork pods of nodes
            to which a workload has moved. That can take long, and interrupts measurements.
        avoid: the names of nodes that are to have no pods.
    """
    pods: list[ProbePod] = []
    gaps: list[Gap] = []
    unprobed: list[UnprobedNode] = []
    for region, placement in clusters.each_region(
        partial(_place, clusters.fleet, probe_set, redeploy=redeploy, avoid=avoid)
    ):
        if isinstance(placement, ProbeError):
            pods += (pod for pod in probe_set.pods if pod.region == region)
            gaps += (gap for gap in probe_set.gaps if gap.region == region)
            unprobed += (node for node in probe_set.unprobed if node.region == region)
        else:
            unprobed += placement.unprobed
            pods += placement.pods
            gaps += placement.gaps
    planned = replace(probe_set, pods=tuple(pods), gaps=tuple(gaps), unprobed=tuple(unprobed))
    ttl = datetime.fromisoformat(probe_set.expires) - datetime.now(UTC)
    started = deploy.start_pods(clusters, deploy.create_pods(clusters, planned, ttl))
    if redeploy:
        return started
    return replace(started, gaps=tuple(dict.fromkeys((*started.gaps, *_unreported_nodes(probe_set, started)))))


def _unreported_nodes(before: ProbeSet, after: ProbeSet) -> Iterator[Gap]:
    expected = {pod.node_key for pod in before.pods} | {(gap.region, gap.node) for gap in before.gaps}
    for node in after.unprobed:
        if (node.region, node.name) in expected:
            yield Gap(node.region, "probe pods", str(node), node=node.name)


def intact_pods(fleet: Fleet, probe_set: ProbeSet, cluster: Cluster) -> list[ProbePod]:
    """Return a cluster's probe pods that still run at their address without a restart. Raises ProbeError."""
    listed = _list_probe_pods(fleet, probe_set, cluster)
    return [pod for pod in probe_set.pods if pod.region == cluster.region and _is_intact(pod, listed.get(pod.name))]


def misses_workloads(clusters: Clusters, probe_set: ProbeSet) -> bool:
    """Return whether a workload to probe from runs on a node whose probe pod lacks the privileges to enter it.

    That happens if the workload was scheduled after the probe pods; `replace_lost_pods` with `redeploy` corrects it.
    A cluster that cannot be read does not count.
    """

    def misses(cluster: Cluster) -> bool:
        local = (pod for pod in probe_set.on_hosts() if pod.region == cluster.region)
        unprivileged = {pod.node for pod in local if not pod.may_enter}
        return not unprivileged.isdisjoint(nodes_to_enter(clusters.fleet, cluster))

    return any(result is True for _region, result in clusters.each_region(misses))


def _place(fleet: Fleet, probe_set: ProbeSet, cluster: Cluster, *, redeploy: bool, avoid: Container[str]) -> _Placement:
    region = cluster.region
    listed = _list_probe_pods(fleet, probe_set, cluster)
    intact = [pod for pod in probe_set.pods if pod.region == region and _is_intact(pod, listed.get(pod.name))]
    lost = {pod.node for pod in probe_set.pods if pod.region == region and pod not in intact}
    # A cordoned node keeps its pods until the first is evicted, and gets no successor.
    prepared = deploy.prepare_cluster(fleet, cluster, needed=lambda: {pod.node for pod in intact} - lost)
    faulty = _still_faulty(probe_set, region, listed.values(), redeploy=redeploy)
    placement = _Placement(unprobed=[*prepared.unready, *(faulty[node] for node in prepared.nodes if node in faulty)])
    usable = [node for node in prepared.nodes if node not in faulty]
    for node in usable:
        if node in avoid:
            continue
        existing = [pod for pod in intact if pod.node == node]
        failures = [gap for gap in probe_set.gaps if gap.region == region and gap.node == node]
        has_recovered = node in probe_set.problems(region)
        would_recur = any(gap.reason is not GapReason.UNOBSERVED for gap in failures)
        if would_recur and not (redeploy or has_recovered):
            placement.pods += existing
            placement.gaps += failures
            continue
        may_enter = node in prepared.to_enter
        if redeploy and may_enter:
            existing = [pod for pod in existing if pod.may_enter or not pod.on_host]
        # A new name keeps a successor apart from its predecessor, in the facts and in the replies of its listeners.
        wanted = deploy.pods_for(fleet, region, node, secrets.token_hex(3), fleet.probes_per_node, may_enter=may_enter)
        placement.pods += _prefer_existing(wanted, existing)
    on_ready_nodes = {name for name, pod in listed.items() if pod["spec"]["nodeName"] in usable}
    if obsolete := on_ready_nodes - {pod.name for pod in placement.pods}:
        for name in obsolete:
            path = "/api/v1/namespaces/{namespace}/pods/{name}".format_map(listed[name]["metadata"])
            cluster.delete(path, grace_seconds=deploy.GRACE_SECONDS)
        # Their successors need their host ports, and their share of the node and of a quota.
        poll(lambda: obsolete.isdisjoint(_list_probe_pods(fleet, probe_set, cluster)), within=DELETE_TIMEOUT)
    return placement


def _still_faulty(
    probe_set: ProbeSet, region: str, listed: Iterable[KubeObject], *, redeploy: bool
) -> dict[str, UnprobedNode]:
    """Return, by name, the nodes on which a probe pod has failed to start and no new one is to be tried.

    With `redeploy`, these are only the nodes on which one of the `listed` pods is still not ready. The pods that did
    not start are kept, because they show when a node has recovered.
    """
    stuck = {pod["spec"]["nodeName"] for pod in listed if not deploy.pod_state(pod).address}
    local = (node for node in probe_set.unprobed if node.region == region)
    tried = (node for node in local if node.problem.state is not State.NODE_NOT_READY)
    return {node.name: node for node in tried if node.name in stuck or not redeploy}


def _list_probe_pods(fleet: Fleet, probe_set: ProbeSet, cluster: Cluster) -> dict[str, KubeObject]:
    pods: list[KubeObject] = []
    for namespace in deploy.namespaces(fleet, cluster.region):
        pods += deploy.list_run_pods(cluster, namespace, probe_set.run)
    return {pod["metadata"]["name"]: pod for pod in pods if pod["metadata"]["labels"].get(ROLE) in deploy.PROBE_ROLES}


def _is_intact(pod: ProbePod, listed: KubeObject | None) -> bool:
    """Return whether a probe pod still runs at its address, without a restart, which would have ended its listeners."""
    if listed is None or listed["metadata"].get("deletionTimestamp") or deploy.restart_count(listed):
        return False
    return deploy.pod_state(listed).address == pod.address


def _prefer_existing(wanted: Iterable[ProbePod], existing: Iterable[ProbePod]) -> list[ProbePod]:
    chosen: list[ProbePod] = []
    for pod in wanted:
        alike = (other for other in existing if other.on_host == pod.on_host and other.namespace == pod.namespace)
        chosen.append(next((other for other in alike if other not in chosen), pod))
    return chosen
