"""Select the parts of a VPC that belong to its Kubernetes cluster, and follow its routes through gateways."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from ipaddress import IPv4Network

from meshproof.analysis.underlay.security_groups.evaluation import expected_instances
from meshproof.analysis.underlay.security_groups.flow_sets import ANYWHERE
from meshproof.model.cidr import overlaps
from meshproof.model.facts import (
    CloudNetworks,
    CloudRoute,
    Instance,
    Inventory,
    RouteTable,
    RouteTarget,
    SecurityGroup,
    TransitAttachment,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, missing_region_gaps
from meshproof.model.plan import Plan, RegionPlan
from meshproof.model.subjects import ObjectRef
from meshproof.model.verdict import Finding

AZURE_DEFAULT_BLACKHOLES = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")))

FORWARDING_STATES = ("available", "modifying")
OPAQUE_TARGETS = (RouteTarget.INSTANCE, RouteTarget.GATEWAY)
"""Appliances, VPN gateways and the like, whose own routes are not in the cloud facts."""


def scope_to_nodes(plan: Plan, inventory: Inventory, networks: CloudNetworks) -> CloudNetworks:
    """Return the cloud facts with only the instances that are Kubernetes nodes.

    A rule whose source is a security group of all nodes also gets the cluster's CIDRs as sources.
    A region keeps all its instances if fewer than `expected_instances` can be matched to nodes.
    """
    instances: list[Instance] = []
    groups: list[SecurityGroup] = []
    for region in plan.regions:
        addresses = {node.internal_ip for node in inventory.counted_nodes if node.region == region.name}
        local = [instance for instance in networks.instances if instance.region == region.name]
        matched = [instance for instance in local if instance.address in addresses]
        nodes = matched if len(matched) >= expected_instances(region, inventory) else local
        instances += nodes
        groups += (_expand(group, region, nodes) for group in networks.security_groups if group.region == region.name)
    return replace(networks, instances=tuple(instances), security_groups=tuple(groups))


def _expand(group: SecurityGroup, region: RegionPlan, nodes: list[Instance]) -> SecurityGroup:
    """Return a security group with the cluster's CIDRs added to each rule whose source is a group of all nodes.

    Whole CIDRs are added, and not just the present addresses, because such a rule also covers future nodes and pods.
    """
    cluster = region.node_cidrs + (region.pod_cidrs if region.allocates_per_pod else ())
    rules = (
        replace(rule, sources=tuple(dict.fromkeys(cluster + rule.sources)))
        if nodes and all(rule.source_group in node.groups for node in nodes)
        else rule
        for rule in group.rules
    )
    return replace(group, rules=tuple(rules))


def node_subnets(region: RegionPlan, networks: CloudNetworks) -> list[IPv4Network]:
    """Return, for each node CIDR of a region, the VPC subnets in it that have instances.

    If no subnet has an instance, all are returned. If the CIDR contains no subnet, the CIDR itself is returned.
    """
    addresses = [instance.address for instance in networks.instances if instance.region == region.name]
    selected = []
    for cidr in region.node_cidrs:
        subnets = _subnets(region, networks, [cidr])
        selected += (
            [subnet for subnet in subnets if any(address in subnet for address in addresses)] or subnets or [cidr]
        )
    return selected


def cluster_subnets(region: RegionPlan, networks: CloudNetworks) -> list[IPv4Network]:
    """Return the node subnets and, if the VPC allocates pod addresses, the dedicated pod subnets."""
    dedicated = [
        cidr for cidr in region.pod_cidrs if region.allocates_per_pod and not overlaps(region.node_cidrs, cidr)
    ]
    return node_subnets(region, networks) + _subnets(region, networks, dedicated)


def _subnets(region: RegionPlan, networks: CloudNetworks, cidrs: list[IPv4Network]) -> list[IPv4Network]:
    vpcs = (vpc for vpc in networks.networks if vpc.region == region.name)
    return [subnet for vpc in vpcs for subnet in vpc.subnets if overlaps(cidrs, subnet)]


def route_table_of(networks: CloudNetworks, region: str, subnet: IPv4Network) -> RouteTable | None:
    """Return the route table that is associated with a subnet."""
    return next((table for table in networks.route_tables if table.region == region and subnet in table.subnets), None)


def longest_prefix_matches(
    routes: Iterable[CloudRoute], cidr: IPv4Network
) -> Iterator[tuple[IPv4Network, CloudRoute | None]]:
    """Partition a CIDR by longest prefix match into (part, route). The route is None if nothing matches."""
    unmatched = [cidr]
    for route in sorted(routes, key=lambda route: -route.destination.prefixlen):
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


def route_tables(
    plan: Plan, networks: CloudNetworks, *, pods: bool = False
) -> tuple[list[tuple[RegionPlan, RouteTable]], list[Finding]]:
    """Return (region, route table) pairs for the node subnets, and a violation for each subnet without a route table.

    With `pods`, the pod subnets are included.
    """
    tables, violations = {}, []
    observed = {table.region for table in networks.route_tables}
    for region in (region for region in plan.regions if region.name in observed):
        for subnet in (cluster_subnets if pods else node_subnets)(region, networks):
            if table := route_table_of(networks, region.name, subnet):
                tables[table] = region
            else:
                violations.append(_missing_route_table(networks, region, subnet))
    return [(region, table) for table, region in tables.items()], violations


def _missing_route_table(networks: CloudNetworks, region: RegionPlan, subnet: IPv4Network) -> Finding:
    tables = [table.name for table in networks.route_tables if table.region == region.name]
    return Finding(
        ObjectRef(region.name, f"subnet {subnet}"),
        "an associated route table",
        f"none of {format_list(tables)} is associated with it",
        cause="the subnet falls back to the VPC's main table, which has no peering routes",
    )


def cloud_gaps(plan: Plan, networks: CloudNetworks, *parts: str) -> list[Finding]:
    """Return inconclusive findings for the route tables, and the fields `parts` of `networks`, that were not read."""
    seen = {table.region for table in networks.route_tables}
    return gap_findings(networks.gaps, "route_tables", *parts) + missing_region_gaps(plan, seen, "its route tables")


@dataclass(frozen=True)
class PathProblem:
    """Why a path through VPC routes does not reach its destination or, if `unknown`, cannot be followed."""

    observed: str
    cause: str | None = None
    unknown: bool = False


def describe_route(route: CloudRoute) -> str:
    """Describe a route: "10.1.0.0/16 targets peering pcx-1"."""
    match route.target:
        case RouteTarget.LOCAL | RouteTarget.BLACKHOLE:
            return f"{route.destination} is a {route.target.value} route"
        case RouteTarget.INTERNET:
            return f"{route.destination} targets the internet{f' via {route.via}' if route.via else ''}"
        case _:
            kind = {RouteTarget.NAT: "NAT gateway", RouteTarget.TRANSIT: "transit gateway"}
            return f"{route.destination} targets {kind.get(route.target, route.target.value)} {route.via}"


def default_route(table: RouteTable | None) -> CloudRoute | None:
    """Return the table's route to 0.0.0.0/0."""
    return next((route for route in table.routes if route.destination == ANYWHERE), None) if table else None


def trace_egress(networks: CloudNetworks, region: str, route: CloudRoute | None) -> Iterator[PathProblem]:
    """Yield the problems on a default route's path to the internet, through at most one NAT gateway."""
    if route is None or route.target is not RouteTarget.NAT:
        yield from _trace_internet_gateway(networks, region, route)
        return
    nat = next((nat for nat in networks.nat_gateways if (nat.region, nat.name) == (region, route.via)), None)
    if nat is None:
        yield PathProblem(f"{describe_route(route)}, which is not in the cloud facts", unknown=True)
    elif nat.state not in FORWARDING_STATES:
        yield PathProblem(f"{describe_route(route)}, which is {nat.state}")
    elif nat.subnet is None or not nat.public:
        yield PathProblem(f"{describe_route(route)}; only zonal public NAT gateways are supported", unknown=True)
    else:
        onward = default_route(route_table_of(networks, region, nat.subnet))
        for problem in _trace_internet_gateway(networks, region, onward):
            yield replace(problem, observed=f"in subnet {nat.subnet} of NAT gateway {nat.name}: {problem.observed}")


def _trace_internet_gateway(networks: CloudNetworks, region: str, route: CloudRoute | None) -> Iterator[PathProblem]:
    if route is None:
        yield PathProblem("no default route")
    elif route.target in (*OPAQUE_TARGETS, RouteTarget.TRANSIT):
        yield _unsupported(route)
    elif route.target is not RouteTarget.INTERNET:
        yield PathProblem(describe_route(route))
    elif route.via:  # Azure has no internet gateway resource
        gateway = next((gateway for gateway in networks.gateways if gateway.name == route.via), None)
        if gateway is None:
            yield PathProblem(f"{ANYWHERE} to {route.via}, which does not exist")
        elif gateway.region != region:
            yield PathProblem(f"{ANYWHERE} to {route.via} of {gateway.region}")
        elif not gateway.network_attached:
            yield PathProblem(f"{ANYWHERE} to {route.via}, which is not attached to the VPC")


def _unsupported(route: CloudRoute) -> PathProblem:
    return PathProblem(f"{describe_route(route)}; following the path beyond it is not supported", unknown=True)


def trace_to_region(
    networks: CloudNetworks, region: str, other: str, cidr: IPv4Network, route: CloudRoute | None
) -> Iterator[PathProblem]:
    """Yield the problems on the path from `region` to `cidr` in the VPC of `other`, starting with `route`."""
    ends = {end.name: end for end in networks.peerings if end.region == region}
    if route is None:
        yield PathProblem("no route")
    elif route.target is RouteTarget.TRANSIT:
        if attachment := _vpc_attachment(networks, region, route.via):
            yield from _trace_transit(networks, (attachment,), cidr, other)
        else:
            yield from attachment_problems(networks, region, route)
    elif route.target in OPAQUE_TARGETS and all(end.peer_region != other for end in ends.values()):
        yield _unsupported(route)
    elif route.target is not RouteTarget.PEERING:
        cause = "the route to that region is missing, so the default applies" if route.destination == ANYWHERE else None
        yield PathProblem(describe_route(route), cause)
    elif (end := ends.get(route.via)) is None:
        yield PathProblem(f"{describe_route(route)}, which {region} does not have", "the peering was recreated")
    elif end.peer_region != other:
        yield PathProblem(
            f"{describe_route(route)}, which connects to {end.peer_region or end.peer_network or 'another VPC'}",
            "peerings are not transitive: packets for another region are dropped there",
        )


def attachment_problems(networks: CloudNetworks, region: str, route: CloudRoute) -> Iterator[PathProblem]:
    """Yield a problem unless the route targets a transit gateway to which the region's VPC is actively attached."""
    if route.target is not RouteTarget.TRANSIT:
        yield _unsupported(route)
    elif (attachment := _vpc_attachment(networks, region, route.via)) is None:
        # AWS turns the route into a blackhole when the attachment is deleted, so this one was not read.
        yield PathProblem(f"{describe_route(route)}, whose attachment is not in the cloud facts", unknown=True)
    elif attachment.state not in FORWARDING_STATES:
        yield _inactive(attachment)


def _vpc_attachment(networks: CloudNetworks, region: str, gateway: str) -> TransitAttachment | None:
    key = region, gateway, True
    matches = (
        attachment
        for attachment in networks.transit_attachments
        if (attachment.region, attachment.gateway, attachment.local_vpc) == key
    )
    return max(matches, key=lambda attachment: attachment.state in FORWARDING_STATES, default=None)


def _inactive(attachment: TransitAttachment) -> PathProblem:
    return PathProblem(f"attachment {attachment.name} of {attachment.gateway} is {attachment.state}")


def _trace_transit(
    networks: CloudNetworks, path: tuple[TransitAttachment, ...], cidr: IPv4Network, destination: str
) -> Iterator[PathProblem]:
    """Yield the problems on the way of `cidr` through transit gateways, from the last attachment of `path` on.

    A transit gateway uses the route table of the attachment that a packet arrives on.
    """
    ingress = path[-1]
    gateway = f"transit gateway {ingress.gateway} in {ingress.region}"
    if ingress.state not in FORWARDING_STATES:
        yield _inactive(ingress)
    elif ingress in path[:-1]:
        yield PathProblem(f"routing loop for {cidr} at {gateway}")
    elif ingress.routes is None:
        yield PathProblem(f"the routes of {gateway} could not be read completely", unknown=True)
    else:
        for part, route in longest_prefix_matches(ingress.routes, cidr):
            if route is None or route.target is RouteTarget.BLACKHOLE:
                yield PathProblem(
                    f"{gateway} has {'a blackhole' if route else 'no'} route to {part} for {ingress.name}"
                )
                continue
            ends = [attachment for attachment in networks.transit_attachments if attachment.name == route.via]
            if inactive := next((end for end in ends if end.state not in FORWARDING_STATES), None):
                yield _inactive(inactive)
            elif peer := next((end for end in ends if end.gateway != ingress.gateway), None):
                yield from _trace_transit(networks, (*path, peer), part, destination)
            elif not ends or not ends[0].local_vpc:
                yield PathProblem(f"{gateway} sends {part} to {route.via}, outside the planned VPCs", unknown=True)
            elif ingress.region != destination:
                yield PathProblem(f"{gateway} sends {part} to the VPC of {ingress.region}")
