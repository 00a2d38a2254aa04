"""What a cloud says of its networks, as a file: the facts of `analysis.facts.cloud`, where nobody here can ask it.

The file that a run keeps of a lab's cloud, `facts/networks.json`, is one too.
"""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import AliasChoices, BeforeValidator, Field, StrictBool

from analysis.facts import RouteTarget
from analysis.underlay.security_groups.flow_sets import ICMP, TCP, UDP
from provision.environment.sections.section import Section
from provision.environment.values import Address, Network, PortRange, Whole, Word, wrong

PROTOCOLS = {"icmp": ICMP, "tcp": TCP, "udp": UDP, "all": None}


def _protocol(value: Any) -> int | None:
    """An IP protocol by its number, or one of those that everybody knows by name."""
    if isinstance(value, str) and value.lower() in PROTOCOLS:
        return PROTOCOLS[value.lower()]
    if value is None or (isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= 255):
        return value
    raise wrong("is not a protocol", "tcp, udp, icmp, all, or a number from 0 to 255, like 4 for IP-in-IP")


Protocol = Annotated[int | None, BeforeValidator(_protocol)]
IcmpNumber = Annotated[int, Whole(0, 255)]


class CloudNetwork(Section):
    """A VPC or VNet."""

    region: Word = Field(description="the region that it is in", examples=["us-east-1"])
    cidr: Network = Field(description="its range", examples=["10.0.0.0/16"])
    subnets: tuple[Network, ...] = Field(default=(), description="its subnets", examples=[["10.0.1.0/24"]])


class Route(Section):
    """A route of a route table."""

    destination: Network = Field(description="where packets are going", examples=["10.1.0.0/16"])
    target: RouteTarget = Field(description="what it leads to", examples=["peering"])
    via: str = Field(default="", description="name of the peering, gateway or instance", examples=["pcx-0a1b2c3d"])


class RouteTable(Section):
    """A route table."""

    region: Word = Field(description="the region that it is in", examples=["us-east-1"])
    name: str = Field(description="what the cloud calls it", examples=["rtb-0a1b2c3d"])
    subnets: tuple[Network, ...] = Field(
        description="the subnets that it is associated with", examples=[["10.0.1.0/24"]]
    )
    routes: tuple[Route, ...] = Field(description="its routes")


class PeeringEnd(Section):
    """A peering as one of its two networks sees it."""

    region: Word = Field(description="the region that sees it so", examples=["us-east-1"])
    name: str = Field(description="what routes of that region call it", examples=["pcx-0a1b2c3d"])
    peer_region: str = Field(description="the other region, empty for none of these", examples=["us-east-2"])
    peer_network: Network | None = Field(
        default=None, description="range of the other network", examples=["10.1.0.0/16"]
    )
    active: StrictBool = Field(description="whether traffic can pass", examples=["true"])
    state: str = Field(description="the cloud's word for it", examples=["active"])
    allows_traffic: StrictBool | None = Field(default=None, description="allowVirtualNetworkAccess (Azure)")
    allows_forwarded: StrictBool | None = Field(default=None, description="allowForwardedTraffic (Azure)")


class InternetGateway(Section):
    """A gateway to the internet."""

    region: Word = Field(description="the region that it is in", examples=["us-east-1"])
    name: str = Field(description="what routes call it", examples=["igw-0a1b2c3d"])
    network_attached: StrictBool = Field(
        description="whether it is attached to the region's network", examples=["true"]
    )


class SecurityRule(Section):
    """A rule for packets that come in."""

    name: str = Field(description="what the cloud calls it, or its description", examples=["bgp"])
    allow: StrictBool = Field(description="whether it lets in, or keeps out (Azure)", examples=["true"])
    protocol: Protocol = Field(description="tcp, udp, icmp, all, or a number", examples=["tcp"])
    sources: tuple[Network, ...] = Field(description="where packets come from", examples=[["10.1.1.0/24"]])
    ports: PortRange | None = Field(default=None, description="the port or ports; by default all", examples=[179])
    icmp: tuple[IcmpNumber, IcmpNumber | None] | None = Field(
        default=None, description="ICMP type and code; by default all", examples=[[3, 4]]
    )
    priority: int | None = Field(default=None, description="Azure's; lower numbers are looked at first", examples=[100])
    builtin: StrictBool = Field(default=False, description="whether it is the cloud's own, and not yours")


class SecurityGroup(Section):
    """A security group, or network security group."""

    region: Word = Field(description="the region that it is in", examples=["us-east-1"])
    name: str = Field(description="what instances call it", examples=["sg-0a1b2c3d"])
    rules: tuple[SecurityRule, ...] = Field(description="its rules for packets that come in")


class Instance(Section):
    """A node's virtual machine."""

    region: Word = Field(description="the region that it is in", examples=["us-east-1"])
    node: str = Field(description="name of the node that it is, empty for none", examples=["node-1"])
    address: Address = Field(description="its private address", examples=["10.0.1.11"])
    public_address: Address | None = Field(default=None, description="its public address", examples=["198.51.100.11"])
    ip_forwarding: StrictBool | None = Field(
        validation_alias=AliasChoices("ip_forwarding", "forwards_foreign"),
        default=None,
        description="whether it may use other addresses than its own",
    )
    groups: tuple[str, ...] = Field(default=(), description="names of its security groups", examples=[["sg-0a1b2c3d"]])


class Unread(Section):
    """Something that could not be read: requirements that rest on it are inconclusive."""

    region: str = Field(description="the region that it is about", examples=["us-east-1"])
    subject: str = Field(description="what could not be read", examples=["security group sg-0a1b2c3d"])
    error: str = Field(description="why", examples=["access denied"])
    parts: tuple[str, ...] = Field(default=(), description="the lists of this file that are incomplete; by default any")


class CloudFacts(Section):
    """The whole file."""

    networks: tuple[CloudNetwork, ...] = Field(description="VPCs or VNets")
    route_tables: tuple[RouteTable, ...] = Field(default=(), description="route tables")
    peerings: tuple[PeeringEnd, ...] = Field(default=(), description="both ends of every peering")
    gateways: tuple[InternetGateway, ...] = Field(default=(), description="internet gateways (AWS)")
    security_groups: tuple[SecurityGroup, ...] = Field(default=(), description="security groups of the nodes")
    instances: tuple[Instance, ...] = Field(default=(), description="the nodes' virtual machines")
    gaps: tuple[Unread, ...] = Field(default=(), description="what could not be read")
