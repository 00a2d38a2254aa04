"""Underlay facts: traceroutes, TCP port probes, kernel settings and clock offsets of nodes."""

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address

from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.reachability import ProbeEndpoint, ProbeOutcome, ProbeProtocol
from meshproof.model.fleet import VantageKind
from meshproof.model.sampling import (
    NodeSample,
)


@dataclass(frozen=True)
class Traceroute:
    """An ICMP traceroute between two nodes.

    Attributes:
        hops: the responding address for each TTL, or None on timeout. Ends with the target if it was reached.
        reached: whether the target replied.
    """

    source: ProbeEndpoint
    target: ProbeEndpoint
    hops: tuple[IPv4Address | None, ...]
    reached: bool
    detail: str = ""


class PortRole(str, Enum):
    """The service on a TCP port, which determines the requirement that covers it."""

    SSH = "ssh"
    API_SERVER = "api-server"
    KUBELET = "kubelet"
    ETCD = "etcd"
    BGP = "bgp"
    TYPHA = "typha"
    HEALTH = "health"
    MESH_CONTROL_PLANE = "mesh-control-plane"
    DATABASE = "database"


@dataclass(frozen=True)
class UnderlayPortProbe:
    """A TCP connect probe from a node to the private address of another node or a load balancer.

    REFUSED means that the port is unfiltered but has no listener. DROPPED means that it is filtered. A `withheld` probe
    is INCONCLUSIVE: it was not sent, because it could have reset a BGP session. An `undelivered` one is DROPPED, and
    the target did not count it as a SYN without a TCP MD5 signature.
    """

    source: ProbeEndpoint
    target: ProbeEndpoint
    role: PortRole
    port: int
    outcome: ProbeOutcome
    detail: str = ""
    withheld: bool = False
    undelivered: bool = False


@dataclass(frozen=True)
class ExternalPortProbe:
    """A probe of a node or an API server from outside the regions.

    Attributes:
        vantage: the source, either an administrator's host or the internet.
        node: the target node; empty for an API server behind a DNS name or load balancer.
        address: the target IP address or host name.
    """

    vantage: VantageKind
    region: str
    node: str
    address: str
    role: PortRole
    protocol: ProbeProtocol
    port: int
    outcome: ProbeOutcome
    detail: str = ""


@dataclass(frozen=True)
class KernelSetting:
    """The current and boot-time value of a sysctl or kernel module on a node.

    Attributes:
        name: for example "net.ipv4.ip_forward" or "module br_netfilter".
        value: current value; empty if absent.
        persistent: the value configured for boot (sysctl.d, modules-load.d); None if no file sets it.
        persistence_known: whether those files could be read.
    """

    region: str
    node: str
    name: str
    value: str
    persistent: str | None = None
    persistence_known: bool = True


@dataclass(frozen=True)
class ClockOffset:
    """A node's clock minus the runner's clock, accurate to `uncertainty`. Both are in seconds."""

    region: str
    node: str
    offset: float
    uncertainty: float


@dataclass(frozen=True)
class Underlay(FactFamily):
    """Underlay observations of all nodes. `vantages` lists the external vantage points whose probes ran."""

    traces: tuple[Traceroute, ...] = ()
    port_probes: tuple[UnderlayPortProbe, ...] = ()
    outside: tuple[ExternalPortProbe, ...] = ()
    vantages: tuple[VantageKind, ...] = ()
    settings: tuple[KernelSetting, ...] = ()
    clocks: tuple[ClockOffset, ...] = ()
    gaps: tuple[Gap, ...] = ()
    node_sample: NodeSample | None = None
    """The pairs of nodes in `port_probes`; None for all."""
    pod_port_probes: tuple[UnderlayPortProbe, ...] = ()
    """Probes of the mesh control plane from a pod on the node `source`, for nodes without a host-network probe pod."""
