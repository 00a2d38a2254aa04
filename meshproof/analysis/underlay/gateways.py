"""Follow a VPC route through its internet gateway, NAT gateway, peering or transit gateways."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from ipaddress import IPv4Network

from meshproof.analysis.underlay.security_groups.flow_sets import ANYWHERE
from meshproof.analysis.underlay.subnets import longest_prefix_matches, route_table_of
from meshproof.model.facts import CloudNetworks, CloudRoute, RouteTable, RouteTarget, TransitAttachment

FORWARDING_STATES = ("available", "modifying")
OPAQUE_TARGETS = (RouteTarget.INSTANCE, RouteTarget.GATEWAY)
"""Appliances, VPN gateways and the like, whose own routes are not in the cloud facts."""


@dataclass(frozen=True)
class PathProblem:
    """Why a path does not reach its destination or, if `unknown`, why it cannot be followed."""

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
    """Follow a default route to the internet, through at most one NAT gateway."""
    if route is None or route.target is not RouteTarget.NAT:
        yield from _trace_internet_gateway(networks, region, route)
        return
    nat = next((each for each in networks.nat_gateways if (each.region, each.name) == (region, route.via)), None)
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
    """Follow the route that `region` uses for `cidr` to the VPC of `other`."""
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
    """Verify that the VPC is attached to the transit gateway that a route targets."""
    if route.target is not RouteTarget.TRANSIT:
        yield _unsupported(route)
    elif (attachment := _vpc_attachment(networks, region, route.via)) is None:
        # AWS turns the route into a blackhole when the attachment is deleted, so this one was not read.
        yield PathProblem(f"{describe_route(route)}, whose attachment is not in the cloud facts", unknown=True)
    elif attachment.state not in FORWARDING_STATES:
        yield _inactive(attachment)


def _vpc_attachment(networks: CloudNetworks, region: str, gateway: str) -> TransitAttachment | None:
    key = region, gateway, True
    matches = (each for each in networks.transit_attachments if (each.region, each.gateway, each.local_vpc) == key)
    return max(matches, key=lambda each: each.state in FORWARDING_STATES, default=None)


def _inactive(attachment: TransitAttachment) -> PathProblem:
    return PathProblem(f"attachment {attachment.name} of {attachment.gateway} is {attachment.state}")


def _trace_transit(
    networks: CloudNetworks, path: tuple[TransitAttachment, ...], cidr: IPv4Network, destination: str
) -> Iterator[PathProblem]:
    """A transit gateway uses the route table of the attachment that a packet arrives on: the last of `path`."""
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
            ends = [each for each in networks.transit_attachments if each.name == route.via]
            if inactive := next((end for end in ends if end.state not in FORWARDING_STATES), None):
                yield _inactive(inactive)
            elif peer := next((end for end in ends if end.gateway != ingress.gateway), None):
                yield from _trace_transit(networks, (*path, peer), part, destination)
            elif not ends or not ends[0].local_vpc:
                yield PathProblem(f"{gateway} sends {part} to {route.via}, outside the planned VPCs", unknown=True)
            elif ingress.region != destination:
                yield PathProblem(f"{gateway} sends {part} to the VPC of {ingress.region}")
