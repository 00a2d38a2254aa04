"""Both sides of each limit on the quality of a path, and the units of the figures that are reported."""

import re
from dataclasses import replace
from itertools import permutations, product
from math import inf

import pytest

from meshproof.analysis.reachability.integrity import Rewrite, rewrites, window_limit
from meshproof.analysis.reachability.localization import localize
from meshproof.analysis.reachability.performance import (
    affordable_pairs,
    delayed_pairs,
    plan_pairs,
    rtt_limits,
    throughput_limits,
)
from meshproof.model import facts
from meshproof.model.layer import Layer
from meshproof.model.plan import Budgets
from meshproof.suites.reachability import test_gray_failures as gray
from meshproof.suites.reachability import test_performance as performance
from tests.topologies import aws_calico

PLAN = replace(aws_calico("lab", regions=2).plan, budgets=Budgets())
THERE, BACK = plan_pairs((region.name, "node") for region in PLAN.regions)
LOCAL, HOSTS = replace(THERE, target=THERE.source), replace(THERE, on_host=True)
ANSWERED = facts.PayloadAttempt("answered", acked=1400, received=1400, mss=1400, route_mtu=1450, path_mtu=1450)


def result(verdict):
    """Return the outcome, or "advisory" or "remark"."""
    if verdict.violations and all(violation.advisory for violation in verdict.violations):
        return "advisory"
    return "remark" if verdict.remarks and not verdict.findings else verdict.outcome.value


def figures(text):
    return {float(number) for number in re.findall(r"(?<![\w.-])\d+(?:\.\d+)?", text)}


@pytest.mark.parametrize(
    ("change", "latency", "throughput"),
    [
        ({}, "met", "met"),
        ({"pod_rtt": 0.0121, "pod_throughput": 79}, "advisory", "advisory"),
        ({"pod_rtt": None, "pod_throughput": None}, "inconclusive", "inconclusive"),
        ({"node_rtt": None, "node_throughput": 0}, "inconclusive", "inconclusive"),
        ({"pod_ceiling": 80}, "met", "met"),
        ({"pod_throughput": 79, "pod_ceiling": 80}, "met", "inconclusive"),
        ({"pod_throughput": 70, "pod_ceiling": 79}, "met", "advisory"),
    ],
)
def test_pods_against_nodes(change, latency, throughput):
    there, back = (facts.RegionPairPerformance(*pair.regions, 9, 0.012, 0.01, 80, 100) for pair in (THERE, BACK))
    observed = facts.PathPerformance((replace(there, **change), back))
    checks = performance.test_latency_overhead_within_budget, performance.test_throughput_ratio_within_budget
    verdicts = [check(PLAN, observed) for check in checks]
    assert list(map(result, verdicts)) == [latency, throughput]
    assert {verdict.examined for verdict in verdicts} == {1 if None in change.values() else 2}


def test_figures_are_in_milliseconds_and_megabits():
    observed = facts.PathPerformance(
        (),
        rtts=tuple(facts.RttSample(pair, (30_000,) * 7 + (37_000,) * 3) for pair in (THERE, BACK)),
        transfers=tuple(facts.ThroughputSample(pair, 5.01e6, 6e6, 7e6) for pair in (THERE, BACK)),
    )
    assert figures(performance.test_latency_within_budget_and_like_peers(PLAN, observed).observed) >= {30, 37}
    assert 7 in figures(performance.test_jitter_within_budget(PLAN, observed).observed)
    assert 40 in figures(performance.test_throughput_of_every_node(PLAN, observed).observed)


def test_limits_relative_to_peers():
    rtts = [facts.RttSample(THERE, (8_000, 8_000, 18_000)), facts.RttSample(BACK, (80_000, 80_000, 90_001))]
    assert rtt_limits(PLAN.budgets, rtts) == {THERE.regions: 18_000, BACK.regions: 100_000}
    assert delayed_pairs(PLAN.budgets, rtts) == [BACK]
    rates = [facts.ThroughputSample(pair, rate, 0, 0) for pair, rate in {THERE: 8e6, BACK: 1e6, LOCAL: 8e6}.items()]
    assert throughput_limits(PLAN.budgets, rates) == {THERE: 2e6, BACK: 1.25e6, LOCAL: 1.25e6}


@pytest.mark.parametrize(
    ("pods", "hosts", "stalled", "outcome", "layer"),
    [
        (1.25e6, 1e6, False, "met", None),
        (1e6, 1.25e6, False, "violated", None),
        (1e6, 1e6, False, "violated", Layer.UNDERLAY),
        (1e6, 1e6, True, "violated", Layer.MTU),
    ],
)
def test_layer_of_a_slow_transfer(pods, hosts, stalled, outcome, layer):
    rates = {THERE: pods, HOSTS: hosts, BACK: 2e6}
    transfers = tuple(facts.ThroughputSample(pair, rate, rate, rate, 2, stalled) for pair, rate in rates.items())
    verdict = performance.test_throughput_of_every_node(PLAN, facts.PathPerformance((), transfers=transfers))
    assert (result(verdict), verdict.layer) == (outcome, layer)


@pytest.mark.parametrize(
    ("sender", "transfers", "found", "limit"),
    [
        ({"mss": 1388, "offered": 5, "agreed": 5}, 2, [], inf),
        ({"mss": 1387, "agreed": 5}, 2, [Rewrite.MSS, Rewrite.SACK], inf),
        ({"agreed": 2}, 2, [Rewrite.TIMESTAMPS, Rewrite.WINDOW_SCALE], 65_535 * 8),
        ({"peer_scale": 1}, 1, [Rewrite.WINDOW_SCALE], 65_535 * 4),
        ({"peer_scale": 1}, 2, [Rewrite.WINDOW_SCALE], 100),
    ],
)
def test_rewritten_handshake(sender, transfers, found, limit):
    end = facts.TcpEnd(offered=7, agreed=7, own_scale=2, peer_scale=2, own_mss=1400, mss=1400)
    sample = facts.ThroughputSample(
        THERE, 100, 100, 100, transfers, rtt=0.5, sender=replace(end, **sender), receiver=end
    )
    assert (rewrites(sample), window_limit(sample)) == (found, limit)


@pytest.mark.parametrize(
    ("entries", "timeout", "expected"),
    [
        (80, 7201, "met"),
        (81, 7201, "advisory"),
        (94, 61, "advisory"),
        (95, 7201, "violated"),
        (0, 7200, "advisory"),
        (0, 60, "violated"),
    ],
)
def test_conntrack(entries, timeout, expected):
    table = facts.ConntrackTable(*THERE.source, entries, 100, timeout, loose=True)
    verdict = gray.test_conntrack_outlasts_keepalive(PLAN, facts.Conntrack((table,), untracked=2))
    assert (result(verdict), verdict.examined) == (expected, 3)
    assert figures(verdict.observed) & {entries, timeout}


@pytest.mark.parametrize(
    ("change", "expected", "reported"),
    [
        ({"lost_segments": 5}, "met", {5, 1000, 40, 92.4}),  # 1 - (15/16) ** 40
        ({"lost_segments": 6}, "inconclusive", {6, 1000}),
        ({"lost_segments": 70}, "violated", {7, 70, 1000}),
        ({"lost_datagrams": 17}, "met", set()),  # a round trip may lose twice the budget
        ({"lost_datagrams": 29}, "violated", {29}),
        ({"lost_datagrams": 1000}, "met", set()),  # a filter, which NET-POD-002 reports
        ({"delivered": 0}, "inconclusive", set()),
        ({"stuck": (700,)}, "met", set()),
        ({"stuck": (700, 800), "failing_ports": ((700, 800, 15),)}, "violated", {2, 40, 700}),
        ({"stuck": (700, 800), "failing_ports": ((700, 799, 16),)}, "violated", {2, 40, 700}),
        ({"stuck": (700, 800), "failing_ports": ((700, 800, 16),)}, "violated", {700, 10}),
    ],
)
def test_loss(change, expected, reported):
    back = facts.LossSample(
        BACK,
        flows=20,
        delivered=20,
        delayed=0,
        stuck=(),
        segments=1000,
        lost_segments=0,
        datagrams=1000,
        lost_datagrams=0,
    )
    loss = facts.PacketLoss((replace(back, pair=THERE, **change), back))
    verdict = gray.test_loss_within_budget(PLAN, loss, facts.IdleConnections())
    assert result(verdict) == expected
    assert figures(verdict.observed) >= reported


@pytest.mark.parametrize(
    ("pair", "change", "expected"),
    [
        (THERE, {}, "met"),
        (THERE, {"received": 1399}, "remark"),
        (THERE, {"acked": 1399}, "inconclusive"),
        pytest.param(THERE, {"acked": 265, "received": 1}, "not-tested", id="--insecure"),
        (THERE, {"outcome": "unreachable"}, "inconclusive"),
        (THERE, {"sent": 100, "lost": 20}, "violated"),
        (THERE, {"sent": 1, "rtt_us": 400_000}, "met"),
        (THERE, {"sent": 1, "rtt_us": 400_001}, "advisory"),
        (LOCAL, {"sent": 1, "rtt_us": 400_001}, "met"),
        (LOCAL, {"path_mtu": 1446}, "met"),
        (LOCAL, {"path_mtu": 1445}, "violated"),
    ],
)
def test_database_ports(pair, change, expected):
    attempt = replace(ANSWERED, **change)
    exchanges = tuple(facts.PayloadExchange(pair, pod, 26257, (attempt,), (), (attempt.rtt_us,)) for pod in "ab")
    assert result(gray.test_database_ports_carry_full_size_segments(PLAN, facts.DatabasePorts(exchanges))) == expected


@pytest.mark.parametrize(("between_hosts", "layer"), [(0, None), (1, Layer.UNDERLAY)])
def test_layer_of_a_changed_payload(between_hosts, layer):
    payloads = facts.PayloadComparison(THERE, 100, 1), facts.PayloadComparison(HOSTS, 100, between_hosts)
    assert performance.test_throughput_of_every_node(PLAN, facts.PathPerformance((), payloads=payloads)).layer is layer


@pytest.mark.parametrize(
    ("failures", "expected"), [([10], "remark"), ([10, 0], "remark"), ([1, 1], "remark"), ([10, 10], "violated")]
)
def test_failures_of_a_service_must_repeat_and_be_significant(failures, expected):
    sample = facts.ServiceSample(
        THERE.source, facts.SampleKind.DATABASE, "db", rounds=tuple((failure, 20) for failure in failures)
    )
    observed = facts.DatabasePorts((facts.PayloadExchange(THERE, "a", 26257, (ANSWERED,)),), samples=(sample,))
    assert result(gray.test_database_ports_carry_full_size_segments(PLAN, observed)) == expected


@pytest.mark.parametrize(
    ("failing", "directed", "places"),
    [
        ("a1b1", True, ["a/1 -> b/1"]),
        ("a1b1|b1a1", True, ["a/1 <-> b/1"]),
        ("a1..", True, ["a/1 -> any node"]),
        ("..a1", True, ["any node -> a/1"]),
        ("a1..|..a1", False, ["a/1"]),
        ("a1b.", True, ["a/1 -> b"]),
        ("b.a1", True, ["b -> a/1"]),
        ("a1b.|b.a1", False, ["a/1 <-> b"]),
        ("a.b.", True, ["a -> b"]),
        ("a.b.|b.a.", False, ["a <-> b"]),
        ("a.a.", False, ["within a"]),
        ("a.[bc].", True, ["a -> other regions"]),
        ("a.[bc].|[bc].a.", False, ["a <-> other regions"]),
        ("a1b.|c1b1", True, ["a/1 -> b", "c/1 -> b/1"]),
    ],
)
def test_smallest_place_that_explains_the_failures(failing, directed, places):
    pairs = permutations(product("abc", "123"), 2)
    cells = {facts.NodePair(a, b): (bool(re.fullmatch(failing, "".join(a + b))), 1) for a, b in pairs}
    assert [suspect.name for suspect in localize(cells, directed=directed)] == places


@pytest.mark.parametrize(
    ("sizes", "peers", "pairs"),
    [((5, 5), 4, 60), ((5, 5), 2, 40), ((5, 5), 1, 10), ((1, 64), 1, 128), ((1, 65), 1, 258)],
)
def test_number_of_measured_pairs(sizes, peers, pairs):
    nodes = [(region, str(number)) for region, size in zip("ab", sizes, strict=True) for number in range(size)]
    assert len(plan_pairs(nodes, peers)) == len(affordable_pairs(nodes, pairs)) == pairs
