"""Simulate Felix's dataplane: a node's IP-in-IP device and nftables table."""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from meshproof.lab.calico.birdconfig import IPIP_DEVICE
from meshproof.lab.calico.resources import CalicoCluster, CalicoNode
from meshproof.lab.runtime import kernel

TABLE = "ip calico"
RAW_CHAIN = "raw-PREROUTING"
ANTI_SPOOFING_RULE = 'iifname "cali*" fib saddr . iif oif 0 counter drop comment "Drop spoofed packets from workloads"'
"""The reverse-path filter rule of that chain, which drops pod packets with a spoofed source."""


@dataclass(frozen=True)
class DataplaneState:
    """The state of a node's kernel: the address and MTU of `tunl0`, and the nftables table."""

    address: IPv4Address
    mtu: int
    rules: str


def desired_state(cluster: CalicoCluster, node: CalicoNode) -> DataplaneState:
    """Compute a node's kernel state from the Calico resources."""
    return DataplaneState(node.tunnel_address, cluster.felix.ipip_mtu, filter_table(cluster))


def filter_table(cluster: CalicoCluster) -> str:
    """Render the nftables table for the cluster's nodes, with Felix's set and chain names."""
    local_nodes = [IPv4Network(node.address.ip) for node in cluster.nodes]
    hosts = [*local_nodes, *cluster.felix.external_nodes]
    pools = [pool.cidr for pool in cluster.pools]
    masquerading = [pool.cidr for pool in cluster.pools if pool.nat_outgoing]
    return f"""\
table {TABLE} {{
{_address_set("cali40all-hosts-net", hosts)}
{_address_set("cali40all-ipam-pools", pools)}
{_address_set("cali40masq-ipam-pools", masquerading)}
    chain {RAW_CHAIN} {{
        type filter hook prerouting priority raw
        {ANTI_SPOOFING_RULE}
    }}
    chain filter-INPUT {{
        type filter hook input priority filter
        ip protocol 4 jump filter-cali-INPUT
    }}
    chain filter-cali-INPUT {{
        ip saddr @cali40all-hosts-net counter accept comment "Allow IPIP packets from allowed hosts"
        counter drop comment "Drop IPIP packets from non-allowed hosts"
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
    """Programs one node's kernel, where `tunl0` exists. `apply` blocks: call it in a thread, and never concurrently."""

    def __init__(self, netns: str) -> None:
        self._netns = netns
        self._device: tuple[IPv4Address, int] | None = None
        self._rules = ""

    def apply(self, state: DataplaneState) -> None:
        """Apply the difference between `state` and the last applied state.

        Raises:
            KernelError: a command failed; the next call retries the remaining changes.
        """
        if (state.address, state.mtu) != self._device:
            with kernel.netlink(self._netns) as net:
                net.set_up(IPIP_DEVICE, IPv4Interface(state.address), mtu=state.mtu)
            self._device = state.address, state.mtu
        if state.rules != self._rules:
            kernel.load_rules(self._netns, TABLE, state.rules)
            self._rules = state.rules
