"""Cloud network facts: VPCs, route tables, peerings, gateways, security groups and instances.

The classes are also the sections of the cloud facts file (docs/guides/cloud-facts.md). "VPC" includes Azure VNets.
"""

from enum import Enum
from ipaddress import IPv4Network
from typing import Annotated, Any

from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.section import InvalidValueError, Notation, Section, setting
from meshproof.model.values import Address, Cidr, Flag, parse_port_range

_PROTOCOLS = {"icmp": 1, "tcp": 6, "udp": 17, "all": None}


def _parse_protocol(value: Any) -> int | None:
    if isinstance(value, str) and value.lower() in _PROTOCOLS:
        return _PROTOCOLS[value.lower()]
    if value is None or (isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= 255):
        return value
    raise InvalidValueError("is not a protocol", "tcp, udp, icmp, all, or a number from 0 to 255, like 4 for IP-in-IP")


def _parse_ports(value: Any) -> Any:
    """Parse a port range. A list [first, last] from a cloud is kept as it is, because it may start at port 0."""
    return value if isinstance(value, list) else parse_port_range(value)


IpProtocol = Annotated[int | None, Notation(_parse_protocol)]
RulePorts = Annotated[tuple[int, int], Notation(_parse_ports)]


class CloudVpc(Section):
    """A VPC and its subnets. `cidr` is the CIDR that contains the nodes; `secondary_cidrs` are all others."""

    region: str = setting("its region", example="us-east-1")
    cidr: Cidr = setting("its CIDR", example="10.0.0.0/16")
    subnets: tuple[Cidr, ...] = setting("its subnets", default=(), example=["10.0.1.0/24"])
    secondary_cidrs: tuple[Cidr, ...] = setting("its other CIDRs", default=(), example=["100.64.0.0/16"])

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


class CloudRoute(Section):
    """A route table entry. `via` names the peering, gateway or instance, and is empty for other targets."""

    destination: Cidr = setting("the destination CIDR", example="10.1.0.0/16")
    target: RouteTarget = setting("the next-hop type", example="peering")
    via: str = setting("name of the peering, gateway or instance", default="", example="pcx-0a1b2c3d")


class RouteTable(Section):
    """A route table and its associated subnets."""

    region: str = setting("its region", example="us-east-1")
    name: str = setting("its name or id", example="rtb-0a1b2c3d")
    subnets: tuple[Cidr, ...] = setting("the subnets that it is associated with", example=["10.0.1.0/24"])
    routes: tuple[CloudRoute, ...] = setting("its routes")


class PeeringEnd(Section):
    """One of the two ends of a VPC peering."""

    region: str = setting("the region of this side", example="us-east-1")
    name: str = setting("its name in the region's routes", example="pcx-0a1b2c3d")
    peer_region: str = setting("the remote region; empty if not in the plan", example="us-east-2")
    active: Flag = setting("whether traffic can pass", example="true")
    state: str = setting("the state that the cloud API reports", example="active")
    peer_network: Cidr | None = setting("CIDR of the remote VPC", default=None, example="10.1.0.0/16")
    allows_traffic: Flag | None = setting("allowVirtualNetworkAccess (Azure)", default=None)
    allows_forwarded: Flag | None = setting("allowForwardedTraffic (Azure)", default=None)


class InternetGateway(Section):
    """An internet gateway. `network_attached` is true if it is attached to the region's VPC."""

    region: str = setting("its region", example="us-east-1")
    name: str = setting("its name in routes", example="igw-0a1b2c3d")
    network_attached: Flag = setting("whether it is attached to the region's VPC", example="true")


class NatGateway(Section):
    """An AWS NAT gateway. `subnet` is None for a regional one; `public` is false for a private one."""

    region: str = setting("its region", example="us-east-1")
    name: str = setting("its name in routes", example="nat-0a1b2c3d")
    state: str = setting("the state that the cloud API reports", example="available")
    subnet: Cidr | None = setting("the subnet that it is in", example="10.0.0.0/24")
    public: Flag = setting("whether it has a public address", default=True)


class TransitAttachment(Section):
    """An attachment of an AWS transit gateway. An inter-region peering has the same `name` at both gateways."""

    region: str = setting("the gateway's region", example="us-east-1")
    gateway: str = setting("the gateway's name in VPC routes", example="tgw-0a1b2c3d")
    name: str = setting("its name in the gateway's routes", example="tgw-attach-0a1b2c3d")
    state: str = setting("the state that the cloud API reports", example="available")
    local_vpc: Flag = setting("whether it attaches the region's VPC", example="true")
    routes: tuple[CloudRoute, ...] | None = setting(
        "the routes of its associated table, with attachment names as via; by default unknown", default=None
    )


class SecurityRule(Section):
    """An ingress rule of a security group."""

    name: str = setting("its name or id, or its description", example="bgp")
    allow: Flag = setting("false for a deny rule (Azure)", example="true")
    protocol: IpProtocol = setting("tcp, udp, icmp, all, or a number", example="tcp")
    sources: tuple[Cidr, ...] = setting("the source CIDRs, with service tags resolved", example=["10.1.1.0/24"])
    ports: RulePorts | None = setting("the port or ports; by default all", default=None, example=179)
    icmp: tuple[int, int | None] | None = setting("ICMP type and code; by default all", default=None, example=[3, 4])
    priority: int | None = setting("lower numbers take precedence (Azure)", default=None, example=100)
    builtin: Flag = setting("whether it is a default rule of the cloud", default=False)
    source_group: str = setting("the security group that the sources were resolved from", default="")


class SecurityGroup(Section):
    """An AWS security group or Azure network security group. Traffic that matches no rule is denied."""

    region: str = setting("its region", example="us-east-1")
    name: str = setting("its name in instances[].groups", example="sg-0a1b2c3d")
    rules: tuple[SecurityRule, ...] = setting("its inbound rules")


class Instance(Section):
    """A virtual machine."""

    region: str = setting("its region", example="us-east-1")
    node: str = setting("the Kubernetes node name; empty for none", example="node-1")
    address: Address = setting("its private address", example="10.0.1.11")
    public_address: Address | None = setting("its public address", default=None, example="198.51.100.11")
    ip_forwarding: Flag | None = setting(
        "enableIPForwarding (Azure), or source/destination check disabled (AWS)", default=None
    )
    groups: tuple[str, ...] = setting("names of its security groups", default=(), example=["sg-0a1b2c3d"])


class CloudNetworks(Section, FactFamily):
    """The VPCs of all regions and the cloud resources that route or filter their traffic."""

    networks: tuple[CloudVpc, ...] = setting("VPCs or VNets")
    route_tables: tuple[RouteTable, ...] = setting("route tables", default=())
    peerings: tuple[PeeringEnd, ...] = setting("both ends of every peering", default=())
    gateways: tuple[InternetGateway, ...] = setting("internet gateways (AWS)", default=())
    security_groups: tuple[SecurityGroup, ...] = setting("security groups of the nodes", default=())
    instances: tuple[Instance, ...] = setting("the nodes' virtual machines", default=())
    gaps: tuple[Gap, ...] = setting("what could not be read", default=())
    nat_gateways: tuple[NatGateway, ...] = setting("NAT gateways (AWS)", default=())
    transit_attachments: tuple[TransitAttachment, ...] = setting("transit gateway attachments (AWS)", default=())
