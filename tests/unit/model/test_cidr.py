"""Longest-prefix match and overlap detection, compared with brute force."""

from ipaddress import IPv4Address, IPv4Network
from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from meshproof.model.cidr import CidrIndex, PrefixTable, find_overlaps
from meshproof.model.facts import Addressing, IpamBlock
from meshproof.suites.routing.test_convergence import find_free_block
from tests.topologies import aws_calico

# A small space, so that prefixes really nest and collide.
networks = st.builds(
    lambda base, length: IPv4Network((0x0A000000 | base << 16 | base, length), strict=False),
    st.integers(0, 255),
    st.integers(8, 32),
)


@given(st.lists(networks, max_size=30), networks)
def test_index_equals_brute_force(cidrs, prefix):
    assert CidrIndex(cidrs).overlaps(prefix) == any(map(prefix.overlaps, cidrs))


@given(st.lists(networks, max_size=30), networks)
def test_longest_match_equals_brute_force(entries, prefix):
    table = PrefixTable((entry, entry) for entry in entries)
    supernets = [entry for entry in entries if prefix.subnet_of(entry)]
    actual = table.longest(prefix)
    if not supernets:
        assert not actual
    else:
        best = max(supernets, key=lambda entry: entry.prefixlen)
        assert list(actual) == [entry for entry in entries if entry == best]


@given(st.lists(networks, max_size=30))
def test_overlaps_equal_brute_force(entries):
    labelled = list(enumerate(entries))
    expected = {frozenset((a, b)) for (a, first), (b, second) in combinations(labelled, 2) if first.overlaps(second)}
    actual = find_overlaps((entry, label) for label, entry in labelled)
    assert {frozenset((a, b)) for (_, a), (_, b) in actual} == expected
    assert all(narrow.subnet_of(wide) for (wide, _), (narrow, _) in actual)


def test_address_lookup():
    table = PrefixTable([(IPv4Network("10.0.0.0/8"), "wide"), (IPv4Network("10.1.0.0/16"), "narrow")])
    assert table.longest(IPv4Address("10.1.2.3")) == ["narrow"]
    assert table.longest(IPv4Address("10.2.2.3")) == ["wide"]
    assert not table.longest(IPv4Address("11.0.0.1"))


def test_a_prefix_may_have_several_values():
    table = PrefixTable([(IPv4Network("10.0.0.0/8"), "a"), (IPv4Network("10.0.0.0/8"), "b")])
    assert table.exact(IPv4Network("10.0.0.0/8")) == ["a", "b"]
    assert not table.exact(IPv4Network("10.0.0.0/9"))


def test_spare_block_is_unallocated():
    region = aws_calico("demo").plan.regions[0]
    blocks = [
        IpamBlock(region.name, IPv4Network("192.168.63.192/26"), "node-2"),
        IpamBlock(region.name, IPv4Network("192.168.63.144/28"), "node-3"),
        IpamBlock("elsewhere", IPv4Network("192.168.63.0/25"), None),
    ]
    assert find_free_block(region, Addressing((), ())) == IPv4Network("192.168.63.192/26")
    assert find_free_block(region, Addressing((), tuple(blocks))) == IPv4Network("192.168.62.192/26")
    assert find_free_block(region, Addressing((), (IpamBlock(region.name, region.pod_cidr, "node-2"),))) is None
