"""Convert EC2 Describe responses (API version 2016-11-15) to VPC facts. IPv6 is ignored."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from meshproof.analysis.underlay.security_groups.flow_sets import ICMP, TCP, UDP
from meshproof.model.cidr import covers
from meshproof.model.facts import (
    CloudNetworks,
    CloudRoute,
    CloudVpc,
    Gap,
    Instance,
    InternetGateway,
    NatGateway,
    PeeringEnd,
    RouteTable,
    RouteTarget,
    SecurityGroup,
    SecurityRule,
    TransitAttachment,
)
from meshproof.model.plan import RegionPlan
from meshproof.provision.cloud.responses import GroupMember, group_cidrs, match_planned_cidr, parsing
from meshproof.provision.errors import ProvisionError

COMMANDS = {
    "Vpcs": "describe-vpcs",
    "Subnets": "describe-subnets",
    "RouteTables": "describe-route-tables",
    "InternetGateways": "describe-internet-gateways",
    "VpcPeeringConnections": "describe-vpc-peering-connections",
    "SecurityGroups": "describe-security-groups",
    "Reservations": "describe-instances",
}
"""Response key -> the `aws ec2` command that returns it."""

GATEWAY_COMMANDS = {
    "NatGatewayId": ("NatGateways", "describe-nat-gateways"),
    "TransitGatewayId": ("TransitGatewayAttachments", "describe-transit-gateway-attachments"),
}
"""Route key -> the response key and command that are needed only if a route has that key."""

TRANSIT_ROUTES = "TransitGatewayRoutes"
"""The key of the `search-transit-gateway-routes` responses, each with its `TransitGatewayRouteTableId` added."""

PROTOCOLS = {"icmp": ICMP, "tcp": TCP, "udp": UDP}
EVERY_PROTOCOL, ICMP_V6 = "-1", ("icmpv6", "58")
RUNNING = ("pending", "running")
GATEWAYS = ("GatewayId", "LocalGatewayId", "CarrierGatewayId", "CoreNetworkArn")
ENDPOINT_PREFIX = "vpce-"
"""Id prefix of gateway endpoints, which reach only AWS services."""

LAST_PORT = 65535

Json = Mapping[str, Any]


@dataclass(frozen=True)
class _AwsRegion:
    """One region's responses, filtered to the planned VPCs."""

    plan: RegionPlan
    responses: Mapping[str, Sequence[Json]]

    @property
    def name(self) -> str:
        return self.plan.name

    @cached_property
    def vpcs(self) -> dict[str, IPv4Network]:
        """The VPCs that overlap the plan, as {VPC id: overlapping CIDR}. Unrelated VPCs are left out."""
        return {
            vpc["VpcId"]: cidr
            for vpc in self.responses["Vpcs"]
            if (cidr := match_planned_cidr(self.plan, _vpc_cidrs(vpc)))
        }

    def resources(self, kind: str) -> list[Json]:
        """Return the resources of one kind, such as "Subnets", that are in the region's planned VPCs."""
        return [resource for resource in self.responses.get(kind, ()) if resource.get("VpcId") in self.vpcs]

    @cached_property
    def subnets(self) -> dict[str, IPv4Network]:
        """IPv4 CIDR by subnet id. IPv6-only subnets are omitted."""
        return {
            subnet["SubnetId"]: IPv4Network(subnet["CidrBlock"])
            for subnet in self.resources("Subnets")
            if not subnet.get("Ipv6Native")
        }

    @cached_property
    def instances(self) -> list[Json]:
        """The running instances with an IPv4 address."""
        return [
            instance
            for reservation in self.responses["Reservations"]
            for instance in reservation["Instances"]
            if instance.get("VpcId") in self.vpcs and instance["State"]["Name"] in RUNNING
            if instance.get("PrivateIpAddress")
        ]

    @cached_property
    def group_names(self) -> dict[str, str]:
        """The names of the security groups, by id."""
        return {group["GroupId"]: _group_name(group) for group in self.resources("SecurityGroups")}

    def members(self, group: str) -> Iterator[IPv4Network]:
        """Resolve a security group reference to CIDRs."""
        candidates = (
            GroupMember(
                IPv4Address(instance["PrivateIpAddress"]),
                instance["SubnetId"],
                [attached["GroupId"] for attached in instance["SecurityGroups"]],
            )
            for instance in self.instances
        )
        return group_cidrs(group, candidates, self.subnets)


def parse_networks(
    regions: Sequence[RegionPlan], responses: Mapping[str, Mapping[str, Sequence[Json]]]
) -> CloudNetworks:
    """Build the VPC facts from EC2 Describe responses, given as {region: {key of `COMMANDS`: items}}.

    Raises:
        ProvisionError: a response is missing or malformed, or no VPC matches the plan.
    """
    with parsing("AWS"):
        views = [_load_region(region, responses.get(region.name, {})) for region in regions]
        vpc_regions = {vpc: (region.name, cidr) for region in views for vpc, cidr in region.vpcs.items()}
        return CloudNetworks(
            networks=tuple(network for region in views for network in _networks(region)),
            route_tables=tuple(table for region in views for table in _route_tables(region)),
            peerings=tuple(end for region in views for end in _peering_ends(region, vpc_regions)),
            gateways=tuple(gateway for region in views for gateway in _gateways(region)),
            nat_gateways=tuple(gateway for region in views for gateway in _nat_gateways(region)),
            transit_attachments=tuple(attachment for region in views for attachment in _transit_attachments(region)),
            security_groups=tuple(group for region in views for group in _security_groups(region)),
            instances=tuple(instance for region in views for instance in _instances(region)),
            gaps=tuple(gap for region in views for gap in _gaps(region)),
        )


def _load_region(plan: RegionPlan, responses: Mapping[str, Sequence[Json]]) -> _AwsRegion:
    for kind, command in COMMANDS.items():
        if kind not in responses:
            raise ProvisionError(
                f"the list {kind} is missing", where=plan.name, remedy=f"add the output of `aws ec2 {command}`"
            )
    region = _AwsRegion(plan, responses)
    if not region.vpcs:
        raise ProvisionError(
            "no VPC matches the plan",
            where=plan.name,
            expected=f"a VPC that contains the node subnet {plan.node_cidrs[0]}",
            observed=", ".join(str(vpc["CidrBlock"]) for vpc in responses["Vpcs"]) or "none",
            cause="the responses are from another region or account",
        )
    return region


def _associated(associations: Sequence[Json], state: str = "AssociationState") -> list[Json]:
    """Return the CIDR block associations in the state "associated". AWS also lists removed and failed ones."""
    return [block for block in associations if block.get(state, {}).get("State", "associated") == "associated"]


def _vpc_cidrs(vpc: Json) -> list[IPv4Network]:
    secondary = (block["CidrBlock"] for block in _associated(vpc.get("CidrBlockAssociationSet", ()), "CidrBlockState"))
    return [IPv4Network(cidr) for cidr in dict.fromkeys([vpc["CidrBlock"], *secondary])]


def _networks(region: _AwsRegion) -> Iterator[CloudVpc]:
    for vpc in region.resources("Vpcs"):
        cidr = region.vpcs[vpc["VpcId"]]
        ids = (subnet["SubnetId"] for subnet in region.resources("Subnets") if subnet["VpcId"] == vpc["VpcId"])
        subnets = tuple(region.subnets[subnet_id] for subnet_id in ids if subnet_id in region.subnets)
        yield CloudVpc(region.name, cidr, subnets, tuple(other for other in _vpc_cidrs(vpc) if other != cidr))


def _route_tables(region: _AwsRegion) -> Iterator[RouteTable]:
    """Yield the route tables. Subnets without an explicit association use the main table."""
    tables = region.resources("RouteTables")
    explicit = {
        link["SubnetId"] for table in tables for link in _associated(table["Associations"]) if "SubnetId" in link
    }
    for table in tables:
        links = _associated(table["Associations"])
        served = [link["SubnetId"] for link in links if "SubnetId" in link]
        if any(link["Main"] for link in links):
            served += [
                subnet["SubnetId"]
                for subnet in region.resources("Subnets")
                if subnet["VpcId"] == table["VpcId"] and subnet["SubnetId"] not in explicit
            ]
        yield RouteTable(
            region.name,
            table["RouteTableId"],
            tuple(region.subnets[subnet] for subnet in served if subnet in region.subnets),
            tuple(_routes(table["Routes"], region.instances)),
        )


def _routes(routes: Sequence[Json], instances: Sequence[Json]) -> Iterator[CloudRoute]:
    """Yield IPv4 routes. Instance targets are identified by private IP, as in Azure and in Node objects."""
    addresses = {instance["InstanceId"]: instance["PrivateIpAddress"] for instance in instances}
    for route in routes:
        if destination := route.get("DestinationCidrBlock"):
            target, via = _target(route)
            yield CloudRoute(IPv4Network(destination), target, addresses.get(via, via))


def _target(route: Json) -> tuple[RouteTarget, str]:
    gateway = route.get("GatewayId", "")
    if route.get("State") == "blackhole":
        return RouteTarget.BLACKHOLE, ""
    if gateway == "local":
        return RouteTarget.LOCAL, ""
    if gateway.startswith("igw-"):
        return RouteTarget.INTERNET, gateway
    if peering := route.get("VpcPeeringConnectionId"):
        return RouteTarget.PEERING, peering
    if nat := route.get("NatGatewayId"):
        return RouteTarget.NAT, nat
    if transit := route.get("TransitGatewayId"):
        return RouteTarget.TRANSIT, transit
    if instance := route.get("InstanceId") or route.get("NetworkInterfaceId"):
        return RouteTarget.INSTANCE, instance
    return RouteTarget.GATEWAY, next((route[kind] for kind in GATEWAYS if route.get(kind)), "of an unknown kind")


def _peering_ends(region: _AwsRegion, vpc_regions: Mapping[str, tuple[str, IPv4Network]]) -> Iterator[PeeringEnd]:
    """Yield this region's side of each peering. AWS omits the accepter's CIDR until the peering is accepted."""
    for peering in region.responses["VpcPeeringConnections"]:
        sides = peering["RequesterVpcInfo"], peering["AccepterVpcInfo"]
        state = peering["Status"]["Code"]
        for local, remote in (sides, sides[::-1]):
            if local["VpcId"] in region.vpcs:
                cidr = remote.get("CidrBlock")
                peer, network = vpc_regions.get(remote["VpcId"], ("", IPv4Network(cidr) if cidr else None))
                yield PeeringEnd(
                    region=region.name,
                    name=peering["VpcPeeringConnectionId"],
                    peer_region=peer,
                    peer_network=network,
                    active=state == "active",
                    state=state,
                )


def _gateways(region: _AwsRegion) -> Iterator[InternetGateway]:
    for gateway in region.responses["InternetGateways"]:
        attached = any(
            link["VpcId"] in region.vpcs and link["State"] in ("available", "attached")
            for link in gateway["Attachments"]
        )
        yield InternetGateway(region.name, gateway["InternetGatewayId"], attached)


def _nat_gateways(region: _AwsRegion) -> Iterator[NatGateway]:
    for gateway in region.resources("NatGateways"):
        subnet, public = region.subnets.get(gateway.get("SubnetId", "")), gateway.get("ConnectivityType") != "private"
        yield NatGateway(region.name, gateway["NatGatewayId"], gateway["State"], subnet, public)


def _transit_attachments(region: _AwsRegion) -> Iterator[TransitAttachment]:
    """Yield the attachments of the planned VPC and the peerings between gateways."""
    tables = {table["TransitGatewayRouteTableId"]: table for table in region.responses.get(TRANSIT_ROUTES, ())}
    for attachment in region.responses.get("TransitGatewayAttachments", ()):
        local = attachment.get("ResourceId") in region.vpcs
        if not local and attachment["ResourceType"] != "peering":
            continue
        if table := attachment.get("Association", {}).get("TransitGatewayRouteTableId"):
            routes = _transit_routes(tables.get(table))
        else:  # the association may be hidden if another account owns the gateway
            routes = () if attachment.get("TransitGatewayOwnerId") == attachment.get("ResourceOwnerId") else None
        yield TransitAttachment(
            region.name,
            attachment["TransitGatewayId"],
            attachment["TransitGatewayAttachmentId"],
            attachment["State"],
            local,
            routes,
        )


def _transit_routes(table: Json | None) -> tuple[CloudRoute, ...] | None:
    """Return a transit gateway table's IPv4 routes; None if it is missing or truncated, or uses a prefix list."""
    if table is None or table.get("AdditionalRoutesAvailable"):
        return None
    routes = []
    for route in table["Routes"]:
        if not (destination := route.get("DestinationCidrBlock")):
            return None
        if ":" in destination:
            continue
        if route["State"] == "blackhole":
            routes.append(CloudRoute(IPv4Network(destination), RouteTarget.BLACKHOLE))
        else:
            hops = (
                attachment["TransitGatewayAttachmentId"] for attachment in route.get("TransitGatewayAttachments", ())
            )
            via = next(hops, "an unknown attachment")
            routes.append(CloudRoute(IPv4Network(destination), RouteTarget.TRANSIT, via))
    return tuple(routes)


def _security_groups(region: _AwsRegion) -> Iterator[SecurityGroup]:
    for group in region.resources("SecurityGroups"):
        yield SecurityGroup(
            region.name,
            _group_name(group),
            tuple(rule for permission in group["IpPermissions"] for rule in _rules(region, permission)),
        )


def _group_name(group: Json) -> str:
    """Return a security group's name as "NAME (ID)", because names are unique only within a VPC."""
    return f"{group['GroupName']} ({group['GroupId']})"


def _rules(region: _AwsRegion, permission: Json) -> Iterator[SecurityRule]:
    """Yield one rule per source of an IpPermissions item."""
    protocol = permission["IpProtocol"]
    if protocol in ICMP_V6:
        return
    number = None if protocol == EVERY_PROTOCOL else PROTOCOLS.get(protocol) or int(protocol)
    first, last = permission.get("FromPort", -1), permission.get("ToPort", -1)
    has_port_range = number in (TCP, UDP) and (first, last) not in ((-1, -1), (0, LAST_PORT))
    for source in (*permission["IpRanges"], *permission.get("UserIdGroupPairs", ())):
        cidr = source.get("CidrIp")
        if cidrs := (IPv4Network(cidr),) if cidr else tuple(region.members(source["GroupId"])):
            yield SecurityRule(
                name=source.get("Description")
                or f"{'all' if number is None else protocol} from {cidr or source['GroupId']}",
                allow=True,
                protocol=number,
                sources=cidrs,
                source_group=region.group_names.get(source.get("GroupId", ""), ""),
                ports=(max(first, 1), max(last, 1)) if has_port_range else None,
                icmp=(first, None if last == -1 else last) if number == ICMP and first != -1 else None,
            )


def _instances(region: _AwsRegion) -> Iterator[Instance]:
    for instance in region.instances:
        address, public = IPv4Address(instance["PrivateIpAddress"]), instance.get("PublicIpAddress")
        if not covers(region.plan.node_cidrs, address):
            continue
        checked = instance.get("SourceDestCheck")
        yield Instance(
            region=region.name,
            node=next(
                (tag["Value"] for tag in instance.get("Tags", ()) if tag["Key"] == "Name"), instance["InstanceId"]
            ),
            address=address,
            public_address=IPv4Address(public) if public else None,
            ip_forwarding=None if checked is None else not checked,
            groups=tuple(_group_name(group) for group in instance["SecurityGroups"]),
        )


def _gaps(region: _AwsRegion) -> Iterator[Gap]:
    """Yield a `Gap` (missing fact) for each route or security group rule that uses a prefix list.

    The CIDRs of prefix lists are not queried.
    """
    references = [
        ("route_tables", f"route table {table['RouteTableId']}", route["DestinationPrefixListId"])
        for table in region.resources("RouteTables")
        for route in table["Routes"]
        if route.get("DestinationPrefixListId") and not route.get("GatewayId", "").startswith(ENDPOINT_PREFIX)
    ]
    references += [
        ("security_groups", f"security group {_group_name(group)}", prefix_list["PrefixListId"])
        for group in region.resources("SecurityGroups")
        for permission in group["IpPermissions"]
        for prefix_list in permission.get("PrefixListIds", ())
    ]
    for part, where, prefix_list in references:
        yield Gap(region.name, where, f"it references prefix list {prefix_list}, whose CIDRs are unknown", (part,))
