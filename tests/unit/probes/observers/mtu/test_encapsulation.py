"""Test the selection of marked probes and the parsing of marks and tunnel devices."""

from ipaddress import IPv4Address

import pytest

from meshproof.model.cni import Encapsulation
from meshproof.probes.observers.mtu import encapsulation
from meshproof.probes.runtime.probe_pods import ProbePod


def pods(**sizes):
    """Build the given number of pods per region, one per node."""
    return [
        ProbePod(region, f"{region}-{n}", "meshproof", f"probe-{region}-{n}", False, IPv4Address(n), 20257, 20257)
        for region, size in sizes.items()
        for n in range(size)
    ]


def node_pairs(pairs):
    return {frozenset((pair.source.node, pair.target.node)) for pair in pairs}


def test_probes_each_cross_region_pair_once():
    all_pods = pods(east=4, west=3, north=2)
    pairs = encapsulation.choose_pairs(all_pods)
    assert len(pairs) == len(node_pairs(pairs)) == 4 * 3 + 4 * 2 + 3 * 2
    assert all(pair.source.region != pair.target.region for pair in pairs)


def test_alternates_senders():
    directions = [(pair.source.region, pair.target.region) for pair in encapsulation.choose_pairs(pods(east=4, west=4))]
    assert directions.count(("east", "west")) == directions.count(("west", "east")) == 8


def test_marks_are_unique():
    pairs = encapsulation.choose_pairs(pods(east=4, west=3, north=2))
    assert len({pair.mark for pair in pairs}) == len(pairs)


def test_bounded_sample_includes_every_node():
    all_pods = pods(east=60, west=60, north=60)
    pairs = encapsulation.choose_pairs(all_pods)
    assert len(pairs) <= encapsulation.MAX_PAIRS
    assert {node for pair in node_pairs(pairs) for node in pair} == {pod.node for pod in all_pods}


def test_single_region_has_no_pairs():
    assert encapsulation.choose_pairs(pods(east=3)) == []


def test_extracts_complete_marks():
    probe = (0.1, b"\0\0some probe")
    injected = [(0.2, b"\0\0mark 0a1b.before.12"), (0.3, b"\0\0mark 0a1b.external.-3")]
    others, marks = encapsulation.split_crafted("0a1b", [probe, *injected])
    assert others == [probe]
    assert marks == {b"mark 0a1b.before.12", b"mark 0a1b.external.-3"}


LINKS = [
    {"name": "eth0", "kind": "", "up": True, "mac": "02:00:00:00:00:01"},
    {"name": "other0", "kind": "vxlan", "up": True, "mac": "02:00:00:00:00:02", "vni": 7, "port": 4790},
    {"name": "vxlan.calico", "kind": "vxlan", "up": True, "mac": "66:00:00:00:00:01", "vni": 4096, "port": 4789},
    {"name": "tunl0", "kind": "ipip", "up": True, "mac": "00:00:00:00"},
    {"name": "cilium_geneve", "kind": "geneve", "up": False, "mac": "02:00:00:00:00:03"},
]


def test_cni_device_sorts_first():
    devices = encapsulation.parse_tunnel_devices("east", "east-1", LINKS, Encapsulation.VXLAN)
    assert [(device.name, device.port, device.vni) for device in devices] == [
        ("vxlan.calico", 4789, 4096),
        ("other0", 4790, 7),
    ]


@pytest.mark.parametrize("vni", [0, None])
def test_wildcard_vni_becomes_none(vni):
    link = {"name": "cilium_vxlan", "kind": "vxlan", "up": True, "mac": "66:c1:00:00:00:01", "vni": vni, "port": 8472}
    (device,) = encapsulation.parse_tunnel_devices("east", "east-1", [link], Encapsulation.VXLAN)
    assert (device.vni, device.port) == (None, 8472)


def test_ipip_has_no_port_and_down_devices_are_ignored():
    (device,) = encapsulation.parse_tunnel_devices("east", "east-1", LINKS, Encapsulation.IPIP)
    assert (device.name, device.port, device.vni) == ("tunl0", None, None)
    assert encapsulation.parse_tunnel_devices("east", "east-1", LINKS, Encapsulation.GENEVE) == []
