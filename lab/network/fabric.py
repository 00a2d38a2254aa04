"""Build the lab's underlay over netlink: VPC routers, peerings, node links and internet gateways.

A VPC is a network namespace with a bridge for its nodes, and veth links to its peers and the internet. A device is
named after its remote end, and its alias is the cloud's name for that instance, peering or gateway.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from socket import if_nametoindex
from typing import Any

from meshproof.lab.network import cloud
from meshproof.lab.network.cloud import SUBNET_BRIDGE
from meshproof.lab.runtime import kernel, netns
from meshproof.lab.topology import (
    ADMIN_ADDRESS,
    EGRESS,
    INTERNET,
    UNAUTHORIZED_ADDRESS,
    UNDERLAY_MTU,
    LabRegion,
    LabTopology,
)
from meshproof.model.plan import Encapsulation

NODE_INTERFACE = "eth0"

PEERING_RATE = "300mbit"
"""Without a rate limit, pod throughput relative to node throughput would measure only CPU speed."""
IPIP_PEERING_RATE = "30mbit"
"""What the TUN relay, which stands in for a missing ipip module, can carry for all regions at once."""

_WORKERS = 4
_GATEWAY_LINKS = int(IPv4Address("169.254.200.0"))

_SYSCTLS = {
    "net/ipv4/ip_forward": "1",
    # Strict reverse path filtering would turn a wrong route into an unexplained drop.
    "net/ipv4/conf/all/rp_filter": "0",
    "net/ipv4/conf/default/rp_filter": "0",
    "net/ipv4/conf/all/send_redirects": "0",
    "net/ipv4/conf/default/send_redirects": "0",
    # Concurrent traceroutes need every ICMP Time Exceeded.
    "net/ipv4/icmp_ratelimit": "0",
    # Avoid router solicitations and duplicate address detection on hundreds of links.
    "net/ipv6/conf/all/disable_ipv6": "1",
    "net/ipv6/conf/default/disable_ipv6": "1",
    # Unprivileged ICMP echo sockets, as container runtimes allow them.
    "net/ipv4/ping_group_range": "0 2147483647",
}


@dataclass(frozen=True)
class GatewayLink:
    """The /30 link between a VPC router and the internet."""

    region: str
    router_address: IPv4Interface
    internet_address: IPv4Interface


def gateway_links(topology: LabTopology) -> tuple[GatewayLink, ...]:
    """Return the internet gateway link of each region."""
    return tuple(
        GatewayLink(
            region.name,
            IPv4Interface((_GATEWAY_LINKS + 4 * region.index + 1, 30)),
            IPv4Interface((_GATEWAY_LINKS + 4 * region.index + 2, 30)),
        )
        for region in topology.regions
    )


def namespaces(topology: LabTopology) -> tuple[str, ...]:
    """Return the network namespaces of the routers, the nodes and the internet."""
    return (
        *(region.router for region in topology.regions),
        *(node.netns for node in topology.nodes),
        INTERNET,
    )


def build(topology: LabTopology) -> None:
    """Create the fabric's namespaces in /run/netns and configure them.

    Raises:
        KernelError: a netlink request or command failed.
        OSError: a namespace could not be created.
    """
    for name in namespaces(topology):
        netns.create(name)
        with netns.inside(name):
            for key, value in _SYSCTLS.items():
                _write_sysctl(key, value)
    for region in topology.regions:
        _create_links(topology, region)
    _configure_internet(topology)
    for region in topology.regions:
        _configure_router(topology, region)
        for node in region.nodes:
            subnet = region.subnet_of(node)
            with netlink(node.netns) as ip:
                _configure_interface(ip, NODE_INTERFACE, IPv4Interface((node.address, subnet.prefixlen)))
                _add_route(ip, gateway=str(subnet[1]))
    with ThreadPoolExecutor(_WORKERS) as pool:
        list(pool.map(partial(_load_rules, topology), topology.regions))
        list(pool.map(partial(_limit_peerings, topology), topology.regions))


@contextmanager
def netlink(namespace: str) -> Iterator[Any]:
    """Enter a network namespace and yield a `pyroute2.IPRoute`. Raises KernelError if a request fails."""
    from pyroute2 import IPRoute, NetlinkError  # lazy: slow to import, and only one process needs it

    with netns.inside(namespace), IPRoute(groups=0) as ip:
        try:
            yield ip
        except NetlinkError as error:
            raise kernel.KernelError(f"in {namespace}: netlink request failed: {error}") from error


def peering_ends(topology: LabTopology, region: LabRegion) -> Iterator[tuple[LabRegion, IPv4Interface, IPv4Interface]]:
    """Yield (peer region, local address, peer address) for each of the region's peerings."""
    for peering, other in zip(topology.peerings_of(region.name), topology.neighbours(region.name), strict=True):
        ends = (peering.a_address, peering.b_address)
        local, remote = ends if region.name == peering.a else reversed(ends)
        yield other, local, remote


def _create_links(topology: LabTopology, region: LabRegion) -> None:
    """Create the router's bridge and links. Side `a` creates a peering's veth pair; `wide_area` joins TAP devices."""
    pairs = [(node.alias, NODE_INTERFACE, node.netns, topology.node_mtu) for node in region.nodes]
    for each in topology.peerings_of(region.name):
        other = each.b if each.a == region.name else each.a
        if topology.wide_area:
            settings = f"mtu {topology.node_mtu} txqueuelen 20000"  # the queue holds a burst of probes
            kernel.ip(region.router, [f"tuntap add {other} mode tap", f"link set {other} {settings}"])
        elif each.a == region.name:
            pairs.append((other, region.name, topology.region(other).router, topology.node_mtu))
    pairs.append((INTERNET, region.name, INTERNET, UNDERLAY_MTU))
    with netlink(region.router) as ip:
        ip.link("add", ifname=SUBNET_BRIDGE, kind="bridge", br_mcast_snooping=0)
        for name, peer_name, peer_namespace, mtu in pairs:
            with netns.path(peer_namespace).open() as namespace:
                peer = {"ifname": peer_name, "mtu": mtu, "net_ns_fd": namespace.fileno()}
                ip.link("add", ifname=name, kind="veth", mtu=mtu, peer=peer)


def _configure_router(topology: LabTopology, region: LabRegion) -> None:
    """Configure the router's interfaces and routes, and blackhole the unused part of the VPC CIDR."""
    gateway = gateway_links(topology)[region.index]
    with netlink(region.router) as ip:
        for subnet in region.plan.node_cidrs:
            _configure_interface(ip, SUBNET_BRIDGE, IPv4Interface((subnet[1], subnet.prefixlen)))
        bridge = if_nametoindex(SUBNET_BRIDGE)
        for node in region.nodes:
            ip.link("set", index=if_nametoindex(node.alias), ifalias=node.name, master=bridge, state="up")
        _configure_interface(ip, INTERNET, gateway.router_address, ifalias=cloud.gateway_name(topology, region.name))
        _add_route(ip, gateway=str(gateway.internet_address.ip))
        _add_route(ip, dst=str(region.plan.network), type="blackhole")
        for other, local, remote in peering_ends(topology, region):
            _configure_interface(ip, other.name, local, ifalias=cloud.peering_name(topology, region.name, other.name))
            _add_route(ip, dst=str(other.plan.network), gateway=str(remote.ip))


def _configure_internet(topology: LabTopology) -> None:
    """Configure the external hosts, with routes to the instances' public addresses only."""
    with netlink(INTERNET) as ip:
        for address in (EGRESS.address, ADMIN_ADDRESS, UNAUTHORIZED_ADDRESS):
            _configure_interface(ip, "lo", IPv4Interface(address))
        for link, region in zip(gateway_links(topology), topology.regions, strict=True):
            _configure_interface(ip, link.region, link.internet_address)
            # ssh and kubectl do not bind a source address.
            _add_route(ip, dst=str(region.public_cidr), gateway=str(link.router_address.ip), prefsrc=str(ADMIN_ADDRESS))


def _configure_interface(ip: Any, device: str, address: IPv4Interface, **attributes: str) -> None:
    index = if_nametoindex(device)
    ip.addr("add", index=index, address=str(address.ip), prefixlen=address.network.prefixlen)
    ip.link("set", index=index, state="up", **attributes)


def _add_route(ip: Any, **attributes: str) -> None:
    ip.route("add", proto="boot", **attributes)  # match `ip route add`, which faults use to restore routes


def _write_sysctl(key: str, value: str) -> None:
    file = Path("/proc/sys", key)
    try:
        file.write_text(value)
    except FileNotFoundError:
        if not key.startswith("net/ipv6/"):  # the kernel may lack IPv6
            raise


def _limit_peerings(topology: LabTopology, region: LabRegion) -> None:
    rate = IPIP_PEERING_RATE if topology.encapsulation is Encapsulation.IPIP else PEERING_RATE
    kernel.tc(
        region.router,
        (
            f"qdisc add dev {other.name} root tbf rate {rate} burst 128kb latency 50ms"
            for other in topology.neighbours(region.name)
        ),
    )


def _load_rules(topology: LabTopology, region: LabRegion) -> None:
    kernel.load_tables(region.router, cloud.tables(topology, region))
