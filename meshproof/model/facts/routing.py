"""Facts about each node's routes: BGP sessions and the RIB, and the FIB, network devices and IP sets."""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, IPv6Address

from meshproof.model.availability import Down
from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.inventory import Node
from meshproof.model.facts.shared_rows import Rows
from meshproof.model.formatting import NodeKey

FROM_CILIUM_MAPS = "cilium"
"""`FibRoute.protocol` of entries that come from Cilium's BPF maps instead of the kernel routing table."""

CALICO_BPF_HOSTS = "cali_v4_routes"
"""`FilterSet.name` of the remote hosts in the route map of Calico's eBPF data plane."""


@dataclass(frozen=True)
class BgpSession:
    """One end of a BGP session.

    Attributes:
        state: the FSM state (RFC 4271, section 8), or "Down" if administratively disabled.
        error: the last error, or "". An Established session can retain an earlier error.
        reflector_client: the peer is a route reflector client of this node.
        imported: the number of routes accepted from the peer; None if not reported.
        hold_time: the negotiated hold time in seconds.
        recovering: graceful restart recovery is in progress (RFC 4724), so the FIB can hold stale routes.
        age: seconds since it last came up or went down; None if unknown or more than about a day.
        daemon_age: seconds since the BGP daemon started; None if unknown.
        peer_daemon_age: the same for the peer, if that is a node of the mesh.
        restarts: how often it was established anew while the run polled it. Only a young session is polled.
    """

    region: str
    node: str
    name: str
    peer_address: IPv4Address | None
    peer_as: int | None
    state: str
    local_as: int | None = None
    error: str = ""
    reflector_client: bool = False
    imported: int | None = None
    exported: int | None = None
    hold_time: float | None = None
    recovering: bool = False
    age: float | None = None
    daemon_age: float | None = None
    peer_daemon_age: float | None = None
    restarts: int = 0

    @property
    def established(self) -> bool:
        """Whether the session is in the Established state."""
        return self.state == "Established"


@dataclass(frozen=True)
class RibRoute:
    """A route in a node's RIB.

    Attributes:
        protocol: the BIRD protocol instance that learned it ("Node_10_1_1_10", "static1", "kernel1").
        kind: "unicast", "blackhole", "unreachable", "prohibit" or "multipath".
        best: the route is the best path for its prefix.
        from_bgp: the route was learned over BGP, and `as_path` and `next_hop` are its path attributes.
        as_path: neighbor AS first, origin last; empty for routes from the local AS.
    """

    region: str
    node: str
    prefix: IPv4Network
    protocol: str
    kind: str
    best: bool
    from_bgp: bool = False
    next_hop: IPv4Address | None = None
    as_path: tuple[int, ...] = ()
    learned_from: IPv4Address | None = None
    device: str | None = None
    gateway: IPv4Address | None = None

    @property
    def from_kernel(self) -> bool:
        """Whether BIRD found the route in the kernel, where something else had put it."""
        return self.protocol.startswith("kernel") and not self.from_bgp


@dataclass(frozen=True)
class Routing(FactFamily):
    """The BGP sessions and RIBs of the nodes.

    Attributes:
        from_node_status: the source is CalicoNodeStatus, which has no AS number, error, AS path or next hop.
        unsampled: the nodes of large clusters for which no CalicoNodeStatus was requested. They are not gaps.
        down: the calico-node pods whose BIRD does not answer. Each is a gap too.
    """

    sessions: tuple[BgpSession, ...]
    routes: Rows[RibRoute]
    gaps: tuple[Gap, ...] = ()
    from_node_status: bool = False
    unsampled: tuple[NodeKey, ...] = ()
    down: tuple[Down, ...] = ()

    def sampled(self, nodes: Iterable[Node]) -> list[Node]:
        """Return the nodes that are in the sample, and whose routing state should therefore have been read."""
        return [node for node in nodes if (node.region, node.name) not in self._unsampled_keys]

    @cached_property
    def _unsampled_keys(self) -> frozenset[NodeKey]:
        return frozenset(self.unsampled)

    @property
    def sample_note(self) -> str:
        """A message suffix such as " (sampled: 3 nodes not read)"; "" if no node was left out."""
        return f" (sampled: {len(self.unsampled)} nodes not read)" if self.unsampled else ""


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
    gateways: tuple[tuple[IPv4Address | IPv6Address | None, str], ...] = ()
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
class Forwarding(FactFamily):
    """The FIBs, network devices and IP sets of all nodes."""

    routes: Rows[FibRoute]
    links: tuple[NetworkDevice, ...]
    filter_sets: Rows[FilterSet] = ()
    gaps: tuple[Gap, ...] = ()
