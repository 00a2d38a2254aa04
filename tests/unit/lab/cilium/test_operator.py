"""Test pod CIDR allocation and validation in the simulated Cilium operator."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.lab.cilium.cni import NodeAddressing, device_name, node_addressing
from meshproof.lab.cilium.operator import ClusterPool, NodeAllocation, allocation_error, read_allocation, read_pool
from meshproof.lab.cilium.seed import cilium_node

POOL = ClusterPool((IPv4Network("10.10.0.0/22"),), 24)


def allocation(node, *cidrs):
    return NodeAllocation(node, tuple(map(IPv4Network, cidrs)))


def test_reads_pool_from_config():
    data = {"cluster-pool-ipv4-cidr": "10.10.0.0/22", "cluster-pool-ipv4-mask-size": "24"}
    assert read_pool({"data": data}) == POOL


def test_allocates_first_free_cidr():
    assert POOL.first_free([]) == IPv4Network("10.10.0.0/24")
    assert POOL.first_free([IPv4Network("10.10.0.0/23")]) == IPv4Network("10.10.2.0/24")
    assert POOL.first_free([IPv4Network("10.10.0.0/16")]) is None


@pytest.mark.parametrize(
    ("local", "others", "expected"),
    [
        (allocation("a", "10.10.1.0/24"), [allocation("b", "10.10.2.0/24")], ""),
        (allocation("a", "10.42.1.0/24"), [], "not part of the cluster pool"),
        (allocation("a", "10.10.1.0/24"), [allocation("b", "10.10.1.0/24")], "overlaps with that of node b"),
        (allocation("a"), [allocation("b", "10.10.0.0/22")], "no CIDR of size /24 is left"),
        (allocation("a"), [], ""),
    ],
)
def test_reports_allocation_errors(local, others, expected):
    error = allocation_error(local, [local, *others], POOL)
    assert expected in error
    assert bool(error) == bool(expected)


def test_reads_pod_cidr_and_router_ip():
    address = IPv4Address("10.1.1.4")
    assert node_addressing(cilium_node("n", address)) is None
    allocated = cilium_node("n", address, IPv4Network("10.10.0.0/24"), IPv4Address("10.10.0.1"))
    assert node_addressing(allocated) == NodeAddressing(IPv4Network("10.10.0.0/24"), IPv4Address("10.10.0.1"))
    assert read_allocation(allocated) == allocation("n", "10.10.0.0/24")


def test_device_names_are_unique_and_fit_ifnamsiz():
    names = {device_name({"metadata": {"uid": str(number)}}) for number in range(50)}
    assert len(names) == 50
    assert all(name.startswith("lxc") and len(name) == 15 for name in names)
