"""Cloud network facts: VPCs, route tables, peerings, gateways, security groups and instances.

Field names are also the keys of the cloud facts file (docs/guides/cloud-facts.md). "VPC" includes Azure VNets.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address, IPv4Network

from meshproof.model.facts.gap import Gap


@dataclass(frozen=True)
class CloudVpc:
    """A VPC and its subnets. `cidr` is the CIDR that contains the nodes; `secondary_cidrs` are all others."""

    region: str
    cidr: IPv4Network
    subnets: tuple[IPv4Network, ...]
    secondary_cidrs: tuple[IPv4Network, ...] = ()

    @property
    def cidrs(self) -> tuple[IPv4Network, ...]:
        """All IPv4 CIDRs of the VPC."""
        return self.cidr, *self.secondary_cidrs


class RouteTarget(str, Enum):
    """The next hop type of a VPC route."""

    LOCAL = "local"
    PEERING = "peering"
    INTERNET = "internet"
    INSTANCE = "instance"
    NAT = "nat"
    TRANSIT = "transit"
    GATEWAY = "gateway"
    """Any other gateway, such as a VPN gateway."""

    BLACKHOLE = "blackhole"
    """AWS route state `blackhole`, or Azure next hop type `None`."""

    @classmethod
    def _missing_(cls, value: object) -> RouteTarget | None:
        """Accept the former spelling in existing cloud facts files."""
        return cls("blackhole") if value == "nowhere" else None


@dataclass(frozen=True)
class CloudRoute:
    """A route table entry. `via` names the peering, gateway or instance, and is empty for other targets."""

    destination: IPv4Network
    target: RouteTarget
    via: str = ""


@dataclass(frozen=True)
class RouteTable:
    """A route table and its associated subnets."""

    region: str
    name: str
    subnets: tuple[IPv4Network, ...]
    routes: tuple[CloudRoute, ...]


@dataclass(frozen=True)
class PeeringEnd:
    """One of the two ends of a VPC peering.

    Attributes:
        region: region of the local VPC.
        name: the peering's name in that region, as used in `CloudRoute.via`.
        peer_region: region of the remote VPC; empty if it is not in the plan.
        peer_network: CIDR of the remote VPC; None if unknown.
        active: whether `state` permits traffic.
        state: as reported by the cloud ("active", "pending-acceptance", "Connected", "Initiated").
        allows_traffic: Azure's `allowVirtualNetworkAccess`; None on other clouds.
        allows_forwarded: Azure's `allowForwardedTraffic`; None on other clouds.
    """

    region: str
    name: str
    peer_region: str
    peer_network: IPv4Network | None
    active: bool
    state: str
    allows_traffic: bool | None = None
    allows_forwarded: bool | None = None


@dataclass(frozen=True)
class InternetGateway:
    """An internet gateway. `network_attached` is true if it is attached to the region's VPC."""

    region: str
    name: str
    network_attached: bool


@dataclass(frozen=True)
class NatGateway:
    """An AWS NAT gateway. `subnet` is None for a regional one; `public` is false for a private one."""

    region: str
    name: str
    state: str
    subnet: IPv4Network | None
    public: bool = True


@dataclass(frozen=True)
class TransitAttachment:
    """An attachment of an AWS transit gateway. An inter-region peering has the same `name` at both gateways.

    Attributes:
        local_vpc: it attaches the region's planned VPC.
        routes: those of the associated route table, with attachment names as `via`; None if they are unknown.
    """

    region: str
    gateway: str
    name: str
    state: str
    local_vpc: bool
    routes: tuple[CloudRoute, ...] | None


@dataclass(frozen=True)
class SecurityRule:
    """An ingress rule of a security group.

    Attributes:
        name: the rule's name or description.
        allow: false for a deny rule (Azure only).
        protocol: IP protocol number; None for any.
        ports: inclusive destination port range; None for any, or if the protocol has no ports.
        icmp: ICMP type and code; None for any.
        sources: source CIDRs, with service tags such as `VirtualNetwork` resolved.
        priority: lower values are evaluated first (Azure); None if rules are unordered (AWS).
        builtin: whether this is a default rule of the cloud.
        source_group: the security group whose members are the `sources`, if the rule references one (AWS).
    """

    name: str
    allow: bool
    protocol: int | None
    sources: tuple[IPv4Network, ...]
    ports: tuple[int, int] | None = None
    icmp: tuple[int, int | None] | None = None
    priority: int | None = None
    builtin: bool = False
    source_group: str = ""


@dataclass(frozen=True)
class SecurityGroup:
    """An AWS security group or Azure network security group. Traffic that matches no rule is denied."""

    region: str
    name: str
    rules: tuple[SecurityRule, ...]


@dataclass(frozen=True)
class Instance:
    """A virtual machine.

    Attributes:
        node: Kubernetes node name; empty if the instance is not a node.
        ip_forwarding: source/destination check disabled (AWS) or IP forwarding enabled (Azure); None if unknown.
        groups: names of the attached security groups.
    """

    region: str
    node: str
    address: IPv4Address
    public_address: IPv4Address | None = None
    ip_forwarding: bool | None = None
    groups: tuple[str, ...] = ()


@dataclass(frozen=True)
class CloudNetworks:
    """The VPCs of all regions and the cloud resources that route or filter their traffic."""

    networks: tuple[CloudVpc, ...]
    route_tables: tuple[RouteTable, ...] = ()
    peerings: tuple[PeeringEnd, ...] = ()
    gateways: tuple[InternetGateway, ...] = ()
    security_groups: tuple[SecurityGroup, ...] = ()
    instances: tuple[Instance, ...] = ()
    gaps: tuple[Gap, ...] = ()
    nat_gateways: tuple[NatGateway, ...] = ()
    transit_attachments: tuple[TransitAttachment, ...] = ()
