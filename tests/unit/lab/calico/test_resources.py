"""Test the parsing and validation of Calico resources."""

from ipaddress import IPv4Network

import pytest

from meshproof.lab.calico.resources import (
    BadObjectError,
    read_all,
    read_bgp_configuration,
    read_bgp_peer,
    read_block_affinity,
    read_node,
    read_pool,
)


def test_applies_calico_defaults():
    pool = read_pool({"metadata": {"name": "p"}, "spec": {"cidr": "10.0.0.0/16"}})
    assert (pool.block_size, pool.ipip_mode, pool.disabled, pool.nat_outgoing) == (26, "Never", False, False)

    bgp = read_bgp_configuration({"metadata": {"name": "default"}, "spec": {}})
    assert (bgp.as_number, bgp.node_mesh) == (64512, True)


@pytest.mark.parametrize(
    ("spec", "confirmed"),
    [
        ({"state": "confirmed", "deleted": "false"}, True),
        ({}, True),
        ({"state": "pending"}, False),
        ({"state": "pendingDeletion"}, False),
        ({"state": "confirmed", "deleted": "true"}, False),
    ],
)
def test_reads_only_confirmed_affinities(spec, confirmed):
    affinity = read_block_affinity({"metadata": {"name": "a"}, "spec": {"node": "n", "cidr": "10.0.0.0/26"} | spec})
    assert (affinity is not None) is confirmed


@pytest.mark.parametrize(
    ("read", "obj", "message"),
    [
        (read_pool, {"kind": "IPPool", "metadata": {"name": "p"}, "spec": {}}, "IPPool/p: cidr is missing"),
        (read_pool, {"kind": "IPPool", "metadata": {"name": "p"}, "spec": {"cidr": "10.0.0.1/8"}}, "host bits"),
        (read_node, {"kind": "Node", "metadata": {"name": "n"}}, "projectcalico.org/IPv4Address is missing"),
        (read_bgp_peer, {"kind": "BGPPeer", "metadata": {"name": "b"}, "spec": {}}, "exactly one of"),
        (
            read_bgp_peer,
            {"kind": "BGPPeer", "metadata": {"name": "b"}, "spec": {"peerSelector": "x =", "nodeSelector": "all()"}},
            "selector 'x ='",
        ),
    ],
)
def test_rejects_invalid_object(read, obj, message):
    with pytest.raises(BadObjectError, match=message):
        read(obj)


def test_read_all_skips_invalid_objects():
    valid = {"metadata": {"name": "b"}, "spec": {"cidr": "10.0.0.0/16"}}
    errors = []
    pools = read_all(read_pool, [valid, {"metadata": {"name": "a"}, "spec": {}}], errors.append)
    assert [pool.cidr for pool in pools] == [IPv4Network("10.0.0.0/16")]
    assert len(errors) == 1
