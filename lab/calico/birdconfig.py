"""Render a node's BIRD configuration from Calico resources, as confd does.

The file differs from Calico's in two ways. It uses BIRD 2 syntax. And where Calico's BIRD fork routes encapsulated
pools through `tunl0`, a second table resolves BGP next hops to that device.
As in Calico, the IPPools of the node that receives a route determine its encapsulation: traffic for a prefix outside
every pool is sent unencapsulated, and the underlay drops it.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.calico.resources import BgpPeer, CalicoCluster, CalicoNode, IpPool
from meshproof.lab.calico.selector import parse_selector

IPIP_DEVICE = "tunl0"
_EXPORT = "calico_export_to_bgp_peers"
_IMPORT = "calico_next_hops"
_KERNEL = "calico_kernel_programming"

_TIMERS = "connect delay time 2; connect retry time 5; error wait time 5,30; graceful restart on;"
"""The BGP timers of Calico's template. BIRD's defaults apply to the hold time (240 s) and graceful restart (120 s)."""


@dataclass(frozen=True)
class SessionConfig:
    """A configured BGP session. `password` is the TCP MD5 key (RFC 2385).

    `prefix` starts the name of the session's BIRD protocol, and is "Node", "Global" or "Mesh".
    """

    prefix: str
    address: IPv4Address
    as_number: int
    keep_next_hop: bool = False
    password: str | None = field(default=None, repr=False)
    passive: bool = False
    reflector_client: bool = False

    @property
    def name(self) -> str:
        """The name of the session's BIRD protocol, as Calico's confd forms it: "Node_10_0_0_1"."""
        return f"{self.prefix}_{str(self.address).replace('.', '_')}"


def node_sessions(cluster: CalicoCluster, node: CalicoNode) -> tuple[SessionConfig, ...]:
    """Return a node's sessions, from the node-to-node mesh, its BGPPeers and reverse peerings.

    There is one session per peer address. A node-specific BGPPeer overrides a global one, which overrides the mesh.
    """
    local_asn = _as_number(cluster, node)
    by_address: dict[IPv4Address, SessionConfig] = {}
    ranked = [
        *_peerings(cluster, node, specific=True),
        *_peerings(cluster, node, specific=False),
        *_mesh_peerings(cluster, node),
    ]
    for candidate in ranked:
        address = candidate.address
        if address == node.address.ip or address in by_address:
            continue
        remote = next((other for other in cluster.nodes if other.address.ip == address), None)
        internal = candidate.as_number == local_asn
        by_address[address] = replace(
            candidate,
            keep_next_hop=candidate.keep_next_hop and not internal,
            passive=candidate.prefix != "Node" and remote is not None and address > node.address.ip,
            reflector_client=internal
            and node.reflector_cluster_id is not None
            and (remote is None or remote.reflector_cluster_id != node.reflector_cluster_id),
        )
    return tuple(sorted(by_address.values(), key=lambda session: session.address))


def render(cluster: CalicoCluster, node: CalicoNode, tunnel_nodes: Iterable[CalicoNode]) -> str:
    """Return the contents of a node's bird.cfg.

    `tunnel_nodes` are the nodes of all clusters, which this node reaches through the IP-in-IP tunnel.
    """
    blocks = [block.cidr for block in cluster.blocks if block.node == node.name]
    parts = [
        _preamble(node),
        _tunnel_table(node, tunnel_nodes),
        _blackhole_routes(blocks, cluster.bgp.service_cidrs),
        _filters(cluster, node, blocks),
        _kernel_protocol(),
        *(_bgp_protocol(cluster, node, session) for session in node_sessions(cluster, node)),
    ]
    return "\n".join(parts)


def _peerings(cluster: CalicoCluster, node: CalicoNode, *, specific: bool) -> Iterator[SessionConfig]:
    """Yield a node's BGP sessions from BGPPeers: node-specific ones if `specific` is set, and else global ones.

    If a BGPPeer applies to the node, the node peers with its targets. If it targets the node, the node peers back.
    """
    prefix = "Node" if specific else "Global"
    passwords = dict(cluster.passwords)
    for peer in cluster.peers:
        if (peer.node is not None or peer.node_selector is not None) != specific:
            continue
        password = passwords.get(peer.password) if peer.password else None
        targets = _target_nodes(cluster, peer)
        if _applies_to(peer, node):
            if peer.peer_ip is not None:
                as_number = peer.as_number or cluster.bgp.as_number
                yield SessionConfig(prefix, peer.peer_ip, as_number, peer.keep_next_hop, password)
            for other in targets if peer.peer_selector is not None else ():
                as_number = _as_number(cluster, other)
                yield SessionConfig(prefix, other.address.ip, as_number, peer.keep_next_hop, password)
        if node in targets:
            for other in cluster.nodes:
                if _applies_to(peer, other):
                    as_number = _as_number(cluster, other)
                    yield SessionConfig("Node", other.address.ip, as_number, peer.keep_next_hop, password)


def _mesh_peerings(cluster: CalicoCluster, node: CalicoNode) -> Iterator[SessionConfig]:
    if not cluster.bgp.node_mesh or node.reflector_cluster_id is not None:
        return
    for other in cluster.nodes:
        if other.reflector_cluster_id is None:
            yield SessionConfig("Mesh", other.address.ip, _as_number(cluster, other))


def _applies_to(peer: BgpPeer, node: CalicoNode) -> bool:
    if peer.node is not None:
        return peer.node == node.name
    return peer.node_selector is None or node.matches(parse_selector(peer.node_selector))


def _target_nodes(cluster: CalicoCluster, peer: BgpPeer) -> tuple[CalicoNode, ...]:
    """Return the nodes of this cluster that a BGPPeer targets. They peer back automatically."""
    if peer.peer_selector is not None:
        selector = parse_selector(peer.peer_selector)
        return tuple(node for node in cluster.nodes if node.matches(selector))
    return tuple(node for node in cluster.nodes if node.address.ip == peer.peer_ip)


def _as_number(cluster: CalicoCluster, node: CalicoNode) -> int:
    return node.as_number or cluster.bgp.as_number


def _preamble(node: CalicoNode) -> str:
    # By default BIRD logs to syslog and from there to the host's console, which takes a second.
    return f"""\
# Generated from Calico resources. Manual edits are overwritten when one of them changes.
log stderr all;
router id {node.address.ip};
ipv4 table master4;
ipv4 table tunnels;

protocol device device1 {{
  scan time 2;
}}
protocol direct direct1 {{
  ipv4;
  interface -"cali*", -"kube-ipvs*", "*";
}}
"""


def _tunnel_table(node: CalicoNode, tunnel_nodes: Iterable[CalicoNode]) -> str:
    routes = "\n".join(
        f"  route {other.address.ip}/32 via {other.address.ip}%'{IPIP_DEVICE}' onlink;"
        for other in sorted(tunnel_nodes, key=lambda peer: peer.address.ip)
        if other.address.ip != node.address.ip
    )
    return f"""\
# BGP next hop -> tunnel endpoint.
protocol static tunnels1 {{
  ipv4 {{ table tunnels; }};
{routes}
}}
"""


def _blackhole_routes(blocks: Iterable[IPv4Network], services: Iterable[IPv4Network]) -> str:
    routes = "\n".join(f"  route {cidr} blackhole;" for cidr in (*blocks, *services))
    return f"""\
protocol static static1 {{
  ipv4;
{routes}
}}
"""


def _filters(cluster: CalicoCluster, node: CalicoNode, blocks: Iterable[IPv4Network]) -> str:
    pools = sorted(cluster.pools, key=lambda pool: (-pool.cidr.prefixlen, pool.cidr))
    lines = [f"filter {_EXPORT} {{", "  # Export local blocks, but not their more specific routes."]
    for block in blocks:
        lines += [f"  if net = {block} then accept;", f"  if net ~ {block} then reject;"]
    lines.append("  # All pools, including disabled ones, and the advertised service CIDRs.")
    lines += [f"  if net ~ {pool.cidr} then {'reject' if pool.disable_bgp_export else 'accept'};" for pool in pools]
    lines += [f"  if net ~ {cidr} then accept;" for cidr in cluster.bgp.service_cidrs]
    lines += ["  reject;", "}", ""]

    lines += [f"filter {_KERNEL} {{", "  if source = RTS_DEVICE then reject;"]
    lines += [f'  if proto = "static1" && net ~ {cidr} then reject;' for cidr in cluster.bgp.service_cidrs]
    lines += ["  accept;", "}", ""]

    subnet = node.address.network
    lines += [f"filter {_IMPORT} {{"]
    lines += [line for pool in pools for line in _pool_encapsulation(pool, node)]
    # Resolve an unencapsulated route to the neighbor itself or to the subnet's router, which has the first address in a
    # VPC. Clear "onlink" first, or a route that was resolved to a tunnel keeps the tunnel device.
    lines += ["  onlink = false;"]
    lines += [f"  if bgp_next_hop ~ {subnet} then gw = bgp_next_hop; else gw = {subnet[1]};", "  accept;", "}", ""]
    return "\n".join(lines)


def _pool_encapsulation(pool: IpPool, node: CalicoNode) -> Iterator[str]:
    if pool.ipip_mode == "Always":
        yield f"  if net ~ {pool.cidr} then accept;"
    elif pool.ipip_mode == "CrossSubnet":
        yield f"  if net ~ {pool.cidr} && !(bgp_next_hop ~ {node.address.network}) then accept;"


def _kernel_protocol() -> str:
    return f"""\
protocol kernel kernel1 {{
  learn;
  persist;
  graceful restart;
  scan time 2;
  merge paths on;
  ipv4 {{
    import all;
    export filter {_KERNEL};
  }};
}}
"""


def _bgp_protocol(cluster: CalicoCluster, node: CalicoNode, session: SessionConfig) -> str:
    lines = [
        f"protocol bgp {session.name} {{",
        '  description "Connection to BGP peer";',
        f"  local {node.address.ip} as {_as_number(cluster, node)};",
        f"  neighbor {session.address} as {session.as_number};",
        f"  source address {node.address.ip};",
        "  multihop;",
        f"  {_TIMERS}",
    ]
    if session.password is not None:
        lines.append(f'  password "{session.password}";')
    if session.passive:
        lines.append("  passive on;")
    if session.reflector_client:
        lines += ["  rr client;", f"  rr cluster id {node.reflector_cluster_id};"]
    lines += [
        "  ipv4 {",
        f"    import filter {_IMPORT};",
        f"    export filter {_EXPORT};",
        "    gateway recursive;",
        "    igp table tunnels;",
    ]
    if session.as_number == _as_number(cluster, node):
        # Calico enables ADD-PATH on every session. Fully meshed reflectors would then advertise each prefix once per
        # loop-free AS path: 2 paths for three clusters, 16 for five, 1,957 for eight.
        lines.append("    add paths on;")
    if session.keep_next_hop:
        lines.append("    next hop keep;")
    lines += ["  };", "}", ""]
    return "\n".join(lines)
