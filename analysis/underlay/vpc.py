"""Verify VPCs, peerings, route tables and source/destination checks from cloud facts (NET-UNDR)."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Network, collapse_addresses

from analysis.core.formatting import format_list, missing_region_gaps
from analysis.core.plan import Plan, RegionPlan
from analysis.core.verdict import Finding, Verdict, conclude, not_applicable
from analysis.facts import (
    Addressing,
    AddressPool,
    CloudNetworks,
    CloudRoute,
    Instance,
    Inventory,
    PeeringEnd,
    RouteTable,
    RouteTarget,
)
from analysis.facts.findings import gap_findings
from analysis.routing.expected import natively_routed_cidrs
from analysis.underlay.security_groups.flow_sets import ANYWHERE

AZURE_DEFAULT_BLACKHOLES = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")))
ALWAYS = "always"
UNENCAPSULATED = "none"


def judge_vpc_count(plan: Plan, networks: CloudNetworks) -> Verdict:
    """Verify that each region has exactly one VPC and occurs once in the plan (NET-UNDR-001)."""
    violations = []
    for region in plan.regions:
        cidrs = [vpc.cidr for vpc in networks.networks if vpc.region == region.name]
        if len(cidrs) > 1:
            violations.append(
                Finding(
                    f"region {region.name}",
                    "exactly one VPC",
                    format_list(cidrs, limit=8),
                    "a leftover or unrelated VPC has the same tags",
                )
            )
        elif not cidrs and networks.networks and not any(gap.region == region.name for gap in networks.gaps):
            violations.append(Finding(f"region {region.name}", "exactly one VPC", "no VPC"))
    names = [region.name for region in plan.regions]
    violations += [
        Finding(f"region {name}", "to be in the plan once", f"{names.count(name)} times")
        for name in sorted(set(names))
        if names.count(name) > 1
    ]
    planned = set(names)
    return conclude(
        expected=f"each of the {len(names)} regions has exactly one VPC, and the regions are distinct",
        examined=len(networks.networks),
        what="VPCs",
        violations=violations,
        gaps=gap_findings(networks.gaps, "networks")
        + missing_region_gaps(plan, _observed_regions(networks), "its VPC"),
        warnings=[
            f"VPC {vpc.cidr} is in the unplanned region {vpc.region}"
            for vpc in networks.networks
            if vpc.region not in planned
        ],
    )


def _observed_regions(networks: CloudNetworks) -> set[str]:
    return {vpc.region for vpc in networks.networks}


def judge_internet_routes(plan: Plan, networks: CloudNetworks) -> Verdict:
    """Verify default routes to the internet gateway, and public addresses of instances (NET-UNDR-002)."""
    violations: list[Finding] = []
    examined = 0
    for region, table in _node_route_tables(plan, networks):
        examined += 1
        subject = (
            f"{region.name}: route table {table.name}" if table else f"{region.name}: node subnet {region.node_cidr}"
        )
        if table is None:
            violations.append(_missing_route_table(networks, region))
            continue
        default = next((route for route in table.routes if route.destination == ANYWHERE), None)
        if problem := _default_route_error(networks, region, default):
            violations.append(Finding(subject, f"{ANYWHERE} to the internet gateway of {region.name}", problem))
    for instance in networks.instances:
        examined += 1
        if instance.public_address is None:
            violations.append(
                Finding(
                    _instance_name(instance),
                    "a public address, which the internet gateway requires",
                    f"only the private address {instance.address}",
                    "the subnet does not assign public addresses, or the address was disassociated",
                )
            )
    return conclude(
        expected="every node subnet has a default route to its own region's gateway, and every node a public address",
        examined=examined,
        what="route tables and instances",
        violations=violations,
        gaps=_gaps(plan, networks, "gateways", "instances") + _unseen_instances(plan, networks),
    )


def _default_route_error(networks: CloudNetworks, region: RegionPlan, route: CloudRoute | None) -> str | None:
    if route is None:
        return "no default route"
    if route.target is not RouteTarget.INTERNET:
        return f"{ANYWHERE} {_describe_target(route)}"
    if not route.via:  # Azure has no internet gateway resource
        return None
    gateway = next((gateway for gateway in networks.gateways if gateway.name == route.via), None)
    if gateway is None:
        return f"{ANYWHERE} to {route.via}, which does not exist"
    if gateway.region != region.name:
        return f"{ANYWHERE} to {route.via} of {gateway.region}"
    return None if gateway.network_attached else f"{ANYWHERE} to {route.via}, which is not attached to the VPC"


def judge_peerings(plan: Plan, networks: CloudNetworks) -> Verdict:
    """Verify that every pair of VPCs has a peering that is active at both ends (NET-UNDR-003)."""
    violations: list[Finding] = []
    pairs = [(region, other) for region, other in plan.ordered_pairs() if region.name in _observed_regions(networks)]
    for region, other in pairs:
        ends = [end for end in networks.peerings if (end.region, end.peer_region) == (region.name, other.name)]
        active = [end for end in ends if end.active]
        subject = f"peering of {region.name} with {other.name} ({region.name} end)"
        if not active:
            violations.append(
                Finding(
                    subject,
                    "active",
                    format_list(f"{end.name} is {end.state}" for end in ends) or "no peering",
                    _inactive_cause(ends),
                )
            )
        for end in active:
            if end.peer_network is not None and not other.node_cidr.subnet_of(end.peer_network):
                violations.append(
                    Finding(
                        subject,
                        f"to reach the nodes of {other.name}, {other.node_cidr}",
                        f"{end.name} connects to {end.peer_network}",
                    )
                )
    known = {region.name for region in plan.regions}
    return conclude(
        expected=f"the {len(plan.regions)} VPCs are peered in a full mesh, and all peering ends are active",
        examined=len(pairs),
        what="peering ends",
        violations=violations,
        gaps=gap_findings(networks.gaps, "peerings")
        + missing_region_gaps(plan, _observed_regions(networks), "its peerings"),
        warnings=[
            f"{end.region} is peered with an unplanned VPC: {end.name} ({end.state})"
            for end in networks.peerings
            if end.peer_region not in known
        ],
    )


def _inactive_cause(ends: list[PeeringEnd]) -> str | None:
    state = ends[0].state.lower() if ends else ""
    if "pending" in state or "initiated" in state:
        return "the remote VPC has not accepted it, or has no matching peering"
    if state == "disconnected":
        return "the remote end was deleted; delete this end too, then recreate both"
    return None


def judge_routes_to_regions(plan: Plan, networks: CloudNetworks) -> Verdict:
    """Verify that remote CIDRs are routed through the peering with their region (NET-UNDR-004)."""
    violations: list[Finding] = []
    examined = 0
    for region, table in _node_route_tables(plan, networks):
        if table is None:
            violations.append(_missing_route_table(networks, region))
            continue
        for other in plan.others(region.name):
            examined += 1
            cidrs = collapse_addresses([other.node_cidr, *natively_routed_cidrs(plan, other)])
            for part, route in (match for cidr in cidrs for match in _longest_prefix_matches(table, cidr)):
                if problem := _peering_route_error(networks, region, other, route):
                    violations.append(
                        Finding(
                            f"{region.name}: route table {table.name}, {part} of {other.name}",
                            f"a route via the peering with {other.name}",
                            *problem,
                        )
                    )
        violations += _blackhole_routes(plan, region, table)
    return conclude(
        expected="every remote node subnet is routed through the peering with its region",
        examined=examined,
        what="inter-region routes",
        violations=violations,
        gaps=_gaps(plan, networks, "peerings"),
    )


def judge_pod_cidr_routes(plan: Plan, inventory: Inventory, addressing: Addressing, networks: CloudNetworks) -> Verdict:
    """Verify that, with native routing, the VPC routes each node's pod CIDR to that node (NET-ROUTE-009)."""
    expected = "the VPC routes the pod CIDR of every node to that node"
    if all(region.allocates_per_pod for region in plan.regions):
        return not_applicable(expected, "block_size is 32: the VPC delivers the addresses that it allocates")
    addresses = {(node.region, node.name): node.internal_ip for node in inventory.nodes}
    tables = [(region, table) for region, table in _node_route_tables(plan, networks) if not region.allocates_per_pod]
    violations = [_missing_route_table(networks, region) for region, table in tables if table is None]
    gaps = [
        *_gaps(plan, networks, "instances"),
        *gap_findings([*inventory.gaps, *addressing.gaps]),
        *missing_region_gaps(plan, (block.region for block in addressing.blocks), "pod CIDRs"),
    ]
    blocks = [
        (table, pod_block)
        for _, table in tables
        if table
        for pod_block in addressing.blocks
        if pod_block.region == table.region
    ]
    for table, block in blocks:
        address = addresses.get((block.region, block.node or ""))
        if address is None:
            gaps.append(Finding(f"node {block.region}/{block.node}", "an InternalIP", "none was observed"))
            continue
        violations += (
            Finding(
                f"{block.region}: route table {table.name}, {part}",
                f"a route to {block.node} ({address})",
                f"{route.destination} {_describe_target(route)}" if route else "no route",
            )
            for part, route in _longest_prefix_matches(table, block.cidr)
            if route is None or route.via not in (block.node, str(address))
        )
    return conclude(expected=expected, examined=len(blocks), what="pod CIDRs", violations=violations, gaps=gaps)


def _longest_prefix_matches(table: RouteTable, subnet: IPv4Network) -> Iterator[tuple[IPv4Network, CloudRoute | None]]:
    """Partition a CIDR by longest prefix match into (part, route). The route is None if nothing matches."""
    unmatched = [subnet]
    for route in sorted(table.routes, key=lambda route: -route.destination.prefixlen):
        rest: list[IPv4Network] = []
        for part in unmatched:
            if part.subnet_of(route.destination):
                yield part, route
            elif route.destination.subnet_of(part):
                yield route.destination, route
                rest += part.address_exclude(route.destination)
            else:
                rest.append(part)
        unmatched = rest
    yield from ((part, None) for part in unmatched)


def _peering_route_error(
    networks: CloudNetworks, region: RegionPlan, other: RegionPlan, route: CloudRoute | None
) -> tuple[str, str | None] | None:
    """Return (observed, cause) unless the route targets the peering with `other`."""
    if route is None:
        return "no route", None
    if route.target is not RouteTarget.PEERING:
        cause = "the peering route is missing, so the default applies" if route.destination == ANYWHERE else None
        return f"{route.destination} {_describe_target(route)}", cause
    ends = [end for end in networks.peerings if (end.region, end.name) == (region.name, route.via)]
    if not ends:
        return (
            f"{route.destination} {_describe_target(route)}, which {region.name} does not have",
            "the peering was recreated",
        )
    peer = ends[0].peer_region
    if peer != other.name:
        return (
            f"{route.destination} {_describe_target(route)}, which "
            f"connects to {peer or ends[0].peer_network or 'another VPC'}",
            "peerings are not transitive: packets for another region are dropped there",
        )
    return None


def _blackhole_routes(plan: Plan, region: RegionPlan, table: RouteTable) -> Iterator[Finding]:
    """Yield blackhole routes, except those for remote node subnets, which the caller reports.

    Azure has default blackhole routes for private CIDRs. These count only if they are the best match for a planned
    CIDR.
    """
    remote_cidrs = [other.node_cidr for other in plan.others(region.name)]
    vpc_cidrs = [planned.network or planned.node_cidr for planned in plan.regions]
    for route in table.routes:
        if route.target is not RouteTarget.BLACKHOLE:
            continue
        blackholed = [cidr for cidr in vpc_cidrs for _, best in _longest_prefix_matches(table, cidr) if best == route]
        remote = any(best == route for cidr in remote_cidrs for _, best in _longest_prefix_matches(table, cidr))
        if not remote and (blackholed or route.destination not in AZURE_DEFAULT_BLACKHOLES):
            yield Finding(
                f"{region.name}: route table {table.name}",
                "no blackhole route",
                f"{route.destination} {_describe_target(route)}",
                "the route's target was deleted",
            )


def _describe_target(route: CloudRoute) -> str:
    """Describe the route's target as a phrase that follows its destination."""
    match route.target:
        case RouteTarget.LOCAL:
            return "is a local route"
        case RouteTarget.BLACKHOLE:
            return "is a blackhole route"
        case RouteTarget.PEERING:
            return f"targets peering {route.via}"
        case RouteTarget.INTERNET:
            return f"targets the internet{f' via {route.via}' if route.via else ''}"
        case RouteTarget.INSTANCE:
            return f"targets instance {route.via}"
        case RouteTarget.GATEWAY:
            return f"targets gateway {route.via}"


def judge_peering_options(plan: Plan, networks: CloudNetworks) -> Verdict:
    """Verify that every VNet peering allows direct and forwarded traffic (NET-UNDR-005)."""
    known = {region.name for region in plan.regions}
    ends = [end for end in networks.peerings if end.region in known and end.peer_region in known]
    violations: list[Finding] = []
    gaps = gap_findings(networks.gaps, "peerings") + missing_region_gaps(
        plan, _observed_regions(networks), "its peerings"
    )
    for end in ends:
        subject = f"peering {end.name} of {end.region} with {end.peer_region}"
        for allowed, traffic, option in (
            (end.allows_traffic, "traffic", "allowVirtualNetworkAccess"),
            (end.allows_forwarded, "forwarded traffic", "allowForwardedTraffic"),
        ):
            if allowed is None:
                gaps.append(Finding(subject, f"the value of {option}", "not in the cloud facts"))
            elif not allowed:
                violations.append(Finding(subject, f"{traffic} allowed", f"{option} is off"))
    return conclude(
        expected="every peering allows direct and forwarded traffic",
        examined=len(ends),
        what="peering ends",
        violations=violations,
        gaps=gaps,
    )


def judge_source_dest_check(plan: Plan, networks: CloudNetworks, addressing: Addressing) -> Verdict:
    """Verify that the source/destination check is off unless all IP pools always encapsulate (NET-UNDR-016)."""
    violations: list[Finding] = []
    gaps = [
        *gap_findings(networks.gaps, "instances"),
        *gap_findings(addressing.gaps),
        *_unseen_instances(plan, networks),
    ]
    cidrs = [cidr for region in plan.regions for cidr in (region.pod_cidr, region.service_cidr)]
    examined = 0
    for region in plan.regions:
        instances = [instance for instance in networks.instances if instance.region == region.name]
        checked = [instance for instance in instances if instance.ip_forwarding is False]
        gaps += [
            Finding(_instance_name(instance), "the state of its source/destination check", "not in the cloud facts")
            for instance in instances
            if instance.ip_forwarding is None
        ]
        examined += len(instances)
        # Disabled pools count too: they determine the encapsulation of packets sent to their CIDR.
        pools = [
            pool
            for pool in addressing.pools
            if pool.region == region.name and any(pool.cidr.overlaps(cidr) for cidr in cidrs)
        ]
        if checked and not pools:
            gaps.append(Finding(f"cluster {region.name}", "its pools to be observed", "nothing was observed"))
        unencapsulated = [pool for pool in pools if not _always_encapsulates(pool)]
        # Addresses that the VPC assigned to the instance's interfaces pass the check.
        if checked and unencapsulated and not (plan.vpc_routes_pods and region.allocates_per_pod):
            names = format_list(instance.node or str(instance.address) for instance in checked)
            violations.append(
                Finding(
                    f"{region.name}: source/destination check of {names}",
                    "off, or every pool always encapsulated",
                    f"on, and {format_list(_describe_mode(pool) for pool in unencapsulated)}",
                    "the cloud drops every packet with a pod address in its outer header",
                )
            )
    return conclude(
        expected="the source/destination check is off on every node, or every pool of its cluster always encapsulates",
        examined=examined,
        what="instances",
        violations=violations,
        gaps=gaps,
    )


def _always_encapsulates(pool: AddressPool) -> bool:
    return pool.encapsulation != UNENCAPSULATED and pool.encapsulation_mode == ALWAYS


def _describe_mode(pool: AddressPool) -> str:
    if pool.encapsulation == UNENCAPSULATED:
        return f"pool {pool.name} ({pool.cidr}) does not encapsulate"
    return f"pool {pool.name} ({pool.cidr}) encapsulates {pool.encapsulation_mode}"


def _node_route_tables(plan: Plan, networks: CloudNetworks) -> Iterator[tuple[RegionPlan, RouteTable | None]]:
    """Yield each region with its node subnet's route table, or None. Skip regions with no observed table."""
    for region in plan.regions:
        tables = [table for table in networks.route_tables if table.region == region.name]
        associated = [table for table in tables if region.node_cidr in table.subnets]
        if tables:
            yield region, associated[0] if associated else None


def _missing_route_table(networks: CloudNetworks, region: RegionPlan) -> Finding:
    tables = [table.name for table in networks.route_tables if table.region == region.name]
    return Finding(
        f"{region.name}: node subnet {region.node_cidr}",
        "an associated route table",
        f"none of {format_list(tables)} is associated with it",
        "the subnet falls back to the VPC's main table, which has no peering routes",
    )


def _gaps(plan: Plan, networks: CloudNetworks, *parts: str) -> list[Finding]:
    """Return the gaps in route tables and in the named fields of the cloud facts."""
    seen = {table.region for table in networks.route_tables}
    return gap_findings(networks.gaps, "route_tables", *parts) + missing_region_gaps(plan, seen, "its route tables")


def _unseen_instances(plan: Plan, networks: CloudNetworks) -> list[Finding]:
    return missing_region_gaps(plan, {instance.region for instance in networks.instances}, "its instances")


def _instance_name(instance: Instance) -> str:
    return f"{instance.region}: instance {instance.node or instance.address}"
