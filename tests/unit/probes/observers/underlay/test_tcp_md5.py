"""The target's counter tells a SYN that TCP MD5 discards from one that a filter drops."""

from collections import Counter
from ipaddress import IPv4Address
from itertools import permutations

import pytest

from meshproof.model.facts import PortRole, ProbeEndpoint, ProbeOutcome, UnderlayPortProbe
from meshproof.probes.observers.underlay import tcp_md5

NODES = [ProbeEndpoint(name, name, name, IPv4Address(f"10.{n}.1.10"), on_host=True) for n, name in enumerate("abc")]


def path(probe):
    return probe.source.region + probe.target.region


@pytest.mark.parametrize(
    ("blocked", "unread", "outcome", "expected"),
    [
        (set(), "", ProbeOutcome.DROPPED, set()),
        ({"ac"}, "", ProbeOutcome.DROPPED, {"ac"}),
        ({"ac", "ab"}, "c", ProbeOutcome.DROPPED, {"ab"}),
        ({"ac"}, "", ProbeOutcome.INCONCLUSIVE, set()),
    ],
)
def test_a_syn_that_is_not_counted_is_undelivered(monkeypatch, blocked, unread, outcome, expected):
    counts = Counter()

    def repeat(_clusters, _hosts, probes):
        counts.update(probe.target.node for probe in probes if path(probe) not in blocked)
        return probes

    def read(_clusters, pods):
        return {(pod.region, pod.node): counts[pod.node] for pod in pods if pod.node != unread}

    monkeypatch.setattr(tcp_md5, "_repeat", repeat)
    monkeypatch.setattr(tcp_md5, "_read_counters", read)
    probes = [UnderlayPortProbe(*ends, PortRole.BGP, 179, outcome) for ends in permutations(NODES, 2)]
    assert {path(probe) for probe in tcp_md5.mark_undelivered(None, NODES, probes) if probe.undelivered} == expected


@pytest.mark.parametrize(
    ("text", "count"),
    [("TcpExt: TW TCPMD5NotFound\nTcpExt: 7 12\nMPTcpExt: A\n", 12), ("TcpExt: TW TCPMD5NotFound\n", None), ("", None)],
)
def test_counter(text, count):
    assert tcp_md5.parse_counter(text) == count
