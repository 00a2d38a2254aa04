"""Find out from the other regions whether a region is alive, without its API server and with unprivileged pods.

Its policies cannot be read, so several independent parts are asked, and any answer counts, also a refusal. Silence
counts only if the same pod gets an answer from the same part of a reachable region.
"""

import secrets
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from itertools import product

from meshproof.analysis.dns.zones import DEFINITIVE_RCODES, headless_name, zone_of
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.view import PODS
from meshproof.model.cni import Cni
from meshproof.model.facts import ProbeOutcome
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import RegionPlan
from meshproof.model.unreachable import UnreachableCluster
from meshproof.probes.messages import BatchSpec, DnsAnswer, Target
from meshproof.probes.observers.calico.configuration import read_configuration
from meshproof.probes.observers.cilium.settings import host_aliases
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AGENT_SELECTOR
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

TIMEOUT_S = 2.0
"""A probe's timeout in seconds. Allows for one retransmission of a SYN."""

DATABASE = "database"

Replies = Mapping[tuple[str, str], bool | None]
"""Whether each (region, part) has answered one source; None if it could not be asked."""


def ask_other_regions(clusters: Clusters, probe_set: ProbeSet, region: str) -> UnreachableCluster:
    """Probe a region's nodes, pods, Services, DNS and database from the other regions, and return which answer.

    A region whose probes cannot be sent gives no evidence.
    """
    sources = {pod.region: pod for pod in reversed(probe_set.on_pods()) if pod.region != region}

    def ask(cluster: Cluster, source: str) -> Replies:
        return _Prober(clusters.fleet, cluster, probe_set, sources[source]).ask([region, *sources])

    results = clusters.each(sorted(sources), str, ask)
    return judge_replies(region, {source: result for source, result in results if not isinstance(result, ProbeError)})


def judge_replies(region: str, by_source: Mapping[str, Replies]) -> UnreachableCluster:
    """Return which parts of `region` (nodes, DNS and so on) answered other regions, and which were provably silent.

    `by_source` has the probe results by the region that sent them. A missing answer counts as silence only if a control
    region did answer: a third region or, if there is none, the source region itself.
    """
    answering: set[str] = set()
    silent: set[str] = set()
    sources: set[str] = set()
    for source, replies in by_source.items():
        controls = {name for name, _ in replies} - {region, source} or {source}
        for part in (part for name, part in replies if name == region):
            if replies[region, part]:
                answering.add(part)
                sources.add(source)
            elif _is_silent(replies, region, part, controls):
                silent.add(part)
                sources.add(source)
    return UnreachableCluster(
        region,
        answering=tuple(sorted(answering)),
        silent=tuple(sorted(silent - answering)),
        asked_from=tuple(sorted(sources)),
    )


def _is_silent(replies: Replies, region: str, part: str, controls: Collection[str]) -> bool:
    if part == DATABASE:  # its policy may well deny the clients of other regions
        return False
    return replies[region, part] is False and any(replies[control, part] for control in controls)


@dataclass(frozen=True)
class _Prober:
    """Probes from one pod that test whether a region's nodes, probe pods, Services, DNS and database respond.

    Each probe returns whether it got an answer, or None if that was not tested, or raises ProbeError.
    """

    fleet: Fleet
    cluster: Cluster
    probe_set: ProbeSet
    pod: ProbePod

    def ask(self, regions: Iterable[str]) -> Replies:
        parts: dict[str, Callable[[RegionPlan], bool | None]] = {
            "nodes": self._ping_nodes,
            "probe pods": self._connect_to_probe_pods,
            "Services": self._connect_to_services,
            "DNS": self._query_zone,
            DATABASE: self._connect_to_database,
        }

        def ask(question: tuple[str, str]) -> bool | None:
            region, part = question
            return parts[part](self.fleet.plan.region(region))

        return dict(map_concurrently(ask, product(regions, parts)))

    def _ping_nodes(self, region: RegionPlan) -> bool | None:
        peers = [address for address in self._peer_addresses() if any(address in cidr for cidr in region.node_cidrs)]
        return self._send(self.pod, "icmp", [(str(address), 0, "") for address in peers])

    def _peer_addresses(self) -> set[IPv4Address]:
        """Return the addresses in other regions with which this cluster's CNI peers."""
        match self.fleet.plan.cni:
            case Cni.CALICO_BGP:
                return {peering.peer_ip for peering in read_configuration(self.cluster).peerings if peering.peer_ip}
            case Cni.CILIUM_CLUSTERMESH | Cni.NATIVE:  # the native CNI may be Cilium
                agents = self.cluster.items(PODS, labelSelector=AGENT_SELECTOR)
                return {address for pod in agents for addresses in host_aliases(pod).values() for address in addresses}

    def _connect_to_probe_pods(self, region: RegionPlan) -> bool | None:
        if Capability.PROBE_TRAFFIC not in self.fleet.effective_capabilities:
            return None
        pods = [pod for pod in self.probe_set.on_pods() if pod.region == region.name]
        return self._send(self.pod, "connect", [pod.control for pod in pods])

    def _connect_to_services(self, region: RegionPlan) -> bool | None:
        if not self.fleet.plan.services_routed:
            return None
        return self._send(self.pod, "connect", [(str(region.dns_address), DNS_PORT, "")])

    def _query_zone(self, region: RegionPlan) -> bool | None:
        """Return whether a region's DNS answers for a random name, which no cache has; None if that is unknown."""
        plan = self.fleet.plan
        if Capability.SHARED_DNS not in self.fleet.effective_capabilities:
            return None
        if plan.uses_clusterset or region.uses_cloud_dns:  # the zone is served outside the region
            return None
        answer = self._query(f"absent-{secrets.token_hex(4)}.{zone_of(plan, region.name)}")
        if answer["outcome"] == ProbeOutcome.INCONCLUSIVE:
            return None
        if answer.get("code") not in DEFINITIVE_RCODES:
            return False
        # A cluster that does not forward the zone denies all its names itself.
        is_denied = plan.database and self._query(headless_name(plan, region.name)).get("code") == "NXDOMAIN"
        return None if is_denied else True

    def _connect_to_database(self, region: RegionPlan) -> bool | None:
        plan = self.fleet.plan
        if plan.database is None:
            return None
        records = self._query(headless_name(plan, region.name)).get("answers", ())
        addresses = [IPv4Address(value) for _, kind, _, value in records if kind == "A"]
        cidrs = (*region.pod_cidrs, *region.node_cidrs)
        members = [address for address in addresses if any(address in cidr for cidr in cidrs)]
        client = next((pod for pod in self.probe_set.clients() if pod.region == self.pod.region), self.pod)
        return self._send(client, "connect", [(str(address), plan.database.sql_port, "") for address in members])

    def _query(self, name: str) -> DnsAnswer:
        resolver = self.fleet.plan.region(self.pod.region).resolver
        operation = ops.dns(queries=[(str(resolver), DNS_PORT, name, "A", "udp")], timeout=TIMEOUT_S, tries=2)
        return run_operation(self.cluster, self.pod, operation)["answers"][0]

    def _send(self, pod: ProbePod, kind: str, targets: Sequence[Target]) -> bool | None:
        if not targets:
            return None
        operation = ops.probe(batches=[BatchSpec(kind=kind, targets=targets, timeout=TIMEOUT_S)])
        (batch,) = run_operation(self.cluster, pod, operation)["batches"]
        outcomes = set(map(ProbeOutcome, column(batch, "outcome")))
        if outcomes & {ProbeOutcome.OPEN, ProbeOutcome.REFUSED}:
            return True
        return None if ProbeOutcome.INCONCLUSIVE in outcomes else False
