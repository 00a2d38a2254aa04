"""Sampling, statistics, localization and the checks of gray failures, on synthetic facts."""

from collections import Counter
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address
from math import comb

import pytest

from meshproof.analysis.reachability.localization import localize
from meshproof.analysis.reachability.performance import affordable_pairs, plan_pairs
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import (
    Conntrack,
    ConntrackTable,
    DatabasePorts,
    DatabaseRoutes,
    DialAttempt,
    HeartbeatSample,
    IdleConnections,
    IdleSample,
    LossSample,
    NodePair,
    PacketLoss,
    PathPerformance,
    PayloadAttempt,
    PayloadComparison,
    PayloadExchange,
    RegionPairPerformance,
    RouteLookup,
    RttSample,
    SampleKind,
    ServiceSample,
    TcpEnd,
    ThroughputSample,
)
from meshproof.model.facts.quality import DataPlane
from meshproof.model.layer import Layer
from meshproof.model.plan import Budgets
from meshproof.model.statistics import binomial_tail, upper_bound
from meshproof.model.verdict import Outcome
from meshproof.suites.reachability.test_gray_failures import (
    test_conntrack_outlasts_keepalive,
    test_database_ports_carry_full_size_segments,
    test_idle_connections_survive,
    test_kernel_selects_route_to_database,
    test_loss_within_budget,
)
from meshproof.suites.reachability.test_performance import (
    test_jitter_within_budget,
    test_latency_within_budget_and_like_peers,
    test_throughput_of_every_node,
    test_throughput_ratio_within_budget,
)
from tests.topologies import aws_calico, vary

PLAN = aws_calico("lab").plan
A, B, C = (region.name for region in PLAN.regions)
X, Y = (A, f"{A}-n1"), (B, f"{B}-n2")
MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE


def nodes(*sizes):
    return [(region, f"{region}-n{n}") for region, size in zip((A, B, C), sizes, strict=True) for n in range(size)]


PAIRS = plan_pairs(nodes(4, 4, 4))


def result(verdict):
    return verdict.outcome, [finding.subject for finding in verdict.findings if finding.cause]


@pytest.mark.parametrize("sizes", [(1, 1, 1), (2, 7, 30), (500, 500, 500)])
@pytest.mark.parametrize("peers", [1, 4])
def test_every_node_sends_to_and_receives_from_every_other_region(sizes, peers):
    pairs = plan_pairs(nodes(*sizes), peers)
    wanted = {(node, region) for node in nodes(*sizes) for region in (A, B, C) if region != node[0]}
    assert wanted <= {(pair.source, pair.target[0]) for pair in pairs} & {
        (pair.target, pair.source[0]) for pair in pairs
    }
    assert len(pairs) <= 6 * (peers + 1) * max(sizes)


@pytest.mark.parametrize(("limit", "planned"), [(120, 120), (119, 96), (24, 24), (23, 0)])
def test_traffic_limit_reduces_peers_but_never_drops_a_node(limit, planned):
    assert len(affordable_pairs(nodes(4, 4, 4), limit)) == planned


@pytest.mark.parametrize("events", [0, 1, 3, 4, 12, 40, 41])
def test_binomial_tail(events):
    exact = sum(comb(40, k) * 0.1**k * 0.9 ** (40 - k) for k in range(events, 41))
    assert binomial_tail(events, 40, 0.1) == pytest.approx(exact)


def test_upper_bound_without_events():
    assert upper_bound(0, 1000, 0.99) == pytest.approx(1 - 0.01 ** (1 / 1000), rel=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("size", [4, 40])
@pytest.mark.parametrize(
    ("fails", "places"),
    [
        (lambda p: X in (p.source, p.target), [X[1]]),
        (lambda p: p.source == X, [f"{X[1]} -> any node"]),
        (lambda p: p.target == X, [f"any node -> {X[1]}"]),
        (lambda p: p.source == X and p.target[0] == B, [f"{X[1]} -> {B}"]),
        (lambda p: (p.source, p.target) == (X, (B, f"{B}-n1")), [f"{X[1]} -> {B}-n1"]),
        (lambda p: p.regions == (B, A), [f"{B} -> {A}"]),
        (lambda p: p.regions == (B, A) and p.target != X, [f"{B} -> {A}"]),
        (lambda p: set(p.regions) == {A, C}, [f"{A} <-> {C}"]),
        (lambda p: p.source[0] == C != p.target[0], [f"{C} -> other regions"]),
        (lambda p: p.regions == (C, A) or p.target == Y, [f"{C} -> {A}", f"any node -> {Y[1]}"]),
    ],
)
def test_localization_names_the_fewest_places(size, fails, places):
    found = localize({pair: (fails(pair), 1) for pair in plan_pairs(nodes(size, size, size))})
    assert [place.name for place in found] == places


def loss(changed, **values):
    samples = (LossSample(pair, 36, 36, 0, (), 108, 0, 36, 0) for pair in PAIRS)
    return PacketLoss(tuple(replace(sample, **values) if changed(sample.pair) else sample for sample in samples))


@pytest.mark.parametrize(
    ("changed", "values", "expected"),
    [
        (lambda p: p.source == X, {"lost_segments": 1}, (MET, [])),
        (lambda p: p.regions == (A, B), {"lost_segments": 1}, (INCONCLUSIVE, [])),
        (lambda p: p.regions == (A, B), {"lost_segments": 3}, (VIOLATED, [f"{A} -> {B}"])),
        (lambda p: X in (p.source, p.target), {"delayed": 4}, (VIOLATED, [X[1]])),
        (lambda p: X in (p.source, p.target), {"lost_datagrams": 4}, (VIOLATED, [X[1]])),
        (lambda p: p.source == X, {"delivered": 0, "segments": 0, "lost_datagrams": 36}, (INCONCLUSIVE, [])),
    ],
)
def test_loss_is_violated_only_if_significant(changed, values, expected):
    assert result(test_loss_within_budget(PLAN, loss(changed, **values), IdleConnections())) == expected


@pytest.mark.parametrize(("delayed", "places"), [(0, [X[1]]), (12, [])])
def test_random_loss_is_not_a_bad_ecmp_path(delayed, places):
    facts = loss(lambda p: X in (p.source, p.target), stuck=(40000, 40002), delayed=delayed)
    findings = test_loss_within_budget(PLAN, facts, IdleConnections()).findings
    assert [str(finding.subject) for finding in findings if "flows kept failing" in finding.observed] == places


@pytest.mark.parametrize("delayed", [0, 2])
def test_kernel_that_moves_flows_cannot_rule_out_a_dead_path(delayed):
    facts = loss(lambda p: p.source == X, held=False, delayed=delayed)
    verdict = test_loss_within_budget(vary(PLAN, encapsulation=Encapsulation.VXLAN), facts, IdleConnections())
    assert [gap.expected for gap in verdict.gaps] == ["flows that keep their path"] * bool(delayed)


@pytest.mark.parametrize(
    ("microseconds", "latency", "jitter"),
    [([100] * 15 + [20000], [], []), ([9000] * 16, [X[1]], []), ([100, 100, 100, 20000] * 4, [], [X[1]])],
)
def test_latency_and_jitter_ignore_outliers(microseconds, latency, jitter):
    rtts = (RttSample(p, tuple(microseconds) if X in (p.source, p.target) else (100,) * 16) for p in PAIRS)
    facts = PathPerformance((), rtts=tuple(rtts))
    assert (
        result(test_latency_within_budget_and_like_peers(PLAN, facts))[1],
        result(test_jitter_within_budget(PLAN, facts))[1],
    ) == (latency, jitter)


@pytest.mark.parametrize(
    ("rates", "transfers", "outcome"),
    [
        ((1e5, 1e5, 1e5), 2, VIOLATED),
        ((5e6, 5e6, 5e6), 2, VIOLATED),
        ((1e5, 1e5, 1e5), 1, INCONCLUSIVE),
        ((1e5, 1e5, 4e7), 8, INCONCLUSIVE),  # a busy receiver
        ((1e6, 4e7, 4e7), 1, INCONCLUSIVE),  # it never left slow start
    ],
)
def test_throughput_is_violated_only_if_the_path_is_slow(rates, transfers, outcome):
    samples = (
        ThroughputSample(p, *rates, transfers) if p.source == X else ThroughputSample(p, *[4e7] * 3) for p in PAIRS
    )
    assert test_throughput_of_every_node(PLAN, PathPerformance((), transfers=tuple(samples))).outcome is outcome


END = TcpEnd(offered=7, agreed=7, own_scale=7, peer_scale=7, own_mss=1400, mss=1400)
CLAMPED, UNSCALED = replace(END, mss=1200), replace(END, agreed=3, own_scale=0, peer_scale=0)


@pytest.mark.parametrize(
    ("changes", "outcome", "text"),
    [
        ({"sender": CLAMPED}, MET, "lowers the MSS"),
        ({"sender": CLAMPED, "steady": 1e5, "ceiling": 1e5}, VIOLATED, "lowers the MSS"),
        ({"sender": UNSCALED, "receiver": UNSCALED}, MET, "window scale"),
        ({"sender": UNSCALED, "receiver": UNSCALED, "rtt": 0.07}, VIOLATED, "window scale"),
        ({"sender": UNSCALED, "receiver": UNSCALED, "steady": 1e5}, INCONCLUSIVE, ""),  # a busy receiver
        ({"sender": UNSCALED, "steady": 1e5}, VIOLATED, "window scale"),
    ],
)
def test_rewritten_options_are_judged_by_their_effect(changes, outcome, text):
    healthy = (ThroughputSample(p, *[2e6] * 3, transfers=2, rtt=0.001, sender=END, receiver=END) for p in PAIRS)
    samples = (replace(sample, **changes) if sample.pair.source == X else sample for sample in healthy)
    verdict = test_throughput_of_every_node(PLAN, PathPerformance((), transfers=tuple(samples)))
    assert verdict.outcome is outcome
    assert text in (verdict.findings[0].cause if outcome is VIOLATED else "".join(verdict.remarks))


def test_one_changed_byte_is_a_violation():
    samples = tuple(ThroughputSample(p, *[4e7] * 3) for p in PAIRS)
    payloads = tuple(PayloadComparison(p, 1 << 17, int(p.source == X)) for p in PAIRS)
    verdict = test_throughput_of_every_node(PLAN, PathPerformance((), transfers=samples, payloads=payloads))
    assert result(verdict) == (VIOLATED, [f"{X[1]} -> any node"])


def test_busy_receiver_does_not_violate_the_throughput_ratio():
    pairs = (RegionPairPerformance(a.name, b.name, 20, 1, 1, 5e6, 1e7, "", 9e6) for a, b in PLAN.ordered_pairs())
    assert test_throughput_ratio_within_budget(PLAN, PathPerformance(tuple(pairs))).outcome is INCONCLUSIVE


@pytest.mark.parametrize(("control", "expected"), [(True, (VIOLATED, [X[1]])), (False, (INCONCLUSIVE, []))])
def test_dead_idle_connection_needs_a_positive_control(control, expected):
    samples = (IdleSample(p, 25, X not in (p.source, p.target), False, control) for p in PAIRS)
    assert result(test_idle_connections_survive(PLAN, IdleConnections(tuple(samples)))) == expected


@pytest.mark.parametrize(("seconds", "outcome"), [(60, "met"), (0, "inconclusive")])
def test_idle_time_must_reach_the_soak(seconds, outcome):
    samples = (IdleSample(p, seconds if p.source == X else 60, True, False, True) for p in PAIRS)
    assert (
        test_idle_connections_survive(
            replace(PLAN, soak=timedelta(minutes=1)), IdleConnections(tuple(samples))
        ).outcome.value
        == outcome
    )


def test_idle_verdict_gives_the_shortest_time():
    samples = (IdleSample(p, 12 if p.source == X else 20, True, False, True) for p in PAIRS)
    assert "idle for 12 s" in test_idle_connections_survive(PLAN, IdleConnections(tuple(samples))).observed


@pytest.mark.parametrize(
    ("entries", "timeout", "outcome"), [(80, 7201, MET), (81, 7201, VIOLATED), (0, 7200, VIOLATED)]
)
def test_conntrack_limits(entries, timeout, outcome):
    assert (
        test_conntrack_outlasts_keepalive(PLAN, Conntrack((ConntrackTable(*X, entries, 100, timeout, True),))).outcome
        is outcome
    )


@pytest.mark.parametrize(
    ("outcomes", "outcome", "layer"),
    [
        ("stalled answered stalled answered", VIOLATED, Layer.MTU),
        ("stalled answered answered", MET, None),
        ("stalled answered stalled stalled", INCONCLUSIVE, None),
        ("stalled stalled", INCONCLUSIVE, None),
        ("refused", INCONCLUSIVE, None),
        ("unreachable", VIOLATED, None),
    ],
)
def test_slow_database_is_not_a_path_fault(outcomes, outcome, layer):
    exchanges = (
        PayloadExchange(
            p, "db-0", 26257, tuple(map(PayloadAttempt, (outcomes if p.source == X else "answered").split()))
        )
        for p in PAIRS
        if p.target == Y
    )
    verdict = test_database_ports_carry_full_size_segments(PLAN, DatabasePorts(tuple(exchanges)))
    assert (verdict.outcome, verdict.layer) == (outcome, layer)


def test_route_lookups():
    def judge(own, forwarded):
        address = IPv4Address("192.168.64.1")
        lookups = (
            RouteLookup(PAIRS[0], "db-0", address, origin, (26257,), route, "dev tunl0")
            for origin, route in ((None, own), (address + 1, forwarded))
        )
        return test_kernel_selects_route_to_database(DatabaseRoutes(tuple(lookups)))

    assert Counter(judge(route, route).outcome for route in ("blackhole", "via 10.0.0.1 dev eth0")) == {VIOLATED: 2}
    bypassed = judge("dev tunl0", "rejected by rp_filter")
    assert bypassed.outcome is MET
    assert bypassed.remarks[0].startswith(f"not verified for the pods of {PAIRS[0].source[1]}")


@pytest.mark.parametrize("size", [1, 4])
def test_idle_connections_that_only_one_side_opened_die(size):
    """A NAT gateway or a stateful firewall tracks only the connections that leave its region."""
    samples = (IdleSample(p, 600, p.regions != (A, B), False, True) for p in plan_pairs(nodes(size, size, size)))
    place = f"{A} -> {B}" if size > 1 else f"{A}-n0 -> {B}-n0"
    assert result(test_idle_connections_survive(PLAN, IdleConnections(tuple(samples)))) == (VIOLATED, [place])


def test_handshakes_that_only_one_side_starts_are_lost():
    assert result(
        test_loss_within_budget(PLAN, loss(lambda p: p.regions == (A, B), delayed=12), IdleConnections())
    ) == (
        VIOLATED,
        [f"{A} -> {B}"],
    )


def test_one_stuck_flow_does_not_hide_lost_datagrams():
    facts = loss(lambda p: X in (p.source, p.target), lost_datagrams=12)
    stuck = (replace(sample, stuck=(40000,)) if sample.pair.source == X else sample for sample in facts.samples)
    facts = PacketLoss(tuple(stuck))
    assert result(test_loss_within_budget(PLAN, facts, IdleConnections())) == (VIOLATED, [X[1]])
    assert "UDP echoes lost" in test_loss_within_budget(PLAN, facts, IdleConnections()).observed


def test_datagrams_lost_for_only_one_client():
    facts = loss(lambda pair: pair == PAIRS[-1], lost_datagrams=18)
    assert "UDP echoes lost" in test_loss_within_budget(PLAN, facts, IdleConnections()).observed


def database_ports(changed, later=(16000,), **values):
    """A database pod on each node."""
    attempt = PayloadAttempt("answered", 64, 0, 9800, 3000, mss=1398, rtt_us=1000)
    attempts = {pair: replace(attempt, **values) if changed(pair) else attempt for pair in PAIRS}
    return DatabasePorts(
        tuple(PayloadExchange(p, p.target[1], 26257, (attempt,), (), later) for p, attempt in attempts.items())
    )


def test_delay_to_one_database_pod():
    facts = database_ports(lambda p: p.target == Y, rtt_us=16000)
    assert result(test_database_ports_carry_full_size_segments(PLAN, facts)) == (VIOLATED, [f"any node -> {Y[1]}"])


@pytest.mark.parametrize(("written", "advisory"), [((), True), (("rtt",), True), (("rtt_spread",), False)])
def test_delay_to_a_database_pod_fails_only_a_declared_budget(written, advisory):
    plan = replace(PLAN, budgets=Budgets(written_defaults=written))
    verdict = test_database_ports_carry_full_size_segments(plan, database_ports(lambda p: p.target == Y, rtt_us=16000))
    assert [(violation.advisory, violation.refutes) for violation in verdict.violations] == [(advisory, ("pods",))]


@pytest.mark.parametrize(("later", "outcome"), [((64000, 1000), MET), ((64000, 16000), VIOLATED), ((), INCONCLUSIVE)])
def test_delay_counts_only_if_it_is_measured_again(later, outcome):
    facts = database_ports(lambda p: p.target == Y, later, rtt_us=64000)
    assert test_database_ports_carry_full_size_segments(PLAN, facts).outcome is outcome


def test_delay_to_the_only_database_pod_of_a_region():
    nodes = [(region, f"{region}-n{number}") for region in sorted({p.source[0] for p in PAIRS}) for number in (1, 2)]
    attempt, slow = PayloadAttempt("answered", 64, 0, 9800, 3000, mss=1398), nodes[-1]
    exchanges = (
        PayloadExchange(NodePair(client, server), server[1], port, (replace(attempt, rtt_us=rtt),), (), (rtt,))
        for client in nodes
        for server in nodes[1::2]
        for port, rtt in ((8080, 400), (26257, 16000 if server == slow != client else 400))
    )
    verdict = test_database_ports_carry_full_size_segments(PLAN, DatabasePorts(tuple(exchanges)))
    assert result(verdict) == (VIOLATED, [f"any node -> {slow[1]}"])


@pytest.mark.parametrize(("acked", "outcome"), [(265, INCONCLUSIVE), (9800, MET)])
def test_server_that_closes_before_a_full_size_segment_proves_nothing(acked, outcome):
    verdict = test_database_ports_carry_full_size_segments(
        PLAN, database_ports(lambda p: True, acked=acked, received=0)
    )
    assert verdict.outcome is outcome
    assert outcome is not MET or "does not fill a segment" in str(verdict)


@pytest.mark.parametrize(
    ("interrupted", "expected", "remarks"),
    [
        (lambda p: set(p.regions) == {A, B}, (VIOLATED, [f"{A} <-> {B}"]), 0),
        (lambda p: X in (p.source, p.target), (VIOLATED, [X[1]]), 0),
        (lambda p: p.source == X, (MET, []), 2),
    ],
)
def test_blackout_needs_both_ends(interrupted, expected, remarks):
    pairs = plan_pairs(nodes(4, 4, 4), peers=1)
    beats = tuple(HeartbeatSample(p, 600, 590, ((0.0, 8),) if interrupted(p) else ()) for p in pairs)
    verdict = test_loss_within_budget(PLAN, loss(lambda _: False), IdleConnections(heartbeats=beats))
    assert (result(verdict), len(verdict.remarks)) == (expected, remarks)


@pytest.mark.parametrize(
    ("failing_ports", "place", "text"),
    [
        (((32770, 34990, 23),), f"{A} -> {B}", "source ports 32770-34990 fail (8% of those tried)"),
        (((32770, 33900, 2),), f"{A} <-> {B}", "flows kept failing"),
    ],
    ids=["neighbours-fail", "neighbours-work"],
)
def test_blocked_source_ports_differ_from_a_dead_path(failing_ports, place, text):
    facts = loss(lambda p: p.regions == (A, B), delivered=33, stuck=(32770, 33900, 34990), failing_ports=failing_ports)
    verdict = test_loss_within_budget(PLAN, facts, IdleConnections())
    assert result(verdict) == (VIOLATED, [place])
    assert text in verdict.observed


ANSWERED = PayloadAttempt("answered", acked=9700, received=9700, mss=1448, route_mtu=1500, path_mtu=1500)


@pytest.mark.parametrize(
    ("outcome", "lost", "expected"), [("answered", 5, VIOLATED), ("answered", 0, MET), ("stalled", 5, MET)]
)
def test_loss_between_the_pods_of_the_database(outcome, lost, expected):
    facts = database_ports(lambda p: False)
    attempt = replace(ANSWERED, outcome=outcome, sent=64 + lost, lost=lost)
    between = (replace(facts.exchanges[0], attempts=(attempt,)),) * 3
    verdict = test_database_ports_carry_full_size_segments(PLAN, replace(facts, between_members=between))
    assert verdict.outcome is expected
    assert expected is MET or "15 of 207 segments between the database's pods lost" in verdict.observed


@pytest.mark.parametrize(
    ("outcomes", "control_seconds", "expected"),
    [
        ("timeout completed completed", 0.1, MET),
        ("rejected rejected", 0.1, MET),
        ("rejected completed rejected completed", 0.1, VIOLATED),
        ("timeout completed timeout completed", 0.1, VIOLATED),
        ("timeout timeout timeout timeout", 0.1, VIOLATED),
        ("timeout timeout timeout timeout", 3.0, INCONCLUSIVE),
        ("timeout completed timeout timeout", 0.1, INCONCLUSIVE),
        ("unreachable", 0.1, INCONCLUSIVE),
    ],
)
def test_handshake_of_a_go_client(outcomes, control_seconds, expected):
    control = PayloadExchange(NodePair(X, Y), "db-0", 8080, (ANSWERED,), (DialAttempt("completed", control_seconds),))
    tested = replace(control, port=26257, dials=tuple(DialAttempt(outcome, 0.1) for outcome in outcomes.split()))
    assert test_database_ports_carry_full_size_segments(PLAN, DatabasePorts((control, tested))).outcome is expected


@pytest.mark.parametrize(("from_own_node", "refutes"), [("timeout", ()), ("completed", ("pods",))])
def test_a_server_that_answers_no_client_does_not_refute_reachability(from_own_node, refutes):
    def exchange(source, port, outcome):
        return PayloadExchange(NodePair(source, Y), "db-0", port, (ANSWERED,), (DialAttempt(outcome, 0.1),) * 4)

    exchanges = exchange(X, 8080, "completed"), exchange(X, 26257, "timeout"), exchange(Y, 26257, from_own_node)
    verdict = test_database_ports_carry_full_size_segments(PLAN, DatabasePorts(exchanges))
    assert [violation.refutes for violation in verdict.violations] == [refutes]


def test_pmtu_discovery_between_nodes_is_a_remark():
    exchange = PayloadExchange(NodePair(X, Y), "db-0", 26257, (replace(ANSWERED, path_mtu=1400),))
    verdict = test_database_ports_carry_full_size_segments(PLAN, DatabasePorts((exchange,)))
    assert verdict.outcome is MET
    assert verdict.remarks == (f"connections to {B}/db-0 rely on PMTU discovery, which found 1400 bytes",)


@pytest.mark.parametrize(
    ("plane", "bpf_map", "outcome", "text"),
    [
        (DataPlane.CILIUM, (53, 100, 8000), MET, "cilium_ct4_global at most 53.0% full"),
        (DataPlane.CILIUM, (99, 100, 8000), VIOLATED, "99 of 100 entries of cilium_ct4_global"),
        (DataPlane.CILIUM, (1, 100, 600), VIOLATED, "cilium_ct4_global is 600 s"),
        (DataPlane.CILIUM, None, Outcome.NOT_TESTED, "only netfilter's"),
        (DataPlane.CALICO_EBPF, None, Outcome.NOT_TESTED, "only netfilter's"),
        (DataPlane.UNKNOWN, None, MET, "nf_conntrack at most 1.0% full"),
    ],
)
def test_conntrack_judges_the_table_in_use(plane, bpf_map, outcome, text):
    tables = [ConntrackTable(*X, 1, 100, 86400, True)]
    if bpf_map:
        tables.append(ConntrackTable(*X, *bpf_map, True, "ct4_global"))
    verdict = test_conntrack_outlasts_keepalive(PLAN, Conntrack(tuple(tables), data_planes=((*X, plane),)))
    assert verdict.outcome is outcome
    assert text in verdict.observed


SLOW_NODE = PathPerformance(
    (),
    rtts=tuple(RttSample(p, (100, *[30000] * 15) if X in (p.source, p.target) else (100,) * 16) for p in PAIRS),
    transfers=tuple(ThroughputSample(p, *[5e6 if p.source == X else 4e7] * 3, 2) for p in PAIRS),
)


@pytest.mark.parametrize(
    ("key", "check", "facts"),
    [
        ("jitter", test_jitter_within_budget, SLOW_NODE),
        ("rtt_spread", test_latency_within_budget_and_like_peers, SLOW_NODE),
        ("peer_throughput_ratio", test_throughput_of_every_node, SLOW_NODE),
        ("keepalive", test_conntrack_outlasts_keepalive, Conntrack((ConntrackTable(*X, 0, 100, 3600, True),))),
    ],
)
def test_only_a_written_budget_fails_the_gate(key, check, facts):
    for written in ((), (key,)):
        verdict = check(replace(PLAN, budgets=Budgets(written_defaults=written)), facts)
        assert {violation.advisory for violation in verdict.violations} == {not written}


@pytest.mark.parametrize(("client", "findings"), [(X, 1), ((A, f"{A}-n3"), 2)])
def test_a_service_fails_for_a_reason_of_its_own_unless_its_client_reaches_no_pod(client, findings):
    exchanges = tuple(
        PayloadExchange(p, "db-0", 26257, (PayloadAttempt("unreachable" if p.source == X else "answered"),))
        for p in PAIRS
        if p.target == Y
    )
    samples = (
        ServiceSample(client, SampleKind.DATABASE, "Service db", rounds=((4, 4), (8, 8)), error="dropped"),
        ServiceSample((A, f"{A}-n2"), SampleKind.DATABASE, "Service db", rounds=((0, 24),)),
    )
    verdict = test_database_ports_carry_full_size_segments(PLAN, DatabasePorts(exchanges, samples=samples))
    assert len(verdict.violations) == findings
