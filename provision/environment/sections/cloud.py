"""Pydantic models of the cloud facts file: VPCs, routes, peerings and security groups for runs without cloud access.

The fields mirror `meshproof.model.facts.cloud`, so a run's `facts/networks.json` is a valid file.
"""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import AliasChoices, BeforeValidator, Field, StrictBool

from meshproof.analysis.underlay.security_groups.flow_sets import ICMP, TCP, UDP
from meshproof.model.facts import RouteTarget
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import Address, Cidr, IntRange, PortRange, Word, invalid_value

PROTOCOLS = {"icmp": ICMP, "tcp": TCP, "udp": UDP, "all": None}


def _parse_protocol(value: Any) -> int | None:
    if isinstance(value, str) and value.lower() in PROTOCOLS:
        return PROTOCOLS[value.lower()]
    if value is None or (isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= 255):
        return value
    raise invalid_value("is not a protocol", "tcp, udp, icmp, all, or a number from 0 to 255, like 4 for IP-in-IP")


IpProtocol = Annotated[int | None, BeforeValidator(_parse_protocol)]
IcmpNumber = Annotated[int, IntRange(0, 255)]


class VpcEntry(Section):
    """A VPC or VNet."""

    region: Word = Field(description="its region", examples=["us-east-1"])
    cidr: Cidr = Field(description="its CIDR", examples=["10.0.0.0/16"])
    subnets: tuple[Cidr, ...] = Field(default=(), description="its subnets", examples=[["10.0.1.0/24"]])
    secondary_cidrs: tuple[Cidr, ...] = Field(default=(), description="its other CIDRs", examples=[["100.64.0.0/16"]])


class RouteEntry(Section):
    """A route of a route table."""

    destination: Cidr = Field(description="the destination CIDR", examples=["10.1.0.0/16"])
    target: RouteTarget = Field(description="the next-hop type", examples=["peering"])
    via: str = Field(default="", description="name of the peering, gateway or instance", examples=["pcx-0a1b2c3d"])


class RouteTableEntry(Section):
    """A route table."""

    region: Word = Field(description="its region", examples=["us-east-1"])
    name: str = Field(description="its name or id", examples=["rtb-0a1b2c3d"])
    subnets: tuple[Cidr, ...] = Field(description="the subnets that it is associated with", examples=[["10.0.1.0/24"]])
    routes: tuple[RouteEntry, ...] = Field(description="its routes")


class PeeringEntry(Section):
    """One side of a VPC or VNet peering."""

    region: Word = Field(description="the region of this side", examples=["us-east-1"])
    name: str = Field(description="its name in the region's routes", examples=["pcx-0a1b2c3d"])
    peer_region: str = Field(description="the remote region; empty if not in the plan", examples=["us-east-2"])
    peer_network: Cidr | None = Field(default=None, description="CIDR of the remote VPC", examples=["10.1.0.0/16"])
    active: StrictBool = Field(description="whether traffic can pass", examples=["true"])
    state: str = Field(description="the state that the cloud API reports", examples=["active"])
    allows_traffic: StrictBool | None = Field(default=None, description="allowVirtualNetworkAccess (Azure)")
    allows_forwarded: StrictBool | None = Field(default=None, description="allowForwardedTraffic (Azure)")


class GatewayEntry(Section):
    """An internet gateway."""

    region: Word = Field(description="its region", examples=["us-east-1"])
    name: str = Field(description="its name in routes", examples=["igw-0a1b2c3d"])
    network_attached: StrictBool = Field(description="whether it is attached to the region's VPC", examples=["true"])


class NatGatewayEntry(Section):
    """A NAT gateway."""

    region: Word = Field(description="its region", examples=["us-east-1"])
    name: str = Field(description="its name in routes", examples=["nat-0a1b2c3d"])
    state: str = Field(description="the state that the cloud API reports", examples=["available"])
    subnet: Cidr | None = Field(description="the subnet that it is in", examples=["10.0.0.0/24"])
    public: StrictBool = Field(default=True, description="whether it has a public address")


class TransitAttachmentEntry(Section):
    """An attachment of a transit gateway."""

    region: Word = Field(description="the gateway's region", examples=["us-east-1"])
    gateway: str = Field(description="the gateway's name in VPC routes", examples=["tgw-0a1b2c3d"])
    name: str = Field(description="its name in the gateway's routes", examples=["tgw-attach-0a1b2c3d"])
    state: str = Field(description="the state that the cloud API reports", examples=["available"])
    local_vpc: StrictBool = Field(description="whether it attaches the region's VPC", examples=["true"])
    routes: tuple[RouteEntry, ...] | None = Field(default=None, description="the routes of its associated table")


class SecurityRuleEntry(Section):
    """An inbound rule."""

    name: str = Field(description="its name or id, or its description", examples=["bgp"])
    allow: StrictBool = Field(description="false for a deny rule (Azure)", examples=["true"])
    protocol: IpProtocol = Field(description="tcp, udp, icmp, all, or a number", examples=["tcp"])
    sources: tuple[Cidr, ...] = Field(description="the source CIDRs", examples=[["10.1.1.0/24"]])
    ports: PortRange | None = Field(default=None, description="the port or ports; by default all", examples=[179])
    icmp: tuple[IcmpNumber, IcmpNumber | None] | None = Field(
        default=None, description="ICMP type and code; by default all", examples=[[3, 4]]
    )
    priority: int | None = Field(default=None, description="lower numbers take precedence (Azure)", examples=[100])
    builtin: StrictBool = Field(default=False, description="whether it is a default rule of the cloud")
    source_group: str = Field(default="", description="the security group that the sources were resolved from")


class SecurityGroupEntry(Section):
    """A security group, or network security group."""

    region: Word = Field(description="its region", examples=["us-east-1"])
    name: str = Field(description="its name in instances[].groups", examples=["sg-0a1b2c3d"])
    rules: tuple[SecurityRuleEntry, ...] = Field(description="its inbound rules")


class InstanceEntry(Section):
    """A node's virtual machine."""

    region: Word = Field(description="its region", examples=["us-east-1"])
    node: str = Field(description="the Kubernetes node name; empty for none", examples=["node-1"])
    address: Address = Field(description="its private address", examples=["10.0.1.11"])
    public_address: Address | None = Field(default=None, description="its public address", examples=["198.51.100.11"])
    ip_forwarding: StrictBool | None = Field(
        validation_alias=AliasChoices("ip_forwarding", "forwards_foreign"),
        default=None,
        description="enableIPForwarding (Azure), or source/destination check disabled (AWS)",
    )
    groups: tuple[str, ...] = Field(default=(), description="names of its security groups", examples=[["sg-0a1b2c3d"]])


class GapEntry(Section):
    """A resource that could not be read; the requirements that depend on it are inconclusive."""

    region: str = Field(description="its region", examples=["us-east-1"])
    subject: str = Field(description="what could not be read", examples=["security group sg-0a1b2c3d"])
    error: str = Field(description="the error message", examples=["access denied"])
    parts: tuple[str, ...] = Field(default=(), description="the lists of this file that are incomplete; by default any")


class CloudFactsFile(Section):
    """The top level of the file."""

    networks: tuple[VpcEntry, ...] = Field(description="VPCs or VNets")
    route_tables: tuple[RouteTableEntry, ...] = Field(default=(), description="route tables")
    peerings: tuple[PeeringEntry, ...] = Field(default=(), description="both ends of every peering")
    gateways: tuple[GatewayEntry, ...] = Field(default=(), description="internet gateways (AWS)")
    nat_gateways: tuple[NatGatewayEntry, ...] = Field(default=(), description="NAT gateways (AWS)")
    transit_attachments: tuple[TransitAttachmentEntry, ...] = Field(
        default=(), description="transit gateway attachments (AWS)"
    )
    security_groups: tuple[SecurityGroupEntry, ...] = Field(default=(), description="security groups of the nodes")
    instances: tuple[InstanceEntry, ...] = Field(default=(), description="the nodes' virtual machines")
    gaps: tuple[GapEntry, ...] = Field(default=(), description="what could not be read")
