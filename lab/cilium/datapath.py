"""Simulate Cilium's datapath on a node, with policy routing tables in place of BPF maps.

In Cilium the main table routes pod traffic to `cilium_host`, where BPF programs look up the endpoint or the tunnel.
Here two routing tables, consulted before the main table, replace those maps. A packet that matches neither reaches
`cilium_host` and is dropped, as in Cilium when there is no tunnel endpoint.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from meshproof.lab.cilium.state import TunnelEntry
from meshproof.lab.runtime import kernel
from meshproof.lab.topology import CILIUM_PORT, CILIUM_VNI, UNDERLAY_MTU, vtep_mac

HOST_DEVICE = "cilium_host"
NET_DEVICE = "cilium_net"
TUNNEL_DEVICE = "cilium_vxlan"
VXLAN_OVERHEAD = 50
ROUTE_MTU = UNDERLAY_MTU - VXLAN_OVERHEAD
"""Cilium's devices keep the underlay MTU; the VXLAN overhead is subtracted from the route MTU."""

ENDPOINT_TABLE = 1001
"""Simulates the `cilium_lxc` map: local pod IP to veth."""

TUNNEL_TABLE = 1002
"""Simulates `cilium_tunnel_map`: remote pod CIDR to node IP."""

FILTER_TABLE = "ip cilium"
POOL_SETTING = "cluster-pool-ipv4-cidr"
MTU_SETTING = "mtu"
"""The cilium-config key for the device MTU, which defaults to the underlay MTU."""

_PREFERENCES = {ENDPOINT_TABLE: 21, TUNNEL_TABLE: 22}
_TEAR_DOWN = (
    f"link del {HOST_DEVICE}",
    f"link del {TUNNEL_DEVICE}",
    *(f"rule del preference {preference}" for preference in _PREFERENCES.values()),
)
"""Reverts `setup_commands`. Routes are deleted with their devices, and the pods' veth pairs remain."""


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
            KernelError: a command failed; partial changes are rolled back.
        """
        pools = tuple(map(IPv4Network, settings.get(POOL_SETTING, str(pod_cidr)).split()))
        local = DatapathConfig(self._address, pod_cidr, router, pools, int(settings.get(MTU_SETTING) or UNDERLAY_MTU))
        if local == self._local:
            return
        self.tear_down()
        try:
            kernel.ip(self._netns, setup_commands(local))
            kernel.load_rules(self._netns, FILTER_TABLE, packet_filter(local))
        except kernel.KernelError:
            kernel.delete_if_present("ip", self._netns, _TEAR_DOWN)
            raise
        self._local, self._tunnels = local, frozenset()

    def tear_down(self) -> None:
        """Delete what remains of the devices and policy routing rules that `set_up` created."""
        if self._local is not None:
            self._local = None
            kernel.delete_if_present("ip", self._netns, _TEAR_DOWN)

    def sync(self, entries: Collection[TunnelEntry]) -> None:
        """Incrementally update the tunnel map, neighbor entries and main table routes to match `entries`.

        Raises:
            KernelError: a command failed; the next call retries the remaining changes.
        """
        if (local := self._local) is None:  # a reboot may call `tear_down` meanwhile
            return
        desired = frozenset(entries)
        removed, added = self._tunnels - desired, desired - self._tunnels
        prefixes = {entry.prefix for entry in desired}
        commands = [command for entry in removed if entry.prefix not in prefixes for command in remove_tunnel(entry)]
        commands += [f"neigh del {node} dev {TUNNEL_DEVICE}" for node in _node_ips(removed) - _node_ips(desired)]
        if commands:
            kernel.delete_if_present("ip", self._netns, commands)
        kernel.ip(self._netns, [command for entry in sorted(added) for command in add_tunnel(local, entry)])
        self._tunnels = desired

    @property
    def mtu(self) -> int:
        """The MTU of devices on this node."""
        return self._local.mtu if self._local is not None else UNDERLAY_MTU

    def tunnel_map(self) -> tuple[TunnelEntry, ...]:
        """Read the tunnel map from the kernel. Raises KernelError."""
        return tunnel_map(self._netns)


def setup_commands(local: DatapathConfig) -> tuple[str, ...]:
    """Return the `ip` commands that create a node's devices, local routes and policy routing rules."""
    return (
        f"link add {HOST_DEVICE} mtu {local.mtu} arp off type veth peer name {NET_DEVICE} mtu {local.mtu}",
        f"link set {NET_DEVICE} arp off up",
        f"link set {HOST_DEVICE} up",
        f"address add {local.router}/32 dev {HOST_DEVICE}",
        f"link add {TUNNEL_DEVICE} address {vtep_mac(local.address)} mtu {local.mtu} type vxlan external "
        f"dstport {CILIUM_PORT}",
        f"link set {TUNNEL_DEVICE} up",
        f"route add {local.router} dev {HOST_DEVICE} proto kernel scope link",
        f"route add {local.pod_cidr} via {local.router} dev {HOST_DEVICE} proto kernel src {local.router}",
        *(f"rule add preference {preference} lookup {table}" for table, preference in _PREFERENCES.items()),
    )


def add_tunnel(local: DatapathConfig, entry: TunnelEntry) -> tuple[str, ...]:
    """Return the `ip` commands that add a tunnel's neighbor entry, tunnel map entry and main table route."""
    pod_cidr, node = entry.prefix, entry.endpoint
    return (
        f"neigh replace {node} lladdr {vtep_mac(node)} dev {TUNNEL_DEVICE} nud permanent",
        f"route replace {pod_cidr} table {TUNNEL_TABLE} encap ip id {CILIUM_VNI} dst {node} "
        f"via {node} dev {TUNNEL_DEVICE} onlink src {local.router} mtu {local.route_mtu}",
        f"route replace {pod_cidr} via {local.router} dev {HOST_DEVICE} proto kernel src {local.router} "
        f"mtu {local.route_mtu}",
    )


def remove_tunnel(entry: TunnelEntry) -> tuple[str, ...]:
    """Return the `ip` commands that delete a tunnel map entry and its main table route."""
    return f"route del {entry.prefix} table {TUNNEL_TABLE}", f"route del {entry.prefix} dev {HOST_DEVICE}"


def _node_ips(entries: Collection[TunnelEntry]) -> set[IPv4Address]:
    return {entry.endpoint for entry in entries}


def packet_filter(local: DatapathConfig) -> str:
    """Render a node's nftables table: Cilium's two SNAT rules, and a rule that replaces BPF source IP verification.

    Pod traffic that leaves the mesh is translated to the node IP. Node traffic that enters a tunnel is translated to
    the router IP, so that replies return through the tunnel. Both rules precede kube-proxy's masquerade rule, which
    would use the node IP for the latter.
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
    command = ["ip", "-n", netns, "-json", "-4", "route", "show", "table", str(TUNNEL_TABLE)]
    result = subprocess.run(command, capture_output=True, text=True)
    if result.returncode:
        # A routing table does not exist until its first route is added.
        if "does not exist" in result.stderr:
            return ()
        raise kernel.KernelError(f"in {netns}: table {TUNNEL_TABLE} cannot be read: {result.stderr.strip()}")
    rows = json.loads(result.stdout, object_pairs_hook=_rename_duplicates)
    return tuple(
        sorted(
            TunnelEntry(IPv4Network(row["dst"]), IPv4Address(row["encap dst"]))
            for row in rows
            if row.get("encap") == "ip"
        )
    )


def _rename_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Keep duplicate JSON keys: iproute2 emits "dst" for the route and then again for the tunnel endpoint."""
    obj: dict[str, Any] = {}
    for key, value in pairs:
        obj[f"encap {key}" if key in obj else key] = value
    return obj
