"""Build the lab's underlay over netlink: VPC routers, peerings, node links and internet gateways.

A VPC is a network namespace with a bridge for its nodes, and veth links to its peers and the internet. A device is
named after its remote end, and its alias is the cloud's name for that instance, peering or gateway.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from socket import if_nametoindex

from meshproof.lab.network import cloud
from meshproof.lab.network.cloud import SUBNET_BRIDGE
from meshproof.lab.runtime import kernel, netns
from meshproof.lab.topology import (
    ADMIN_ADDRESS,
    EGRESS,
    INTERNET,
    RESOLVER,
    UNAUTHORIZED_ADDRESS,
    UNDERLAY_MTU,
    LabRegion,
    LabTopology,
)
from meshproof.model.cni import Encapsulation

NODE_INTERFACE = "eth0"

PEERING_RATE = 300_000_000
"""In bit/s. Without a rate limit, pod throughput relative to node throughput would measure only CPU speed."""
IPIP_PEERING_RATE = 30_000_000
"""The rate in bit/s that the TUN relay, which stands in for a missing ipip module, carries for all regions at once."""

_GATEWAY_LINKS = int(IPv4Address("169.254.200.0"))

_SYSCTLS = {
    "net/ipv4/ip_forward": "1",
    # Strict reverse path filtering would turn a wrong route into an unexplained drop.
    "net/ipv4/conf/all/rp_filter": "0",
    "net/ipv4/conf/default/rp_filter": "0",
    "net/ipv4/conf/all/send_redirects": "0",
    "net/ipv4/conf/default/send_redirects": "0",
    # Avoid router solicitations and duplicate address detection on hundreds of links.
    "net/ipv6/conf/all/disable_ipv6": "1",
    "net/ipv6/conf/default/disable_ipv6": "1",
    # Unprivileged ICMP echo sockets, as container runtimes allow them.
    "net/ipv4/ping_group_range": "0 2147483647",
}
_CLOUD_SYSCTLS = {"net/ipv4/icmp_ratelimit": "0"}
"""Sysctls with which routers and the internet answer every traceroute. Nodes keep Linux's limit on ICMP errors."""


def _gateway_link(region: LabRegion) -> tuple[IPv4Interface, IPv4Interface]:
    """Return the router's and the internet's address on the /30 link between them."""
    network = _GATEWAY_LINKS + 4 * region.index
    return IPv4Interface((network + 1, 30)), IPv4Interface((network + 2, 30))


def namespaces(topology: LabTopology) -> tuple[str, ...]:
    """Return the network namespaces of the routers, the nodes and the internet."""
    return (
        *(region.router for region in topology.regions),
        *(node.netns for node in topology.nodes),
        INTERNET,
    )


def build(topology: LabTopology) -> None:
    """Create the network namespaces of the lab's VPC routers, nodes and internet, and connect them.

    Raises:
        KernelError: a netlink request or command failed.
        OSError: a namespace could not be created.
    """
    nodes = {node.netns for node in topology.nodes}
    for name in namespaces(topology):
        netns.create(name)
        with netns.inside(name):
            for key, value in (_SYSCTLS if name in nodes else _SYSCTLS | _CLOUD_SYSCTLS).items():
                _write_sysctl(key, value)
    for region in topology.regions:
        _create_links(topology, region)
    _configure_internet(topology)
    for region in topology.regions:
        _configure_router(topology, region)
        for node in region.nodes:
            subnet = region.subnet_of(node)
            with kernel.netlink(node.netns) as net:
                net.set_up(NODE_INTERFACE, IPv4Interface((node.address, subnet.prefixlen)))
                net.set_route("default", via=subnet[1])
        kernel.load_tables(region.router, cloud.tables(topology, region))


def peering_ends(topology: LabTopology, region: LabRegion) -> Iterator[tuple[LabRegion, IPv4Interface, IPv4Interface]]:
    """Yield (peer region, local address, peer address) for each of the region's peerings."""
    for peering, other in zip(topology.peerings_of(region.name), topology.neighbours(region.name), strict=True):
        ends = (peering.a_address, peering.b_address)
        local, remote = ends if region.name == peering.a else reversed(ends)
        yield other, local, remote


def _create_links(topology: LabTopology, region: LabRegion) -> None:
    """Create a VPC router's bridge and its links to the region's nodes, the peered VPCs and the internet.

    A peering is one veth pair, created in the call for the region `peering.a`. In a lab with wide-area delays, each
    side gets a TAP device instead, and the module `wide_area` relays frames between them.
    """
    with kernel.netlink(region.router) as net:
        net.ip.link("add", ifname=SUBNET_BRIDGE, kind="bridge", br_mcast_snooping=0)
        for node in region.nodes:
            net.add_veth(node.alias, NODE_INTERFACE, node.netns, topology.node_mtu)
        for peering in topology.peerings_of(region.name):
            other = peering.b if peering.a == region.name else peering.a
            if topology.wide_area:
                net.ip.link("add", ifname=other, kind="tuntap", mode="tap", ifr={"no_pi": 1})
                net.set_up(other, mtu=topology.node_mtu, txqlen=20000)  # the queue holds a burst of probes
            elif peering.a == region.name:
                net.add_veth(other, region.name, topology.region(other).router, topology.node_mtu)
        net.add_veth(INTERNET, region.name, INTERNET, UNDERLAY_MTU)


def _configure_router(topology: LabTopology, region: LabRegion) -> None:
    """Configure the router's interfaces and routes, and blackhole the unused part of the VPC CIDR."""
    router_address, internet_address = _gateway_link(region)
    rate = IPIP_PEERING_RATE if topology.encapsulation is Encapsulation.IPIP else PEERING_RATE
    with kernel.netlink(region.router) as net:
        for subnet in region.plan.node_cidrs:
            net.set_up(SUBNET_BRIDGE, IPv4Interface((subnet[1], subnet.prefixlen)))
        bridge = if_nametoindex(SUBNET_BRIDGE)
        for node in region.nodes:
            net.set_up(node.alias, ifalias=node.name, master=bridge)
        net.set_up(INTERNET, router_address, ifalias=cloud.gateway_name(topology, region.name))
        net.set_route("default", via=internet_address.ip)
        net.set_route(region.plan.network, type="blackhole")
        for other, local, remote in peering_ends(topology, region):
            net.set_up(other.name, local, ifalias=cloud.peering_name(topology, region.name, other.name))
            net.set_route(other.plan.network, via=remote.ip)
            net.ip.tc("add", "tbf", if_nametoindex(other.name), rate=rate // 8, burst=128 << 10, latency="50ms")


def _configure_internet(topology: LabTopology) -> None:
    """Give the `internet` namespace the external hosts' IPs, and routes to the nodes' public addresses only."""
    with kernel.netlink(INTERNET) as net:
        for address in (EGRESS.address, ADMIN_ADDRESS, UNAUTHORIZED_ADDRESS, RESOLVER):
            net.set_up("lo", IPv4Interface(address))
        for region in topology.regions:
            router_address, internet_address = _gateway_link(region)
            net.set_up(region.name, internet_address)
            # ssh and kubectl do not bind a source address.
            net.set_route(region.public_cidr, via=router_address.ip, prefsrc=str(ADMIN_ADDRESS))


def _write_sysctl(key: str, value: str) -> None:
    file = Path("/proc/sys", key)
    try:
        file.write_text(value)
    except FileNotFoundError:
        if not key.startswith("net/ipv6/"):  # the kernel may lack IPv6
            raise


def add_native_routes(topology: LabTopology) -> None:
    """Add routes for all pod and service CIDRs to the VPC routers. ClusterIPs go to their region's first node.

    Call it after `build`. The kube-proxy of that first node serves the ClusterIPs.
    """
    for region in topology.regions:
        routes = {node.block: node.address for node in region.nodes}
        routes[region.plan.service_cidr] = region.nodes[0].address
        for other, _, peer_address in peering_ends(topology, region):
            routes[other.plan.pod_cidr] = routes[other.plan.service_cidr] = peer_address.ip
        with kernel.netlink(region.router) as router:
            for destination, next_hop in routes.items():
                router.set_route(destination, via=next_hop, proto="static")
