"""Probe the kube-dns ClusterIPs, a new ClusterIP and the egress target from pods."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from ipaddress import AddressValueError, IPv4Address

from meshproof.kube.availability import PROXY, PROXY_NAMESPACE, Part
from meshproof.kube.errors import ProbeError
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import EgressProbe, Gap, Paths, ProbeOutcome, ProbeProtocol, ServiceProbe
from meshproof.model.plan import Plan
from meshproof.model.unreachable import lost_regions
from meshproof.probes.messages import BatchResult, BatchSpec, ColumnName, ProbeResult
from meshproof.probes.observers.availability import down_rules, observe_down
from meshproof.probes.observers.dns.discovery import find_cluster_dns
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.observers.new_services import follow_cluster_ip, follow_in_regions, service_rules
from meshproof.probes.observers.observer import observer
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.permissions import RbacRule, RbacScope
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node

TIMEOUT_S = 3.0
TRIES = 3
KINDS = {"dns-udp": ProbeProtocol.UDP, "dns-tcp": ProbeProtocol.TCP}


def _rules(scope: RbacScope) -> list[RbacRule]:
    return [*service_rules(scope), *down_rules("daemonsets", PROXY_NAMESPACE, PROXY)]


@observer("paths", rbac=_rules)
def observe_paths(clusters: Clusters, probe_set: ProbeSet) -> Paths:
    """Probe the DNS ClusterIPs, the egress target and a newly created Service from the probe pods."""
    paths = _probe_existing(clusters, probe_set)
    follow = partial(follow_cluster_ip, plan=clusters.fleet.plan, probe_set=probe_set)
    propagation, gaps = follow_in_regions(clusters, follow)
    down = observe_down(clusters, Part.PROXY)
    return replace(paths, propagation=tuple(propagation), gaps=(*paths.gaps, *gaps), down=down)


def _probe_existing(clusters: Clusters, probe_set: ProbeSet) -> Paths:
    """Query every kube-dns ClusterIP from one pod per region, and connect to the egress target from one per node."""
    plan = clusters.fleet.plan
    if lost := lost_regions(clusters.unreachable):
        plan = replace(plan, regions=tuple(region for region in plan.regions if region.name not in lost))
    sources = first_on_each_node(probe_set)
    dns_clients = {pod.region: pod.identity for pod in reversed(sources)}
    services: list[ServiceProbe] = []
    egress: list[EgressProbe] = []
    gaps = [
        Gap.of(region, "ClusterIPs and egress", probe_set.absence(region))
        for region in clusters.regions
        if region not in dns_clients
    ]
    gaps += (replace(gap, parts=("egress", "propagation")) for gap in probe_set.gaps)

    def is_dns_client(pod: ProbePod) -> bool:
        return dns_clients[pod.region] == pod.identity

    endpoints, names = _identifying_records(clusters)
    clients = [pod for pod in sources if is_dns_client(pod) or plan.egress]
    for pod, run in clusters.each(
        clients,
        lambda pod: pod.region,
        lambda cluster, pod: run_operation(cluster, pod, build_operation(plan, names if is_dns_client(pod) else None)),
    ):
        if isinstance(run, ProbeError):
            gaps.append(Gap.of(pod.region, f"ClusterIPs and egress from {pod.name}", run))
            continue
        for batch in run["batches"]:
            if batch["kind"] == "line":
                egress.append(read_egress(plan, pod, batch))
            else:
                services += read_services(plan, endpoints, pod, batch)
    return Paths(tuple(services), tuple(egress), tuple(gaps))


def _identifying_records(clusters: Clusters) -> tuple[dict[str, IPv4Address], dict[str, str]]:
    """Return two mappings by region: the IP of a DNS pod, if known, and a DNS name to query.

    The record of that name shows which cluster has responded. It is the name of that DNS pod's endpoint, or else of the
    `kubernetes` Service.
    """
    plan, endpoints = clusters.fleet.plan, {}
    names = {region.name: region.api_service_name for region in plan.regions}
    for region, dns in clusters.each_region(
        lambda cluster: find_cluster_dns(cluster, plan.region(cluster.region).dns_address)
    ):
        if not isinstance(dns, ProbeError) and (address := dns.endpoint):
            endpoints[region], names[region] = address, dns.endpoint_name(address, plan.region(region).cluster_domain)
    return endpoints, names


def build_operation(plan: Plan, names: Mapping[str, str] | None) -> Operation[ProbeResult]:
    """Build one pod's DNS and egress probes. `names` maps regions to the name to query; None omits DNS queries."""
    batches: list[BatchSpec] = []
    if names is not None:
        servers = [(str(region.dns_address), DNS_PORT, names[region.name]) for region in plan.regions]
        batches += (BatchSpec(kind=kind, targets=servers, timeout=TIMEOUT_S, tries=TRIES) for kind in KINDS)
    if plan.egress:
        target = (str(plan.egress.address), plan.egress.port, "")
        batches.append(BatchSpec(kind="line", targets=[target], timeout=TIMEOUT_S))
    return ops.probe(batches=batches)


def read_services(
    plan: Plan, endpoints: Mapping[str, IPv4Address], pod: ProbePod, batch: BatchResult
) -> list[ServiceProbe]:
    """Convert a pod's DNS queries to each region's DNS ClusterIP into one `ServiceProbe` per region."""
    names: tuple[ColumnName, ...] = ("outcome", "answer", "detail", "other_sender")
    rows = zip(plan.regions, *(column(batch, name) for name in names), strict=True)
    return [
        ServiceProbe(
            source=pod.endpoint,
            target_region=region.name,
            address=region.dns_address,
            protocol=KINDS[batch["kind"]],
            outcome=ProbeOutcome(outcome),
            answered_by=responding_region(plan, endpoints, response or ""),
            detail=detail or response or "",
            other_sender=other_sender or "",
        )
        for region, outcome, response, detail, other_sender in rows
    ]


def responding_region(plan: Plan, endpoints: Mapping[str, IPv4Address], response: str) -> str:
    """Return the region that gave a DNS `response`, judged by a DNS pod IP or Service IP in it; "" if unknown."""
    regions = {address: region for region, address in endpoints.items()}
    for word in response.split()[1:]:
        address = parse_ipv4(word)
        if address is None:
            continue
        if address in regions:
            return regions[address]
        owners = [region.name for region in plan.regions if address in region.service_cidr]
        if len(owners) == 1:
            return owners[0]
    return ""


def read_egress(plan: Plan, pod: ProbePod, batch: BatchResult) -> EgressProbe:
    """Convert the result of an egress probe, whose response starts with the observed source address."""
    assert plan.egress is not None
    outcome, response, detail = (column(batch, name)[0] for name in ("outcome", "answer", "detail"))
    try:
        source = IPv4Address(response.split()[0]) if response else None
    except AddressValueError:
        source, detail = None, f"the target's response is not an IPv4 address: {response!r}"
    return EgressProbe(pod.endpoint, plan.egress.address, plan.egress.port, ProbeOutcome(outcome), source, detail or "")
