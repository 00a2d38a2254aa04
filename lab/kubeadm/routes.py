"""Native routing: pod and service CIDRs in the route tables of the VPC routers."""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.network.fabric import peering_ends
from meshproof.lab.runtime.kernel import netlink
from meshproof.lab.topology import LabRegion, LabTopology


def vpc_routes(topology: LabTopology, region: LabRegion) -> Iterator[tuple[IPv4Network, IPv4Address]]:
    """Yield (destination, next hop) pairs. The first node's kube-proxy serves the region's ClusterIPs."""
    yield from ((node.block, node.address) for node in region.nodes)
    yield region.plan.service_cidr, region.nodes[0].address
    for other, _, peer_address in peering_ends(topology, region):
        yield other.plan.pod_cidr, peer_address.ip
        yield other.plan.service_cidr, peer_address.ip


def add_routes(topology: LabTopology) -> None:
    """Add the routes to the VPC routers; call after `fabric.build`."""
    for region in topology.regions:
        with netlink(region.router) as router:
            for destination, next_hop in vpc_routes(topology, region):
                router.set_route(destination, via=next_hop, proto="static")
