"""The sections of the cloud facts file: VPCs, routes, peerings and security groups for runs without cloud access.

The fields mirror `meshproof.model.facts.cloud`, so a run's `facts/networks.json` is a valid file.
"""

from __future__ import annotations

from typing import Annotated, Any

from meshproof.analysis.underlay.security_groups.flow_sets import ICMP, TCP, UDP
from meshproof.model.facts import RouteTarget
from meshproof.model.section import InvalidValueError, Notation, Section, setting
from meshproof.model.values import (
    Address,
    Cidr,
    Flag,
    PortRange,
    Word,
    between,
)

PROTOCOLS = {"icmp": ICMP, "tcp": TCP, "udp": UDP, "all": None}


def _parse_protocol(value: Any) -> int | None:
    if isinstance(value, str) and value.lower() in PROTOCOLS:
        return PROTOCOLS[value.lower()]
    if value is None or (isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= 255):
        return value
    raise InvalidValueError("is not a protocol", "tcp, udp, icmp, all, or a number from 0 to 255, like 4 for IP-in-IP")


IpProtocol = Annotated[int | None, Notation(_parse_protocol)]
IcmpNumber = Annotated[int, between(0, 255)]


class VpcEntry(Section, kw_only=True):
    """A VPC or VNet."""

    region: Word = setting("its region", example="us-east-1")
    cidr: Cidr = setting("its CIDR", example="10.0.0.0/16")
    subnets: tuple[Cidr, ...] = setting("its subnets", default=(), example=["10.0.1.0/24"])
    secondary_cidrs: tuple[Cidr, ...] = setting("its other CIDRs", default=(), example=["100.64.0.0/16"])


class RouteEntry(Section, kw_only=True):
    """A route of a route table."""

    destination: Cidr = setting("the destination CIDR", example="10.1.0.0/16")
    target: RouteTarget = setting("the next-hop type", example="peering")
    via: str = setting("name of the peering, gateway or instance", default="", example="pcx-0a1b2c3d")


class RouteTableEntry(Section, kw_only=True):
    """A route table."""

    region: Word = setting("its region", example="us-east-1")
    name: str = setting("its name or id", example="rtb-0a1b2c3d")
    subnets: tuple[Cidr, ...] = setting("the subnets that it is associated with", example=["10.0.1.0/24"])
    routes: tuple[RouteEntry, ...] = setting("its routes")


class PeeringEntry(Section, kw_only=True):
    """One side of a VPC or VNet peering."""

    region: Word = setting("the region of this side", example="us-east-1")
    name: str = setting("its name in the region's routes", example="pcx-0a1b2c3d")
    peer_region: str = setting("the remote region; empty if not in the plan", example="us-east-2")
    peer_network: Cidr | None = setting("CIDR of the remote VPC", default=None, example="10.1.0.0/16")
    active: Flag = setting("whether traffic can pass", example="true")
    state: str = setting("the state that the cloud API reports", example="active")
    allows_traffic: Flag | None = setting("allowVirtualNetworkAccess (Azure)", default=None)
    allows_forwarded: Flag | None = setting("allowForwardedTraffic (Azure)", default=None)


class GatewayEntry(Section, kw_only=True):
    """An internet gateway."""

    region: Word = setting("its region", example="us-east-1")
    name: str = setting("its name in routes", example="igw-0a1b2c3d")
    network_attached: Flag = setting("whether it is attached to the region's VPC", example="true")


class NatGatewayEntry(Section, kw_only=True):
    """A NAT gateway."""

    region: Word = setting("its region", example="us-east-1")
    name: str = setting("its name in routes", example="nat-0a1b2c3d")
    state: str = setting("the state that the cloud API reports", example="available")
    subnet: Cidr | None = setting("the subnet that it is in", example="10.0.0.0/24")
    public: Flag = setting("whether it has a public address", default=True)


class TransitAttachmentEntry(Section, kw_only=True):
    """An attachment of a transit gateway."""

    region: Word = setting("the gateway's region", example="us-east-1")
    gateway: str = setting("the gateway's name in VPC routes", example="tgw-0a1b2c3d")
    name: str = setting("its name in the gateway's routes", example="tgw-attach-0a1b2c3d")
    state: str = setting("the state that the cloud API reports", example="available")
    local_vpc: Flag = setting("whether it attaches the region's VPC", example="true")
    routes: tuple[RouteEntry, ...] | None = setting("the routes of its associated table", default=None)


class SecurityRuleEntry(Section, kw_only=True):
    """An inbound rule."""

    name: str = setting("its name or id, or its description", example="bgp")
    allow: Flag = setting("false for a deny rule (Azure)", example="true")
    protocol: IpProtocol = setting("tcp, udp, icmp, all, or a number", example="tcp")
    sources: tuple[Cidr, ...] = setting("the source CIDRs", example=["10.1.1.0/24"])
    ports: PortRange | None = setting("the port or ports; by default all", default=None, example=179)
    icmp: tuple[IcmpNumber, IcmpNumber | None] | None = setting(
        "ICMP type and code; by default all", default=None, example=[3, 4]
    )
    priority: int | None = setting("lower numbers take precedence (Azure)", default=None, example=100)
    builtin: Flag = setting("whether it is a default rule of the cloud", default=False)
    source_group: str = setting("the security group that the sources were resolved from", default="")


class SecurityGroupEntry(Section, kw_only=True):
    """A security group, or network security group."""

    region: Word = setting("its region", example="us-east-1")
    name: str = setting("its name in instances[].groups", example="sg-0a1b2c3d")
    rules: tuple[SecurityRuleEntry, ...] = setting("its inbound rules")


class InstanceEntry(Section, kw_only=True):
    """A node's virtual machine."""

    region: Word = setting("its region", example="us-east-1")
    node: str = setting("the Kubernetes node name; empty for none", example="node-1")
    address: Address = setting("its private address", example="10.0.1.11")
    public_address: Address | None = setting("its public address", default=None, example="198.51.100.11")
    ip_forwarding: Flag | None = setting(
        "enableIPForwarding (Azure), or source/destination check disabled (AWS)", default=None
    )
    groups: tuple[str, ...] = setting("names of its security groups", default=(), example=["sg-0a1b2c3d"])


class GapEntry(Section, kw_only=True):
    """A resource that could not be read; the requirements that depend on it are inconclusive."""

    region: str = setting("its region", example="us-east-1")
    subject: str = setting("what could not be read", example="security group sg-0a1b2c3d")
    error: str = setting("the error message", example="access denied")
    parts: tuple[str, ...] = setting("the lists of this file that are incomplete; by default any", default=())


class CloudFactsFile(Section, kw_only=True):
    """The top level of the file."""

    networks: tuple[VpcEntry, ...] = setting("VPCs or VNets")
    route_tables: tuple[RouteTableEntry, ...] = setting("route tables", default=())
    peerings: tuple[PeeringEntry, ...] = setting("both ends of every peering", default=())
    gateways: tuple[GatewayEntry, ...] = setting("internet gateways (AWS)", default=())
    nat_gateways: tuple[NatGatewayEntry, ...] = setting("NAT gateways (AWS)", default=())
    transit_attachments: tuple[TransitAttachmentEntry, ...] = setting("transit gateway attachments (AWS)", default=())
    security_groups: tuple[SecurityGroupEntry, ...] = setting("security groups of the nodes", default=())
    instances: tuple[InstanceEntry, ...] = setting("the nodes' virtual machines", default=())
    gaps: tuple[GapEntry, ...] = setting("what could not be read", default=())
