"""Replace the probe pods that were evicted, preempted or restarted, and follow the nodes as they come and go."""

import secrets
from collections.abc import Container, Iterable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.kube.labels import OWNED, ROLE, RUN
from meshproof.model.facts import Gap
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import GapReason
from meshproof.polling import poll
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

DELETE_TIMEOUT = timedelta(seconds=10)


@dataclass
class _Placement:
    """The pods that a region should have, of which those that are not `ready` have yet to be created."""

    pods: list[ProbePod] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)


def replace_lost_pods(
    clusters: Clusters, probe_set: ProbeSet, *, redeploy: bool = False, avoid: Container[str] = ()
) -> ProbeSet:
    """Return the set with a successor for each lost pod, and without the nodes that are gone or drained.

    A successor that does not start becomes a gap. A cluster that cannot be read keeps its pods.

    Args:
        clusters: the clusters.
        probe_set: a set that is ready.
        redeploy: also try the nodes again on which a pod has failed to start, and replace the hostNetwork pods of nodes
            to which a workload has moved. That can take long, and interrupts measurements.
        avoid: the names of nodes that are to have no pods.
    """
    pods: list[ProbePod] = []
    gaps: list[Gap] = []
    for region, placement in clusters.each_region(
        partial(_place, clusters.fleet, probe_set, redeploy=redeploy, avoid=avoid)
    ):
        if isinstance(placement, ProbeError):
            pods += (pod for pod in probe_set.pods if pod.region == region)
            gaps += (gap for gap in probe_set.gaps if gap.region == region)
        else:
            pods += placement.pods
            gaps += placement.gaps
    planned = replace(probe_set, pods=tuple(pods), gaps=tuple(gaps))
    ttl = datetime.fromisoformat(probe_set.expires) - datetime.now(UTC)
    return deploy.start_pods(clusters, deploy.create_pods(clusters, planned, ttl))


def intact_pods(fleet: Fleet, probe_set: ProbeSet, cluster: Cluster) -> list[ProbePod]:
    """Return those pods of a cluster that need no successor. Raises ProbeError."""
    listed = _list_probe_pods(fleet, probe_set, cluster)
    return [pod for pod in probe_set.pods if pod.region == cluster.region and _is_intact(pod, listed.get(pod.name))]


def _place(fleet: Fleet, probe_set: ProbeSet, cluster: Cluster, *, redeploy: bool, avoid: Container[str]) -> _Placement:
    region = cluster.region
    listed = _list_probe_pods(fleet, probe_set, cluster)
    intact = [pod for pod in probe_set.pods if pod.region == region and _is_intact(pod, listed.get(pod.name))]
    lost = {pod.node for pod in probe_set.pods if pod.region == region and pod not in intact}
    # A cordoned node keeps its pods until the first is evicted, and gets no successor.
    prepared = deploy.prepare_cluster(fleet, cluster, needed=lambda: {pod.node for pod in intact} - lost)
    placement = _Placement(gaps=list(prepared.gaps))
    for node in prepared.nodes:
        if (region, node) in probe_set.full_nodes or node in avoid:
            continue
        existing = [pod for pod in intact if pod.node == node]
        failures = [gap for gap in probe_set.gaps if gap.region == region and gap.node == node]
        if not redeploy and any(map(_would_recur, failures)):
            placement.pods += existing
            placement.gaps += failures
            continue
        may_enter = node in prepared.to_enter
        if redeploy and may_enter:
            existing = [pod for pod in existing if pod.may_enter or not pod.on_host]
        # A new name keeps a successor apart from its predecessor, in the facts and in the replies of its listeners.
        wanted = deploy.pods_for(fleet, region, node, secrets.token_hex(3), fleet.probes_per_node, may_enter=may_enter)
        placement.pods += _prefer_existing(wanted, existing)
    on_ready_nodes = {name for name, pod in listed.items() if pod["spec"]["nodeName"] in prepared.nodes}
    if obsolete := on_ready_nodes - {pod.name for pod in placement.pods}:
        for name in obsolete:
            path = "/api/v1/namespaces/{namespace}/pods/{name}".format_map(listed[name]["metadata"])
            cluster.delete(path, grace_seconds=deploy.GRACE_SECONDS)
        # Their successors need their host ports, and their share of the node and of a quota.
        poll(lambda: obsolete.isdisjoint(_list_probe_pods(fleet, probe_set, cluster)), within=DELETE_TIMEOUT)
    return placement


def _would_recur(gap: Gap) -> bool:
    """Return whether another pod on the node, which is now Ready, would probably fail in the same way."""
    return gap.reason is not GapReason.UNOBSERVED and gap != deploy.unready_node_gap(gap.region, gap.node)


def _list_probe_pods(fleet: Fleet, probe_set: ProbeSet, cluster: Cluster) -> dict[str, KubeObject]:
    pods: list[KubeObject] = []
    for namespace in deploy.namespaces(fleet, cluster.region):
        pods += cluster.items(
            f"/api/v1/namespaces/{namespace}/pods", labelSelector=f"{OWNED}=true,{RUN}={probe_set.run}"
        )
    return {pod["metadata"]["name"]: pod for pod in pods if pod["metadata"]["labels"].get(ROLE) in deploy.PROBE_ROLES}


def _is_intact(pod: ProbePod, listed: KubeObject | None) -> bool:
    """A container that has restarted has lost its listeners."""
    if listed is None or listed["metadata"].get("deletionTimestamp") or deploy.restart_count(listed):
        return False
    return deploy.pod_state(listed).address == pod.address


def _prefer_existing(wanted: Iterable[ProbePod], existing: Iterable[ProbePod]) -> list[ProbePod]:
    chosen: list[ProbePod] = []
    for pod in wanted:
        alike = (each for each in existing if each.on_host == pod.on_host and each.namespace == pod.namespace)
        chosen.append(next((each for each in alike if each not in chosen), pod))
    return chosen
