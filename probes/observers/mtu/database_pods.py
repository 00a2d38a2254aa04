"""Read the MTUs of the real database pods, and exchange full-size segments between them."""

from collections.abc import Sequence
from functools import partial

from meshproof.analysis.formation.connections import peer_port
from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap
from meshproof.model.facts.mtu import DatabasePodMtu
from meshproof.model.fleet import Capability
from meshproof.probes.observers.database_pods import MemberPod, list_members
from meshproof.probes.observers.reachability.database import AGENT_TIMEOUT, exchange_payloads
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet

PARTS = ("database_pods",)


def observe_database_pods(clusters: Clusters, probe_set: ProbeSet) -> tuple[tuple[DatabasePodMtu, ...], list[Gap]]:
    """Measure the MTU from inside every database pod, if workload probes are enabled. Failures become gaps."""
    database = clusters.fleet.plan.database
    if database is None or Capability.WORKLOAD_PROBES not in clusters.fleet.capabilities:
        return (), []
    listed = clusters.each_region(lambda cluster: list_members(cluster, database))
    gaps = [Gap.of(region, "database pods", pods, PARTS) for region, pods in listed if isinstance(pods, ProbeError)]
    regions = [[pod for pod in pods if pod.address] for _, pods in listed if not isinstance(pods, ProbeError)]
    peers = {
        pod: [others[index % len(others)] for others in regions if others and others is not pods]
        for pods in regions
        for index, pod in enumerate(pods)
        if not pod.host_network
    }
    results = clusters.each(
        [pair for pair in peers.items() if pair[1]], lambda pair: pair[0].region, partial(_measure, clusters, probe_set)
    )
    gaps += (
        Gap.of(pod.region, f"MTU of {pod.name}", result, PARTS)
        for (pod, _), result in results
        if isinstance(result, ProbeError)
    )
    return tuple(result for _, result in results if isinstance(result, DatabasePodMtu)), gaps


def _measure(
    clusters: Clusters, probe_set: ProbeSet, cluster: Cluster, item: tuple[MemberPod, Sequence[MemberPod]]
) -> DatabasePodMtu:
    pod, peers = item
    host = probe_set.entering(pod.region, pod.node)
    if host is None or pod.address is None:
        raise ProbeError(f"no probe pod on node {pod.node} may enter it")
    inside, database = host.inside(pod.name, pod.address), database_of(clusters.fleet.plan)
    read = ops.link_mtus(address=str(peers[0].address))
    in_pod, on_node = (run_operation(cluster, probe_pod, read, within=AGENT_TIMEOUT) for probe_pod in (inside, host))
    if in_pod["interface_mtu"] is None:
        raise ProbeError(in_pod["detail"])
    node_ends = ((name, mtu) for index, (name, mtu) in on_node["links"].items() if int(index) in in_pod["peers"])
    targets = [(peer, peer_port(clusters.fleet.plan, pod.region, peer.region)) for peer in peers]
    exchanges = exchange_payloads(cluster, inside, database, targets)
    return DatabasePodMtu(
        region=pod.region,
        node=pod.node,
        name=pod.name,
        interface_mtu=in_pod["interface_mtu"],
        route_mtu=in_pod["route_mtu"],
        node_interface=next(node_ends, None),
        exchanges=exchanges,
    )
