"""What `aws ec2 describe-...` answers, as the facts that judges read.

Fields are those of the EC2 API, version 2016-11-15. Whatever speaks of IPv6 is left out.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from analysis.core.plan import RegionPlan
from analysis.facts import (
    CloudRoute,
    Gap,
    Instance,
    InternetGateway,
    Network,
    Networks,
    PeeringEnd,
    RouteTable,
    RouteTarget,
    SecurityGroup,
    SecurityRule,
)
from analysis.underlay.security_groups.flow_sets import ICMP, TCP, UDP
from provision.cloud.responses import Member, planned_range, whereabouts
from provision.errors import ProvisionError

COMMANDS = {
    "Vpcs": "describe-vpcs",
    "Subnets": "describe-subnets",
    "RouteTables": "describe-route-tables",
    "InternetGateways": "describe-internet-gateways",
    "VpcPeeringConnections": "describe-vpc-peering-connections",
    "SecurityGroups": "describe-security-groups",
    "Reservations": "describe-instances",
}
"""What is needed of each region: the list in the answer, and the command that gives it."""

PROTOCOLS = {"icmp": ICMP, "tcp": TCP, "udp": UDP}
EVERY_PROTOCOL, ICMP_V6 = "-1", ("icmpv6", "58")
RUNNING = ("pending", "running")
GATEWAYS = ("NatGatewayId", "TransitGatewayId", "GatewayId", "LocalGatewayId", "CarrierGatewayId", "CoreNetworkArn")
ENDPOINT = "vpce-"
"""How the names of gateways begin that lead to services of AWS only."""

LAST_PORT = 65535

Json = Mapping[str, Any]


@dataclass(frozen=True)
class _Region:
    """One region's answers, as far as they are about the network that the plan means."""

    plan: RegionPlan
    answers: Mapping[str, Sequence[Json]]

    @property
    def name(self) -> str:
        """The region's."""
        return self.plan.name

    @cached_property
    def vpcs(self) -> dict[str, IPv4Network]:
        """By name, the range that it has in common with the plan. AWS makes a VPC of its own in every region."""
        found = {}
        for vpc in self.answers["Vpcs"]:
            more = (each["CidrBlock"] for each in _associated(vpc.get("CidrBlockAssociationSet", ()), "CidrBlockState"))
            ranges = [IPv4Network(cidr) for cidr in dict.fromkeys([vpc["CidrBlock"], *more])]
            if common := planned_range(self.plan, ranges):
                found[vpc["VpcId"]] = common
        return found

    def of(self, kind: str) -> list[Json]:
        """The items of a list that belong to these VPCs."""
        return [item for item in self.answers[kind] if item.get("VpcId") in self.vpcs]

    @cached_property
    def subnets(self) -> dict[str, IPv4Network]:
        """Their IPv4 CIDRs, by id. An IPv6-only subnet has none, and is left out."""
        return {
            subnet["SubnetId"]: IPv4Network(subnet["CidrBlock"])
            for subnet in self.of("Subnets")
            if not subnet.get("Ipv6Native")
        }

    @cached_property
    def machines(self) -> list[Json]:
        """Those that run in the VPCs and have an IPv4 address."""
        return [
            machine
            for reservation in self.answers["Reservations"]
            for machine in reservation["Instances"]
            if machine.get("VpcId") in self.vpcs and machine["State"]["Name"] in RUNNING
            if machine.get("PrivateIpAddress")
        ]

    def members(self, group: str) -> Iterator[IPv4Network]:
        """Where the machines of a security group are."""
        everybody = (
            Member(
                IPv4Address(machine["PrivateIpAddress"]),
                machine["SubnetId"],
                [each["GroupId"] for each in machine["SecurityGroups"]],
            )
            for machine in self.machines
        )
        return whereabouts(group, everybody, self.subnets)


def networks_of(regions: Sequence[RegionPlan], answers: Mapping[str, Mapping[str, Sequence[Json]]]) -> Networks:
    """The facts of all regions.

    Args:
        regions: the plan's.
        answers: for each region by name, the lists of `COMMANDS`.

    Raises:
        ProvisionError: an answer is missing, is not what AWS writes, or is about other networks.
    """
    read = [_checked(region, answers.get(region.name, {})) for region in regions]
    homes = {vpc: (region.name, cidr) for region in read for vpc, cidr in region.vpcs.items()}
    try:
        return Networks(
            networks=tuple(network for region in read for network in _networks(region)),
            route_tables=tuple(table for region in read for table in _route_tables(region)),
            peerings=tuple(end for region in read for end in _peering_ends(region, homes)),
            gateways=tuple(gateway for region in read for gateway in _gateways(region)),
            security_groups=tuple(group for region in read for group in _security_groups(region)),
            instances=tuple(instance for region in read for instance in _instances(region)),
            gaps=tuple(gap for region in read for gap in _gaps(region)),
        )
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        raise ProvisionError(f"what AWS has answered cannot be understood: {error!r}") from error


def _checked(plan: RegionPlan, answers: Mapping[str, Sequence[Json]]) -> _Region:
    for kind, command in COMMANDS.items():
        if kind not in answers:
            raise ProvisionError(
                f"the list {kind} is missing", where=plan.name, remedy=f"add what `aws ec2 {command}` writes"
            )
    region = _Region(plan, answers)
    if not region.vpcs:
        raise ProvisionError(
            "no VPC there has to do with the plan",
            where=plan.name,
            expected=f"one that holds the node subnet {plan.node_cidr}",
            observed=", ".join(str(vpc["CidrBlock"]) for vpc in answers["Vpcs"]) or "none",
            cause="the answers are those of another region or account",
        )
    return region


def _associated(associations: Sequence[Json], state: str = "AssociationState") -> list[Json]:
    """Those in effect: AWS goes on listing associations that were removed or have failed."""
    return [each for each in associations if each.get(state, {}).get("State", "associated") == "associated"]


def _networks(region: _Region) -> Iterator[Network]:
    for vpc, cidr in region.vpcs.items():
        own = (region.subnets.get(subnet["SubnetId"]) for subnet in region.of("Subnets") if subnet["VpcId"] == vpc)
        yield Network(region.name, cidr, tuple(subnet for subnet in own if subnet and subnet.subnet_of(cidr)))


def _route_tables(region: _Region) -> Iterator[RouteTable]:
    """With the subnets that use them: the main table serves those that have none of their own."""
    tables = region.of("RouteTables")
    own = {link["SubnetId"] for table in tables for link in _associated(table["Associations"]) if "SubnetId" in link}
    for table in tables:
        links = _associated(table["Associations"])
        served = [link["SubnetId"] for link in links if "SubnetId" in link]
        if any(link["Main"] for link in links):
            served += [
                subnet["SubnetId"]
                for subnet in region.of("Subnets")
                if subnet["VpcId"] == table["VpcId"] and subnet["SubnetId"] not in own
            ]
        yield RouteTable(
            region.name,
            table["RouteTableId"],
            tuple(region.subnets[subnet] for subnet in served if subnet in region.subnets),
            tuple(_routes(table["Routes"], region.machines)),
        )


def _routes(routes: Sequence[Json], machines: Sequence[Json]) -> Iterator[CloudRoute]:
    """IPv4 routes. An instance is named by its private address, as Azure does and as a Node object does."""
    addresses = {machine["InstanceId"]: machine["PrivateIpAddress"] for machine in machines}
    for route in routes:
        if destination := route.get("DestinationCidrBlock"):
            target, via = _target(route)
            yield CloudRoute(IPv4Network(destination), target, addresses.get(via, via))


def _target(route: Json) -> tuple[RouteTarget, str]:
    gateway = route.get("GatewayId", "")
    if route.get("State") == "blackhole":
        return RouteTarget.NOWHERE, ""
    if gateway == "local":
        return RouteTarget.LOCAL, ""
    if gateway.startswith("igw-"):
        return RouteTarget.INTERNET, gateway
    if peering := route.get("VpcPeeringConnectionId"):
        return RouteTarget.PEERING, peering
    if machine := route.get("InstanceId") or route.get("NetworkInterfaceId"):
        return RouteTarget.INSTANCE, machine
    return RouteTarget.GATEWAY, next((route[kind] for kind in GATEWAYS if route.get(kind)), "of an unknown kind")


def _peering_ends(region: _Region, homes: Mapping[str, tuple[str, IPv4Network]]) -> Iterator[PeeringEnd]:
    """AWS does not tell the other network's range before the peering is accepted."""
    for peering in region.answers["VpcPeeringConnections"]:
        sides = peering["RequesterVpcInfo"], peering["AccepterVpcInfo"]
        state = peering["Status"]["Code"]
        for own, other in (sides, sides[::-1]):
            if own["VpcId"] in region.vpcs:
                cidr = other.get("CidrBlock")
                peer, network = homes.get(other["VpcId"], ("", IPv4Network(cidr) if cidr else None))
                yield PeeringEnd(
                    region=region.name,
                    name=peering["VpcPeeringConnectionId"],
                    peer_region=peer,
                    peer_network=network,
                    active=state == "active",
                    state=state,
                )


def _gateways(region: _Region) -> Iterator[InternetGateway]:
    for gateway in region.answers["InternetGateways"]:
        attached = any(
            link["VpcId"] in region.vpcs and link["State"] in ("available", "attached")
            for link in gateway["Attachments"]
        )
        yield InternetGateway(region.name, gateway["InternetGatewayId"], attached)


def _security_groups(region: _Region) -> Iterator[SecurityGroup]:
    for group in region.of("SecurityGroups"):
        yield SecurityGroup(
            region.name,
            _group_name(group),
            tuple(rule for permission in group["IpPermissions"] for rule in _rules(region, permission)),
        )


def _group_name(group: Json) -> str:
    """What people call it, and what tells it from that of another VPC."""
    return f"{group['GroupName']} ({group['GroupId']})"


def _rules(region: _Region, permission: Json) -> Iterator[SecurityRule]:
    """A rule for each source that a permission names."""
    protocol = permission["IpProtocol"]
    if protocol in ICMP_V6:
        return
    number = None if protocol == EVERY_PROTOCOL else PROTOCOLS.get(protocol) or int(protocol)
    first, last = permission.get("FromPort", -1), permission.get("ToPort", -1)
    some_ports = number in (TCP, UDP) and (first, last) not in ((-1, -1), (0, LAST_PORT))
    for source in (*permission["IpRanges"], *permission.get("UserIdGroupPairs", ())):
        cidr = source.get("CidrIp")
        if ranges := (IPv4Network(cidr),) if cidr else tuple(region.members(source["GroupId"])):
            yield SecurityRule(
                name=source.get("Description")
                or f"{'all' if number is None else protocol} from {cidr or source['GroupId']}",
                allow=True,
                protocol=number,
                sources=ranges,
                ports=(max(first, 1), max(last, 1)) if some_ports else None,
                icmp=(first, None if last == -1 else last) if number == ICMP and first != -1 else None,
            )


def _instances(region: _Region) -> Iterator[Instance]:
    """The machines in the node subnet."""
    for machine in region.machines:
        address, public = IPv4Address(machine["PrivateIpAddress"]), machine.get("PublicIpAddress")
        if address not in region.plan.node_cidr:
            continue
        checked = machine.get("SourceDestCheck")
        yield Instance(
            region=region.name,
            node=next((tag["Value"] for tag in machine.get("Tags", ()) if tag["Key"] == "Name"), machine["InstanceId"]),
            address=address,
            public_address=IPv4Address(public) if public else None,
            ip_forwarding=None if checked is None else not checked,
            groups=tuple(_group_name(group) for group in machine["SecurityGroups"]),
        )


def _gaps(region: _Region) -> Iterator[Gap]:
    """Prefix lists that routes and rules name: their addresses are nowhere among the answers."""
    named = [
        ("route_tables", f"route table {table['RouteTableId']}", route["DestinationPrefixListId"])
        for table in region.of("RouteTables")
        for route in table["Routes"]
        if route.get("DestinationPrefixListId") and not route.get("GatewayId", "").startswith(ENDPOINT)
    ]
    named += [
        ("security_groups", f"security group {_group_name(group)}", prefixes["PrefixListId"])
        for group in region.of("SecurityGroups")
        for permission in group["IpPermissions"]
        for prefixes in permission.get("PrefixListIds", ())
    ]
    for part, where, prefixes in named:
        yield Gap(region.name, where, f"it names prefix list {prefixes}, whose addresses nobody has told", (part,))
