"""Simulate Felix's dataplane: a node's tunnel device, remote VXLAN tunnel endpoints (VTEPs) and nftables table.

Pure functions compute the desired state. `Dataplane` applies it, incrementally for VTEPs and atomically for the table.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network

from lab.calico.birdconfig import IPIP_DEVICE, TUNNEL_DEVICE
from lab.calico.resources import CalicoCluster, CalicoNode, FelixConfiguration
from lab.runtime import kernel
from lab.topology import UNDERLAY_MTU, VXLAN_PORT

TUNNEL_MTU, IPIP_MTU = UNDERLAY_MTU - 50, UNDERLAY_MTU - 20
TABLE = "ip calico"
RAW_CHAIN = "raw-PREROUTING"
ANTI_SPOOFING_RULE = 'iifname "cali*" fib saddr . iif oif 0 counter drop comment "Drop spoofed packets from workloads"'
"""The reverse-path filter rule of that chain, which drops pod packets with a spoofed source."""


@dataclass(frozen=True)
class TunnelDevice:
    """The local VTEP. `address` is the device's IP and `local` the node IP, the outer source address."""

    address: IPv4Address
    mac: str
    local: IPv4Address
    vni: int
    mtu: int = TUNNEL_MTU


@dataclass(frozen=True)
class IpipDevice:
    """The configuration of `tunl0`, which exists before Felix starts."""

    address: IPv4Address
    mtu: int


@dataclass(frozen=True, order=True)
class TunnelEndpoint:
    """A remote VTEP. `address` is its device's IP and `remote` its node IP, the outer destination address."""

    address: IPv4Address
    mac: str
    remote: IPv4Address


@dataclass(frozen=True)
class DataplaneState:
    """The state of a node's kernel. `device` is None until the node has a tunnel address."""

    device: TunnelDevice | IpipDevice | None
    endpoints: frozenset[TunnelEndpoint]
    rules: str


def desired_state(cluster: CalicoCluster, node: CalicoNode, tunnel_nodes: Iterable[CalicoNode]) -> DataplaneState:
    """Compute a node's kernel state from the Calico resources.

    IP-in-IP needs no VTEPs, because a route's next hop is the tunnel endpoint. For VXLAN, the lab reads them from the
    Node objects of all clusters, whereas real Calico learns remote VTEPs only through federation.
    """
    if node.ipip and node.tunnel_address is not None:
        tunl0 = IpipDevice(node.tunnel_address, tunnel_mtu(cluster.felix, ipip=True))
        return DataplaneState(tunl0, frozenset(), filter_table(cluster, ipip=True))
    endpoints = frozenset(
        TunnelEndpoint(other.tunnel_address, other.tunnel_mac, other.address.ip)
        for other in tunnel_nodes
        if other.address.ip != node.address.ip and other.tunnel_address is not None and other.tunnel_mac is not None
    )
    device = None
    if node.tunnel_address is not None and node.tunnel_mac is not None:
        felix = cluster.felix
        device = TunnelDevice(node.tunnel_address, node.tunnel_mac, node.address.ip, felix.vxlan_vni, tunnel_mtu(felix))
    return DataplaneState(device, endpoints, filter_table(cluster))


def tunnel_mtu(felix: FelixConfiguration, *, ipip: bool = False) -> int:
    """Return the MTU of the tunnel device, which Calico also gives to new pods."""
    return (felix.ipip_mtu or IPIP_MTU) if ipip else (felix.vxlan_mtu or TUNNEL_MTU)


def filter_table(cluster: CalicoCluster, *, ipip: bool = False) -> str:
    """Render the nftables table for the cluster's nodes, with Felix's set and chain names."""
    local_nodes = [IPv4Network(node.address.ip) for node in cluster.nodes]
    hosts = [*local_nodes, *cluster.felix.external_nodes]
    pools = [pool.cidr for pool in cluster.pools]
    masquerading = [pool.cidr for pool in cluster.pools if pool.nat_outgoing]
    match, sources, protocol = (
        ("ip protocol 4", "cali40all-hosts-net", "IPIP")
        if ipip
        else (f"udp dport {VXLAN_PORT}", "cali40all-vxlan-net", "IPv4 VXLAN")
    )
    return f"""\
table {TABLE} {{
{_address_set("cali40all-hosts-net", hosts)}
{_address_set("cali40all-vxlan-net", hosts)}
{_address_set("cali40all-ipam-pools", pools)}
{_address_set("cali40masq-ipam-pools", masquerading)}
    chain {RAW_CHAIN} {{
        type filter hook prerouting priority raw
        {ANTI_SPOOFING_RULE}
    }}
    chain filter-INPUT {{
        type filter hook input priority filter
        {match} jump filter-cali-INPUT
    }}
    chain filter-cali-INPUT {{
        ip saddr @{sources} counter accept comment "Allow {protocol} packets from allowed hosts"
        counter drop comment "Drop {protocol} packets from non-allowed hosts"
    }}
    chain nat-POSTROUTING {{
        type nat hook postrouting priority srcnat
        jump nat-cali-nat-outgoing
    }}
    chain nat-cali-nat-outgoing {{
        ip saddr @cali40masq-ipam-pools ip daddr != @cali40all-ipam-pools counter masquerade
    }}
}}
"""


def _address_set(name: str, members: Iterable[IPv4Network]) -> str:
    # nftables rejects overlapping elements in an interval set.
    networks = sorted(set(members), key=lambda network: network.prefixlen)
    outermost: list[IPv4Network] = []
    for network in networks:
        if not any(network.subnet_of(outer) for outer in outermost):
            outermost.append(network)
    elements = f"\n        elements = {{ {', '.join(map(str, sorted(outermost)))} }}" if outermost else ""
    return f"""\
    set {name} {{
        type ipv4_addr
        flags interval{elements}
    }}"""


class Dataplane:
    """Programs one node's kernel. `apply` blocks: call it in a thread, and never concurrently."""

    def __init__(self, netns: str) -> None:
        self._netns = netns
        self._applied = DataplaneState(None, frozenset(), "")

    def apply(self, state: DataplaneState) -> None:
        """Apply the difference between `state` and the last applied state.

        Raises:
            KernelError: a command failed; the next call retries the remaining changes.
        """
        if state.device != self._applied.device:
            if isinstance(state.device, IpipDevice):
                address = f"address replace {state.device.address}/32 dev {IPIP_DEVICE}"
                kernel.ip(self._netns, [address, f"link set {IPIP_DEVICE} mtu {state.device.mtu} up"])
            elif not self._update_mtu(state.device):
                self._set_device(state.device)
                self._applied = replace(self._applied, endpoints=frozenset())
            self._applied = replace(self._applied, device=state.device)
        if state.device is not None and state.endpoints != self._applied.endpoints:
            self._set_endpoints(state.endpoints)
            self._applied = DataplaneState(state.device, state.endpoints, self._applied.rules)
        if state.rules != self._applied.rules:
            kernel.load_rules(self._netns, TABLE, state.rules)
            self._applied = state

    def _update_mtu(self, device: TunnelDevice | None) -> bool:
        """If only the MTU differs, set it in place and return True. Recreating the device would drop its routes."""
        previous = self._applied.device
        if not isinstance(previous, TunnelDevice) or device is None or replace(previous, mtu=device.mtu) != device:
            return False
        kernel.ip(self._netns, [f"link set {TUNNEL_DEVICE} mtu {device.mtu}"])
        return True

    def _set_device(self, device: TunnelDevice | None) -> None:
        if self._applied.device is not None:
            kernel.delete_if_present("ip", self._netns, [f"link del {TUNNEL_DEVICE}"])
        if device is not None:
            # Unlike Calico, use one source port for all flows. The lab has no ECMP paths, and per-flow ports would add
            # two conntrack entries per connection on each node.
            add = (
                f"link add {TUNNEL_DEVICE} address {device.mac} mtu {device.mtu} type vxlan "
                f"id {device.vni} dstport {VXLAN_PORT} local {device.local} "
                f"srcport {VXLAN_PORT} {VXLAN_PORT + 1} nolearning"
            )
            up = f"link set {TUNNEL_DEVICE} up"
            kernel.ip(self._netns, [add, f"address add {device.address}/32 dev {TUNNEL_DEVICE}", up])

    def _set_endpoints(self, desired: frozenset[TunnelEndpoint]) -> None:
        removed = sorted(self._applied.endpoints - desired)
        if removed:
            neighbours = [f"neigh del {old.address} dev {TUNNEL_DEVICE}" for old in removed]
            kernel.delete_if_present("ip", self._netns, neighbours)
            kernel.delete_if_present(
                "bridge", self._netns, [f"fdb del {old.mac} dev {TUNNEL_DEVICE}" for old in removed]
            )
        added = sorted(desired - self._applied.endpoints)
        neighbours = [f"neigh replace {e.address} lladdr {e.mac} dev {TUNNEL_DEVICE} nud permanent" for e in added]
        kernel.ip(self._netns, neighbours)
        kernel.bridge(self._netns, [f"fdb replace {e.mac} dev {TUNNEL_DEVICE} dst {e.remote}" for e in added])
