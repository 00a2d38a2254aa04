"""Test pod CIDR validation in the simulated Cilium operator."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.lab.cilium.cni import device_name
from meshproof.lab.cilium.keys import parse_cilium_node
from meshproof.lab.cilium.mesh import allocation_error
from meshproof.lab.cilium.seed import cilium_node


@pytest.mark.parametrize(
    ("cidr", "expected"),
    [
        ("10.10.1.0/24", ""),
        ("10.42.1.0/24", "podCIDR 10.42.1.0/24 is not part of the cluster pool 10.10.0.0/22"),
        ("10.10.2.0/24", "podCIDR 10.10.2.0/24 overlaps with that of node b"),
    ],
)
def test_reports_allocation_errors(cidr, expected):
    pod_cidrs = {"a": [IPv4Network(cidr)], "b": [IPv4Network("10.10.2.0/24")]}
    assert allocation_error("a", pod_cidrs, [IPv4Network("10.10.0.0/22")]) == expected


def test_reads_pod_cidr_and_router_ip():
    address = IPv4Address("10.1.1.4")
    pending = parse_cilium_node(cilium_node("n", address), "", 0)
    assert (pending.pod_cidr, pending.router) == (None, None)
    pod_cidr, router = IPv4Network("10.10.0.0/24"), IPv4Address("10.10.0.1")
    allocated = parse_cilium_node(cilium_node("n", address, pod_cidr, router), "", 0)
    assert (allocated.pod_cidr, allocated.router) == (pod_cidr, router)


def test_device_names_are_unique_and_fit_ifnamsiz():
    names = {device_name({"metadata": {"uid": str(number)}}) for number in range(50)}
    assert len(names) == 50
    assert all(name.startswith("lxc") and len(name) == 15 for name in names)
