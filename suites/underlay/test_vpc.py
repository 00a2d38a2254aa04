"""Verify VPCs, route tables, source/destination checks, and peerings and their removal (NET-UNDR)."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Network, collapse_addresses

from meshproof import ClusterRef, ObjectRef, PathRef, RegionRef, not_tested, requirement
from meshproof.analysis.routing.expected import effective_mode, natively_routed_cidrs
from meshproof.analysis.underlay.nodes import PeeringLoss, PeeringPhase
from meshproof.analysis.underlay.security_groups.flow_sets import ANYWHERE
from meshproof.analysis.underlay.vpc import (
    AZURE_DEFAULT_BLACKHOLES,
    OPAQUE_TARGETS,
    PathProblem,
    attachment_problems,
    cloud_gaps,
    cluster_subnets,
    default_route,
    describe_route,
    longest_prefix_matches,
    route_tables,
    trace_egress,
    trace_to_region,
)
from meshproof.model import disruption
from meshproof.model.cidr import covers, overlaps
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import (
    Addressing,
    AddressPool,
    CloudNetworks,
    CloudRoute,
    Instance,
    PeeringEnd,
    ProbeOutcome,
    RouteTable,
    RouteTarget,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.fleet import Fleet, VantageKind
from meshproof.model.formatting import format_list, missing_region_gaps
from meshproof.model.measurements import format_counts
from meshproof.model.plan import Plan, RegionPlan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Finding, Findings, Verdict, conclude
from meshproof.scenarios.peering_loss import PeeringOutage
from meshproof.storage.evidence import Evidence
from meshproof.suites import skips

ALWAYS = "always"
UNENCAPSULATED = "none"


@dataclass
class _Findings:
    gaps: list[Finding]
    violations: list[Finding] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)

    def add(
        self, subject: str, expected: str, problems: Iterable[PathProblem], correction: Correction | None = None
    ) -> None:
        for problem in problems:
            if problem.unknown:
                self.gaps.append(Finding(subject, expected, problem.observed, cause=problem.cause))
            else:
                self.violations.append(
                    Finding(subject, expected, problem.observed, cause=problem.cause, correction=correction)
                )


def _observed_regions(networks: CloudNetworks) -> set[str]:
    return {vpc.region for vpc in networks.networks}


@requirement("NET-UNDR-002")
def test_node_subnets_route_to_internet(plan: Plan, node_networks: CloudNetworks) -> Verdict:
    """Verify that every node subnet has a default route to the internet, directly or through NAT (NET-UNDR-002)."""
    tables, unassociated = route_tables(plan, node_networks)
    findings = _Findings(cloud_gaps(plan, node_networks, "gateways", "nat_gateways", "instances"), unassociated)
    # Azure and Google Cloud can apply SNAT on the route to the internet itself.
    needs_public_address = plan.underlay.cloud not in ("azure", "gcp")
    for region, table in tables:
        route = default_route(table)
        findings.add(
            ObjectRef(region.name, f"route table {table.name}"),
            f"{ANYWHERE} to an internet or NAT gateway of {region.name}",
            trace_egress(node_networks, region.name, route),
        )
        if needs_public_address and route and route.target is RouteTarget.INTERNET:
            findings.violations += (
                Finding(
                    _instance_name(instance),
                    "a public address, which the internet gateway requires",
                    f"only the private address {instance.address}",
                    cause="the subnet neither assigns public addresses nor routes to a NAT gateway",
                )
                for instance in node_networks.instances
                if instance.public_address is None and covers(table.subnets, instance.address)
            )
    return conclude(
        expected="every node subnet has a default route to the internet, directly or through a NAT gateway",
        examined=len(tables),
        what="route tables",
        measured=_next_hops(default_route(table) for _, table in tables),
        violations=findings.violations,
        gaps=findings.gaps + (_unseen_instances(plan, node_networks) if needs_public_address else []),
    )


def _next_hops(routes: Iterable[CloudRoute | None]) -> str:
    return "via " + format_list(sorted({route.via or route.target.value for route in routes if route}))


@requirement("NET-UNDR-003", skip_if=[skips.GLOBAL_VPC])
def test_vpcs_are_connected(plan: Plan, node_networks: CloudNetworks) -> Verdict:
    """Verify that every VPC has an active peering or transit gateway attachment for every other (NET-UNDR-003)."""
    expected = f"each of the {len(plan.regions)} VPCs has an active peering or transit attachment for every other"
    observed = _observed_regions(node_networks)
    findings = _Findings(
        gap_findings(node_networks.gaps, "peerings") + missing_region_gaps(plan, observed, "its peerings")
    )
    pairs = [(region, other) for region, other in plan.ordered_pairs() if region.name in observed]
    tables, _ = route_tables(plan, node_networks)
    used: set[CloudRoute] = set()
    for region, other in pairs:
        local = [table for owner, table in tables if owner is region]
        routes = _distinct_routes_to(plan, node_networks, local, other)
        used.update(routes)
        subject = "peering of " + RegionRef(region.name) + " with " + RegionRef(other.name) + f" ({region.name} end)"
        expected_end = f"an active connection to {format_list(other.node_cidrs)}"
        problems = _connection_problems(plan, node_networks, region, other, routes)
        findings.add(subject, expected_end, problems, Correction(SetupStep.PEERINGS))
    return conclude(
        expected=expected,
        examined=len(pairs),
        what="ordered VPC pairs",
        measured=_next_hops(used) if used else "",
        violations=findings.violations,
        gaps=findings.gaps,
        remarks=list(_peering_remarks(plan, node_networks.peerings)),
    )


def _distinct_routes_to(
    plan: Plan, networks: CloudNetworks, tables: Iterable[RouteTable], other: RegionPlan
) -> list[CloudRoute]:
    routes = (route for table in tables for _, route in _routes_to(plan, networks, table, other) if route)
    return list(dict.fromkeys(routes))


def _peering_remarks(plan: Plan, ends: Sequence[PeeringEnd]) -> Iterator[str]:
    known = {region.name for region in plan.regions}
    for end in ends:
        if end.peer_region not in known:
            yield f"{end.region} is peered with an unplanned VPC: {end.name} ({end.state})"
    for end in ends:
        if end.allows_forwarded is False:
            yield (
                f"{end.region}: allowForwardedTraffic is off on {end.name}, "
                "so it admits only addresses of the remote VNet"
            )


def _connection_problems(
    plan: Plan, networks: CloudNetworks, region: RegionPlan, other: RegionPlan, routes: list[CloudRoute]
) -> Iterator[PathProblem]:
    """Yield the problems of two VPCs' peering or, if none is active, of the gateways that the routes use instead."""
    ends = [end for end in networks.peerings if (end.region, end.peer_region) == (region.name, other.name)]
    active = [end for end in ends if end.active]
    for end in active:
        yield from _peering_problems(plan, end, other)
    if not active:
        yield from _gateway_problems(networks, region, ends, routes)


def _peering_problems(plan: Plan, end: PeeringEnd, other: RegionPlan) -> Iterator[PathProblem]:
    """Yield the ways in which an active peering fails to lead to the other region's nodes or to admit their traffic."""
    if end.peer_network and not any(cidr.subnet_of(end.peer_network) for cidr in other.node_cidrs):
        yield PathProblem(f"{end.name} connects to {end.peer_network}")
    options = {"allowVirtualNetworkAccess": end.allows_traffic}
    if _sends_foreign_addresses(plan, other):
        options["allowForwardedTraffic"] = end.allows_forwarded
    for option, allowed in options.items():
        if allowed is False:
            yield PathProblem(f"{option} is off on {end.name}")
        elif allowed is None and plan.underlay.cloud == "azure":
            yield PathProblem(f"{option} of {end.name} is not in the cloud facts", unknown=True)


def _gateway_problems(
    networks: CloudNetworks, region: RegionPlan, inactive: list[PeeringEnd], routes: list[CloudRoute]
) -> Iterator[PathProblem]:
    """Yield the problems of `routes` between two VPCs without an active peering, which need an attached gateway.

    `inactive` has the peerings between these VPCs that exist but are not active.
    """
    gateways = (RouteTarget.TRANSIT, *(() if inactive else OPAQUE_TARGETS))
    indirect = [route for route in routes if route.target in gateways]
    for route in indirect:
        yield from attachment_problems(networks, region.name, route)
    if not indirect:
        states = format_list(f"{end.name} is {end.state}" for end in inactive)
        yield PathProblem(states or "no peering, and no route to a transit gateway", _inactive_cause(inactive))


def _sends_foreign_addresses(plan: Plan, region: RegionPlan) -> bool:
    """Return whether packets may leave the region with a source outside its VNet, which Azure calls forwarded."""
    in_vnet = all(covers(region.underlay_cidrs, cidr) for cidr in region.pod_cidrs)
    return plan.encapsulation is Encapsulation.NONE and (plan.services_routed or not in_vnet)


def _inactive_cause(ends: list[PeeringEnd]) -> str | None:
    state = ends[0].state.lower() if ends else ""
    if "pending" in state or "initiated" in state:
        return "the remote VPC has not accepted it, or has no matching peering"
    if state == "disconnected":
        return "the remote end was deleted, and a disconnected end cannot be connected again"
    return None


@requirement("NET-UNDR-004", skip_if=[skips.GLOBAL_VPC])
def test_routes_lead_to_remote_vpcs(plan: Plan, node_networks: CloudNetworks) -> Verdict:
    """Verify that the routes to remote CIDRs lead to their region's VPC (NET-UNDR-004)."""
    expected = "every remote node subnet is routed to its region, through a peering or transit gateways"
    tables, unassociated = route_tables(plan, node_networks, pods=True)
    findings = _Findings(cloud_gaps(plan, node_networks, "peerings", "transit_attachments"), unassociated)
    used = set()
    for region, table in tables:
        for other in plan.others(region.name):
            for part, route in _routes_to(plan, node_networks, table, other):
                used.add(route)
                is_for_nodes = overlaps(cluster_subnets(other, node_networks), part)
                findings.add(
                    RegionRef(region.name) + f": route table {table.name}, {part} of " + RegionRef(other.name),
                    f"a route to {other.name} via a peering or transit gateway",
                    trace_to_region(node_networks, region.name, other.name, part, route),
                    Correction(SetupStep.PEERINGS if is_for_nodes else SetupStep.POD_ROUTES),
                )
        _add_blackhole_routes(findings, plan, region, table)
    return conclude(
        expected=expected,
        examined=len(tables) * (len(plan.regions) - 1),
        what="inter-region routes",
        measured=_next_hops(used),
        remarks=findings.remarks,
        violations=findings.violations,
        gaps=findings.gaps,
    )


def _routes_to(
    plan: Plan, networks: CloudNetworks, table: RouteTable, other: RegionPlan
) -> Iterator[tuple[IPv4Network, CloudRoute | None]]:
    """Yield each part of `other`'s subnets and natively routed CIDRs with its best route in `table`, or None."""
    subnets = cluster_subnets(other, networks)
    routed = [cidr for cidr in natively_routed_cidrs(plan, other) if not overlaps(subnets, cidr)]
    for cidr in collapse_addresses(subnets + routed):
        yield from longest_prefix_matches(table.routes, cidr)


def _add_blackhole_routes(findings: _Findings, plan: Plan, region: RegionPlan, table: RouteTable) -> None:
    """Add findings for a table's blackhole routes, except those for remote node subnets, which the caller reports.

    A route that affects no planned address is only a remark, and is ignored if Azure creates it by default.
    """
    remote_cidrs = [cidr for other in plan.others(region.name) for cidr in other.node_cidrs]
    subject = ObjectRef(region.name, f"route table {table.name}")
    for route in table.routes:
        if route.target is not RouteTarget.BLACKHOLE or _is_best_match(table, route, remote_cidrs):
            continue
        drops_vpc_traffic = _is_best_match(table, route, plan.underlay_cidrs)
        if route.destination in AZURE_DEFAULT_BLACKHOLES and not drops_vpc_traffic:
            continue
        if drops_vpc_traffic or _overlaps_unencapsulated_traffic(plan, route):
            cause = "the route's target was deleted"
            findings.violations.append(Finding(subject, "no blackhole route", describe_route(route), cause=cause))
        else:
            findings.remarks.append(f"{subject}: {describe_route(route)}, which affects no planned address")


def _is_best_match(table: RouteTable, route: CloudRoute, cidrs: Iterable[IPv4Network]) -> bool:
    return any(best == route for cidr in cidrs for _, best in longest_prefix_matches(table.routes, cidr))


def _overlaps_unencapsulated_traffic(plan: Plan, route: CloudRoute) -> bool:
    cluster_cidrs = [*plan.pod_cidrs, *(region.service_cidr for region in plan.regions)]
    return plan.encapsulation is Encapsulation.NONE and overlaps(cluster_cidrs, route.destination)


@requirement("NET-UNDR-016")
def test_source_dest_check_permits_pod_traffic(
    plan: Plan, node_networks: CloudNetworks, addressing: Addressing
) -> Verdict:
    """Verify that the source/destination check is off unless all IP pools always encapsulate (NET-UNDR-016)."""
    found = Findings(
        gaps=[
            *gap_findings(node_networks.gaps, "instances"),
            *gap_findings(addressing.gaps),
            *_unseen_instances(plan, node_networks),
        ]
    )
    for region in plan.regions:
        instances = [instance for instance in node_networks.instances if instance.region == region.name]
        found.add(_check_source_dest_settings(plan, region, instances, _mesh_pools(plan, addressing, region)))
    return conclude(
        expected="the source/destination check is off on every node, or every pool of its cluster always encapsulates",
        examined=found.examined,
        what="instances",
        measured=format_counts(
            f"check {'off' if instance.ip_forwarding else 'on'}" for instance in node_networks.instances
        ),
        violations=found.violations,
        gaps=found.gaps,
    )


def _mesh_pools(plan: Plan, addressing: Addressing, region: RegionPlan) -> list[AddressPool]:
    """Return a region's IP pools that overlap any planned pod or service CIDR.

    Disabled pools are included, because they too determine how traffic is encapsulated.
    """
    cidrs = [cidr for other in plan.regions for cidr in (*other.pod_cidrs, other.service_cidr)]
    return [pool for pool in addressing.pools if pool.region == region.name and overlaps(cidrs, pool.cidr)]


def _check_source_dest_settings(
    plan: Plan, region: RegionPlan, instances: Sequence[Instance], pools: Sequence[AddressPool]
) -> Findings:
    found = Findings(examined=len(instances))
    checked = []
    for instance in instances:
        if instance.ip_forwarding is None:
            expected = "the state of its source/destination check"
            found.gaps.append(Finding(_instance_name(instance), expected, "not in the cloud facts"))
        elif not instance.ip_forwarding:
            checked.append(instance)
    if not checked:
        return found
    if not pools:
        found.gaps.append(Finding(ClusterRef(region.name), "its pools to be observed", "nothing was observed"))
    found.violations += _dropped_pod_traffic(plan, region, checked, pools)
    return found


def _dropped_pod_traffic(
    plan: Plan, region: RegionPlan, checked: Sequence[Instance], pools: Sequence[AddressPool]
) -> Iterator[Finding]:
    unencapsulated = [pool for pool in pools if not _always_encapsulates(plan, pool)]
    # Addresses that the VPC assigned to the instance's interfaces pass the check.
    if unencapsulated and not (plan.vpc_routes_pods and region.allocates_per_pod):
        names = format_list(instance.node or str(instance.address) for instance in checked)
        yield Finding(
            ObjectRef(region.name, f"source/destination check of {names}"),
            "off, or every pool always encapsulated",
            f"on, and {format_list(_describe_mode(pool) for pool in unencapsulated)}",
            cause="the cloud drops every packet with a pod address in its outer header",
        )


def _always_encapsulates(plan: Plan, pool: AddressPool) -> bool:
    return pool.encapsulation != UNENCAPSULATED and effective_mode(plan, pool) == ALWAYS


def _describe_mode(pool: AddressPool) -> str:
    if pool.encapsulation == UNENCAPSULATED:
        return f"pool {pool.name} ({pool.cidr}) does not encapsulate"
    return f"pool {pool.name} ({pool.cidr}) encapsulates {pool.encapsulation_mode}"


def _unseen_instances(plan: Plan, networks: CloudNetworks) -> list[Finding]:
    return missing_region_gaps(plan, {instance.region for instance in networks.instances}, "its instances")


def _instance_name(instance: Instance) -> str:
    return ObjectRef(instance.region, f"instance {instance.node or instance.address}")


def _cannot_remove_peering(fleet: Fleet) -> Verdict | None:
    if any(point.kind is VantageKind.ROUTER for point in fleet.vantage_points):
        return None
    return not_tested("", "needs a lab: this provider cannot remove a peering", opt_in=True)


@requirement("NET-UNDR-008", disrupts=disruption.REMOVE_PEERING, skip_if=[_cannot_remove_peering])
def test_peering_loss_disconnects_only_its_pair(
    plan: Plan, fleet: Fleet, peerings: PeeringOutage, evidence: Evidence
) -> Verdict:
    a, b = (region.name for region in plan.regions[:2])
    loss = peerings.measure_loss(a, b)

    evidence.json("pings.json", loss)
    return check_peering_lost(plan, loss)


def check_peering_lost(plan: Plan, loss: PeeringLoss) -> Verdict:
    """Verify that removing a peering disconnects only its own pair of regions (NET-UNDR-008)."""
    disconnected = {(loss.a, loss.b), (loss.b, loss.a)}
    pings = {(ping.phase, ping.source, ping.target): ping for ping in loss.pings}
    violations: list[Finding] = []
    gaps = gap_findings(loss.gaps)
    for phase in PeeringPhase:
        for a, b in plan.ordered_pairs():
            pair, subject = (a.name, b.name), PathRef(RegionRef(a.name), RegionRef(b.name) + f", {phase.value}")
            ping = pings.get((phase, *pair))
            if ping is None or ping.outcome is ProbeOutcome.INCONCLUSIVE:
                gaps.append(Finding(subject, "a conclusive ping", ping.detail if ping else "not probed"))
                continue
            replied = ping.outcome is ProbeOutcome.OPEN
            should_reply = phase is not PeeringPhase.WITHOUT or pair not in disconnected
            if replied == should_reply:
                continue
            if phase is PeeringPhase.BEFORE:
                gaps.append(Finding(subject, "a reply to the control ping", "no reply"))
            else:
                violations.append(_unexpected_ping_result(subject, phase, replied=replied))
    return conclude(
        expected=f"removing the peering of {loss.a} and {loss.b} disconnects only that pair on the underlay",
        examined=len(loss.pings),
        what="cross-region pings",
        measured=format_counts(f"{ping.outcome.value} {ping.phase.value}" for ping in loss.pings),
        violations=violations,
        gaps=gaps,
    )


def _unexpected_ping_result(subject: str, phase: PeeringPhase, *, replied: bool) -> Finding:
    if replied:
        cause = "traffic bypasses the peering through a gateway or a third region"
        return Finding(subject, "no reply", "a reply", cause=cause)
    cause = "traffic transits the peering of another pair"
    if phase is PeeringPhase.AFTER:
        cause = "connectivity did not recover after the peering was restored"
    return Finding(subject, "a reply", "no reply", cause=cause)
