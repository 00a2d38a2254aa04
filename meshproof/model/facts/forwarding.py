"""Facts about each node's data plane: FIB, network devices and IP sets."""

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from meshproof.model.facts.gap import Gap
from meshproof.model.facts.shared_rows import (
    Rows,
)

FROM_CILIUM_MAPS = "cilium"
"""`FibRoute.protocol` of entries that come from Cilium's BPF maps instead of the kernel routing table."""

CALICO_BPF_HOSTS = "cali_v4_routes"
"""`FilterSet.name` of the remote hosts in the route map of Calico's eBPF data plane."""


@dataclass(frozen=True)
class FibRoute:
    """A route in the kernel FIB or the CNI's tunnel map.

    Attributes:
        kind: "unicast", "blackhole", "unreachable", "prohibit", "local" or "throw".
        protocol: the route's origin as in `ip route` ("bird", "kernel", "boot", "static", "80", ...).
        gateways: (next hop, device) pairs, several for ECMP. The next hop is None for a directly connected route.
        tunnel_endpoints: the outer destination for each gateway: the gateway itself for IPIP, the VTEP from the
            neighbor table and FDB for VXLAN, None if unresolved. Empty if the route uses no tunnel.
    """

    region: str
    node: str
    prefix: IPv4Network
    kind: str
    protocol: str
    gateways: tuple[tuple[IPv4Address | None, str], ...] = ()
    tunnel_endpoints: tuple[IPv4Address | None, ...] = ()
    onlink: bool = False
    metric: int | None = None


@dataclass(frozen=True)
class NetworkDevice:
    """A node's network device. `kind` is the netlink link kind ("vxlan", "ipip", "veth"; "" if physical)."""

    region: str
    node: str
    name: str
    kind: str
    mtu: int
    up: bool
    addresses: tuple[IPv4Address, ...] = ()
    vni: int | None = None
    port: int | None = None


@dataclass(frozen=True)
class FilterSet:
    """Members of an ipset or nftables set that Felix has programmed on a node. A set can have several rows."""

    region: str
    node: str
    name: str
    members: tuple[IPv4Network, ...]


@dataclass(frozen=True)
class Forwarding:
    """The FIBs, network devices and IP sets of all nodes."""

    routes: Rows[FibRoute]
    links: tuple[NetworkDevice, ...]
    filter_sets: Rows[FilterSet] = ()
    gaps: tuple[Gap, ...] = ()
