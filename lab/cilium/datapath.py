"""Simulate Cilium's datapath on a node, with policy routing tables in place of BPF maps.

In Cilium the main table routes pod traffic to `cilium_host`, where BPF programs look up the endpoint or the tunnel.
Here two routing tables, consulted before the main table, replace those maps. A packet that matches neither reaches
`cilium_host` and is dropped, as in Cilium when there is no tunnel endpoint.
"""

import struct
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from socket import AF_INET, if_nametoindex

from meshproof.lab.cilium.state import TunnelEntry
from meshproof.lab.runtime import kernel
from meshproof.lab.topology import CILIUM_PORT, CILIUM_VNI, UNDERLAY_MTU, vtep_mac

HOST_DEVICE = "cilium_host"
NET_DEVICE = "cilium_net"
TUNNEL_DEVICE = "cilium_vxlan"
VXLAN_OVERHEAD = 50
ROUTE_MTU = UNDERLAY_MTU - VXLAN_OVERHEAD
"""The MTU in bytes of routes into the tunnel. Cilium's devices keep the underlay MTU."""

ENDPOINT_TABLE = 1001
"""Simulates the `cilium_lxc` map: local pod IP to veth."""

TUNNEL_TABLE = 1002
"""Simulates `cilium_tunnel_map`: remote pod CIDR to node IP."""

MAIN_TABLE = 254
FILTER_TABLE = "ip cilium"
POOL_SETTING = "cluster-pool-ipv4-cidr"
MTU_SETTING = "mtu"
"""The cilium-config key for the device MTU, which defaults to the underlay MTU."""

_PREFERENCES = {ENDPOINT_TABLE: 21, TUNNEL_TABLE: 22}
_IFF_NOARP = 0x80
_CLONED = 0x200
"""Marks a learned path MTU, which pyroute2 lists among the routes."""
_ENCAP_IP, _ENCAP_HEAD = 2, struct.pack("=HH", 12, 1) + CILIUM_VNI.to_bytes(8) + struct.pack("=HH", 8, 2)
"""The type and the prefix of `encap ip`, which pyroute2 leaves as bytes: LWTUNNEL_IP_ID, then LWTUNNEL_IP_DST."""


@dataclass(frozen=True)
class DatapathConfig:
    """The datapath configuration of a node.

    Attributes:
        address: its InternalIP, the tunnel endpoint.
        router: its CiliumInternalIP, the address of `cilium_host` and the pods' gateway.
        pools: the cluster's pod CIDRs, which are exempt from SNAT.
        mtu: the MTU of Cilium's devices and the pods' veth pairs.
    """

    address: IPv4Address
    pod_cidr: IPv4Network
    router: IPv4Address
    pools: tuple[IPv4Network, ...]
    mtu: int = UNDERLAY_MTU

    @property
    def route_mtu(self) -> int:
        """The MTU of routes into the tunnels."""
        return self.mtu - VXLAN_OVERHEAD


class KernelDatapath:
    """Programs the kernel of the node with InternalIP `address`.

    Methods block: call them in a thread, and never concurrently.
    """

    def __init__(self, netns: str, address: IPv4Address) -> None:
        self._netns = netns
        self._address = address
        self._local: DatapathConfig | None = None
        self._tunnels: frozenset[TunnelEntry] = frozenset()

    def set_up(self, router: IPv4Address, pod_cidr: IPv4Network, settings: Mapping[str, str]) -> None:
        """Create the node's devices, local routes and SNAT rules, unless the configuration is unchanged.

        `router` is the node's CiliumInternalIP, and `settings` the data of cilium-config.

        Raises:
            KernelError: a request failed; partial changes are rolled back.
        """
        pools = tuple(map(IPv4Network, settings.get(POOL_SETTING, str(pod_cidr)).split()))
        local = DatapathConfig(self._address, pod_cidr, router, pools, int(settings.get(MTU_SETTING) or UNDERLAY_MTU))
        if local == self._local:
            return
        self.tear_down()
        try:
            with kernel.netlink(self._netns) as net:
                _add_devices(net, local)
            kernel.load_rules(self._netns, FILTER_TABLE, packet_filter(local))
        except kernel.KernelError:
            self._delete_devices()
            raise
        self._local, self._tunnels = local, frozenset()

    def tear_down(self) -> None:
        """Delete what remains of the devices and policy routing rules that `set_up` created."""
        if self._local is not None:
            self._local = None
            self._delete_devices()

    def _delete_devices(self) -> None:
        """Delete the devices, with their routes, and the policy routing rules. The pods' veth pairs remain."""
        kernel.delete_link(self._netns, HOST_DEVICE)
        kernel.delete_link(self._netns, TUNNEL_DEVICE)
        for preference in _PREFERENCES.values():
            with suppress(kernel.KernelError), kernel.netlink(self._netns) as net:
                net.ip.rule("del", priority=preference, action="FR_ACT_TO_TBL", table=0)

    def sync(self, entries: Collection[TunnelEntry]) -> None:
        """Incrementally update the tunnel map, neighbor entries and main table routes to match `entries`.

        Raises:
            KernelError: a request failed; the next call retries the remaining changes.
        """
        if (local := self._local) is None:  # a reboot may call `tear_down` meanwhile
            return
        desired = frozenset(entries)
        removed, added = self._tunnels - desired, desired - self._tunnels
        for prefix in {entry.prefix for entry in removed} - {entry.prefix for entry in desired}:
            for table in (TUNNEL_TABLE, MAIN_TABLE):
                with suppress(kernel.KernelError), kernel.netlink(self._netns) as net:  # a fault may have deleted it
                    net.ip.route("del", dst=str(prefix), table=table)
        for node in {entry.endpoint for entry in removed} - {entry.endpoint for entry in desired}:
            with suppress(kernel.KernelError), kernel.netlink(self._netns) as net:
                net.ip.neigh("del", dst=str(node), ifindex=if_nametoindex(TUNNEL_DEVICE))
        if added:
            with kernel.netlink(self._netns) as net:
                for entry in sorted(added):
                    _add_tunnel(net, local, entry)
        self._tunnels = desired

    @property
    def mtu(self) -> int:
        """The MTU of devices on this node."""
        return self._local.mtu if self._local is not None else UNDERLAY_MTU

    def connections(self) -> int:
        """Return the number of entries in the node's conntrack table. Raises KernelError."""
        with kernel.netlink(self._netns):
            return int(Path("/proc/sys/net/netfilter/nf_conntrack_count").read_text())

    def tunnel_map(self) -> tuple[TunnelEntry, ...]:
        """Read the tunnel map from the kernel. Raises KernelError."""
        return tunnel_map(self._netns)


def _add_devices(net: kernel.Netlink, local: DatapathConfig) -> None:
    """Create a node's devices, local routes and policy routing rules."""
    mtu, router, no_arp = local.mtu, local.router, {"flags": _IFF_NOARP, "change": _IFF_NOARP}
    net.ip.link("add", ifname=HOST_DEVICE, kind="veth", mtu=mtu, peer={"ifname": NET_DEVICE, "mtu": mtu})
    for device, address in ((NET_DEVICE, None), (HOST_DEVICE, IPv4Interface(router))):
        net.ip.link("set", index=if_nametoindex(device), **no_arp)
        net.set_up(device, address)
    vxlan = {"vxlan_collect_metadata": 1, "vxlan_learning": 0, "vxlan_port": CILIUM_PORT}
    net.ip.link("add", ifname=TUNNEL_DEVICE, kind="vxlan", address=vtep_mac(local.address), mtu=mtu, **vxlan)
    net.set_up(TUNNEL_DEVICE)
    net.set_route(f"{router}/32", HOST_DEVICE, proto="kernel")
    net.set_route(local.pod_cidr, HOST_DEVICE, router, proto="kernel", prefsrc=str(router))
    for table, preference in _PREFERENCES.items():
        net.ip.rule("add", priority=preference, table=table)


def _add_tunnel(net: kernel.Netlink, local: DatapathConfig, entry: TunnelEntry) -> None:
    """Add a tunnel's neighbor entry, tunnel map entry and main table route."""
    node, common = entry.endpoint, {"prefsrc": str(local.router), "metrics": {"mtu": local.route_mtu}}
    tunnel = {"table": TUNNEL_TABLE, "flags": ["onlink"], "encap_type": _ENCAP_IP, "encap": _ENCAP_HEAD + node.packed}
    index = if_nametoindex(TUNNEL_DEVICE)
    net.ip.neigh("replace", dst=str(node), lladdr=vtep_mac(node), ifindex=index, state="permanent")
    net.set_route(entry.prefix, TUNNEL_DEVICE, node, **tunnel, **common)
    net.set_route(entry.prefix, HOST_DEVICE, local.router, proto="kernel", **common)


def packet_filter(local: DatapathConfig) -> str:
    """Render a node's nftables table: Cilium's two SNAT rules, and a rule that replaces BPF source IP verification.

    Pod traffic that leaves the mesh gets the node IP as its source. Node traffic that enters a tunnel gets the node's
    CiliumInternalIP, so that replies return through the tunnel. Both rules precede kube-proxy's masquerade rule, which
    would give tunneled traffic the node IP.
    """
    pools = ", ".join(map(str, local.pools))
    return f"""\
table {FILTER_TABLE} {{
    chain PREROUTING_raw {{
        type filter hook prerouting priority raw
        iifname "lxc*" fib saddr . iif oif 0 counter drop comment "Invalid source ip"
    }}
    chain POSTROUTING {{
        type nat hook postrouting priority srcnat - 1
        jump CILIUM_POST_nat
    }}
    chain CILIUM_POST_nat {{
        ip saddr {local.pod_cidr} ip daddr != {{ {pools} }} oifname != "cilium_*" counter masquerade \
comment "cilium masquerade non-cluster"
        ip saddr != {local.pod_cidr} oifname "{TUNNEL_DEVICE}" counter snat to {local.router} \
comment "cilium host->cluster masquerade"
    }}
}}
"""


def tunnel_map(netns: str) -> tuple[TunnelEntry, ...]:
    """Read a node's tunnel map from the kernel, including changes made by faults. Raises KernelError."""
    entries = []
    with kernel.netlink(netns) as net:
        for route in net.ip.route("dump", family=AF_INET, table=TUNNEL_TABLE):
            if route.get("encap_type") == _ENCAP_IP and not route["flags"] & _CLONED:
                endpoint = bytes.fromhex(route.get("encap").replace(":", ""))[len(_ENCAP_HEAD) :][:4]
                entries.append(TunnelEntry(IPv4Network((route.get("dst"), route["dst_len"])), IPv4Address(endpoint)))
    return tuple(sorted(entries))
