"""The arithmetic behind the survival verdicts, on timelines that are short enough to work out by hand."""

from dataclasses import astuple, replace

import pytest

from meshproof.analysis.service.clients import Performance, measure_clients
from meshproof.analysis.service.health import count_leaderless
from meshproof.analysis.service.indicator import Indicator, Kind, Window, add_up
from meshproof.analysis.service.measure import Samples, check_service
from meshproof.analysis.service.nodes import measure_pods, measure_ranges
from meshproof.analysis.survival import availability, network
from meshproof.analysis.survival.impact import unavailable_ranges
from meshproof.analysis.survival.interruptions import find_interruptions, is_within, overlap
from meshproof.analysis.watch.downtime import Service, Totals
from meshproof.analysis.watch.loss import find_loss
from meshproof.model.facts.operation import Operation, OperationResult, OperationType
from meshproof.model.facts.outage import (
    CheckedHistory,
    DnsSample,
    Impact,
    Milestone,
    PathSample,
    PodSample,
    PodState,
    PodTermination,
    RangeSample,
    ReadinessSample,
    RouteSample,
)
from meshproof.model.fleet import OutageMode
from meshproof.suites.survival import test_control_plane, test_failover, test_quorum
from tests.unit.analysis.survival.outage_samples import DATABASE, PLAN, REGIONS, A, B, C, moved, outage, without

EMPTY = outage(operations=(), finals=(), paths=(), readiness=())
"""A is lost. The fault starts at 10 s, is effective at 10.5 s, and is healed from 50 s to 51 s. It ends at 65 s."""
BASELINE = (1, 2, 3, 4, 5)


def write(invoked, completed, result=OperationResult.OK, region=B):
    number = int(completed * 100) * 3 + REGIONS.index(region)
    return Operation(number, number, region, OperationType.APPEND, "ledger", (number,), (), invoked, completed, result)


def writes(acknowledged, failed=(), region=B):
    """Return writes that take no time."""
    results = dict.fromkeys(acknowledged, OperationResult.OK) | dict.fromkeys(failed, OperationResult.FAILED)
    return tuple(write(at, at, results[at], region) for at in sorted(results))


def paths(failed, source=B, target=A):
    return tuple(PathSample(at, source, target, at not in failed) for at in range(65))


def counts(verdict):
    """Return the numbers of violations and gaps."""
    return len(verdict.violations), len(verdict.findings) - len(verdict.violations)


@pytest.mark.parametrize(
    ("silent", "errors", "expected"),
    [
        (range(11, 15), [], []),  # 5 s are negligible
        (range(11, 16), [], [(10, 16, 6)]),
        ([11, 12, 23, 24], [], [(10, 25, 6)]),  # 9 s of service do not end it
        ([11, 12, 24, 25], [], []),
        ([11, 13, 15], [], []),  # 2 s are no stall
        ([11, 13, 15], [11, 13, 15], [(10, 16, 6)]),
        (range(35, 45), [], [(34, 40, 6)]),
    ],
)
def test_interruptions(silent, errors, expected):
    found = find_interruptions([at for at in range(50) if at not in silent], errors, since=1, until=40, stall=2)
    assert list(map(astuple, found)) == expected


def test_intervals():
    assert [at for at in range(5) if is_within(at, [(1, 3)])] == [1, 2, 3]
    assert overlap((10, 20), [(18, 30), (1, 2), (5, 13), (11, 12), (12, 14)]) == 6
    assert [Window(10, 20).seconds(intervals, [(12, 15)]) for intervals in ([], [(12, 13)], [(5, 14)])] == [0, 0, 2]
    samples = Samples(
        writes(BASELINE), [RangeSample(at, A, "1", 0) for at in BASELINE], [PodSample(at, A, ()) for at in BASELINE]
    )
    assert list(map(len, astuple(samples.between(2, 4) + samples.between(5, 9)))) == [4, 4, 4]


@pytest.mark.parametrize(
    ("acknowledged", "expected"),  # the fields of Availability from baseline_acks to rejoin_downtime
    [
        ([-1, 8, 9, *range(20, 53), 56], (2, 9, 20, True, 30, False, 3, 4)),
        ([8, 9, 11, 12], (2, 12, 50, False, 0, False, 0, 15)),
        ([8, 9, 55], (2, 9, 50, False, 0, False, 1, 5)),
        (range(15, 50), (0, 10, 15, True, 35, False, 0, 15)),
        (range(8, 49), (2, 9, 10, True, 39, False, 0, 15)),  # the last 2 s are jitter
        (range(8, 48), (2, 47, 50, False, 0, False, 0, 15)),
        ([6, *range(9, 45)], (2, 9, 10, True, 35, False, 0, 15)),  # so is twice the interval of the baseline
        ([6, *range(9, 44)], (2, 43, 50, False, 0, False, 0, 15)),
        ([*range(8, 20), *range(21, 50)], (2, 19, 21, True, 39, False, 0, 15)),
    ],
)
def test_availability(acknowledged, expected):
    record = replace(EMPTY, operations=writes(acknowledged))
    assert astuple(availability.measure_availability(record, B, availability.AccessType.WRITES))[2:-1] == expected


@pytest.mark.parametrize(
    ("operations", "stall", "idle"),
    [
        ([], 0, 10),
        ([write(5, 25)], 10, 0),
        ([write(1, 2), write(14, 17), write(30, 40)], 3, 4),
        ([write(10, 11), write(12, 13, OperationResult.FAILED), write(15, 19)], 7, 2),
    ],
)
def test_stall_and_idle_time(operations, stall, idle):
    assert availability.longest_stall(operations, 10, 20) == stall
    assert availability.longest_idle(operations, 10, 20) == idle


@pytest.mark.parametrize(
    ("mode", "lost", "budgets"),
    [
        (OutageMode.PODS, (A,), [None, 30, 30]),
        (OutageMode.PODS, (A, B), [None, None, None]),
        (OutageMode.CONTROL_PLANE, (A,), [None, 2, 2]),
        (OutageMode.ROUTING, (A,), [2, 2, 2]),
    ],
)
def test_budget_of_each_region(mode, lost, budgets):
    rows = availability.downtime_rows(PLAN, replace(EMPTY, mode=mode, regions=lost))
    assert [(row.budget, row.rejoin_time) for row in rows[::2]] == [(budget, 2) for budget in budgets]


@pytest.mark.parametrize(
    ("latency", "down", "slow"),
    [(3, (0, 0), (0, 0)), (3.5, (0, 0), (20, 2)), (5, (0, 0), (20, 2)), (5.5, (20, 2), (0, 0))],
)
def test_twice_the_usual_latency_and_a_second_is_slow_and_two_more_are_downtime(latency, down, slow):
    operations = [write(10, 11), write(20, 20 + latency), write(30, 30 + latency), write(40, 41)]
    indicators = measure_clients(PLAN, [write(1, 2)], operations, Window(10, 40))
    assert [(indicator.seconds, indicator.streak, indicator.doubtful) for indicator in indicators] == [
        (*down, 0),
        (*slow, 0),
    ]


def test_performance():
    operations = [write(1, 10), write(10, 11), write(11, 14), write(14, 15), *writes([], [12])]
    assert astuple(Performance.of(operations, 10, 14)) == (2, 0.5)
    assert astuple(Performance.of(operations, 20, 30)) == (0, 0)
    assert {"2000", "3000"} < set(Performance(2).compare(Performance(3)).split())


@pytest.mark.parametrize(
    ("kind", "values", "expected"),
    [
        (Kind.AVAILABILITY, {"seconds": 30, "streak": 1}, None),
        (Kind.AVAILABILITY, {"seconds": 30.5}, "violations"),
        (Kind.AVAILABILITY, {"seconds": 20, "doubtful": 11}, "gaps"),
        (Kind.AVAILABILITY, {"streak": 2}, "gaps"),
        (Kind.LATENCY, {"seconds": 5, "streak": 2}, None),
        (Kind.LATENCY, {"streak": 3}, "gaps"),
        (Kind.LATENCY, {"seconds": 6}, "remarks"),
        (Kind.RANGES, {"streak": 1}, "gaps"),
        (Kind.RANGES, {"unknown": "unread"}, "gaps"),
        (Kind.CRASHES, {"crashes": 1}, "violations"),
    ],
)
def test_indicator_against_the_rto(kind, values, expected):
    found = check_service(PLAN, [Indicator(kind, "a", "b", **values)])
    assert next((name for name in ("violations", "gaps", "remarks") if getattr(found, name)), None) == expected
    assert found.examined == 1


def test_indicators_add_up():
    first = Indicator(Kind.RANGES, "a", "worst", seconds=5, doubtful=1, streak=3, unknown="unread", crashes=1)
    second = Indicator(Kind.RANGES, "a", "other", seconds=2, doubtful=3, crashes=2)
    assert add_up([first, second]) == [replace(first, seconds=7, doubtful=4, streak=0, crashes=3)]


@pytest.mark.parametrize(
    ("leaders", "quiescent", "expected"), [(99, None, 0), (98, None, 2), (90, 5, 5), (0, 0, 100), (None, 0, None)]
)
def test_ranges_without_a_leader(leaders, quiescent, expected):
    nodes = [
        RangeSample(0, A, "1", 0, 100, leaders, quiescent=quiescent, replicas=60),
        RangeSample(0, A, "2", 0, 0, 0, replicas=40),
    ]
    assert count_leaderless(nodes) == expected


@pytest.mark.parametrize(
    ("gauges", "predicted", "seconds"),  # unavailable, leaderless, tripped, stuck, not live
    [
        ({}, 0, [0, 0, 0, 0, 0]),
        ({"unavailable": 1, "tripped": 1}, 0, [10, 0, 10, 0, 0]),
        ({"leaders": 9, "slow_raft": 1}, 0, [0, 10, 0, 10, 0]),
        ({"unavailable": 2, "leaders": 8, "tripped": 9, "slow_raft": 9}, 2, [0, 0, 0, 0, 0]),
        ({"unavailable": 3, "leaders": 7}, 2, [10, 10, 0, 0, 0]),
    ],
)
def test_range_symptoms_beyond_the_prediction(gauges, predicted, seconds):
    samples = [RangeSample(at, region, region, 0, 10, 10, 0, 0, 2) for at in (10, 20, 25, 30, 40) for region in (B, C)]
    samples = [
        replace(sample, **gauges) if sample.region == B and 20 <= sample.at <= 30 else sample for sample in samples
    ]
    indicators = measure_ranges(PLAN, [], samples, Window(10, 40, {A: (10, 40)}, Impact(ranges=predicted)))
    assert [(indicator.seconds, indicator.unknown, indicator.worse) for indicator in indicators] == [
        (duration, "", "") for duration in seconds
    ]


@pytest.mark.parametrize(("times", "unknown"), [([], True), ([20, 80], False), ([20, 79], True), ([19, 80], True)])
def test_pods_must_be_read_every_minute_and_in_the_last_30_seconds(times, unknown):
    samples = [PodSample(at, region, ()) for at in times for region in REGIONS]
    assert bool(next(measure_pods(PLAN, [], samples, Window(10, 110))).unknown) is unknown


@pytest.mark.parametrize(
    ("window", "uid", "crashes"),
    [
        (Window(10, 50), "old", 2),
        (Window(10, 50), "new", 3),
        (Window(50, 60), "old", 0),
        (Window(10, 50, {A: (50, 60)}), "old", 0),
        (Window(10, 50, {A: (1, 10)}), "old", 0),  # a sample may lag by 30 s
        (Window(10, 50, {A: (1, 9)}), "old", 2),
    ],
)
def test_crashes_are_restarts_within_the_window(window, uid, crashes):
    samples = [PodSample(40, A, (PodState("db", "old", True, 1),)), PodSample(50, A, (PodState("db", uid, True, 3),))]
    assert list(measure_pods(PLAN, [], samples, window))[1].crashes == crashes


@pytest.mark.parametrize(
    ("failed", "expected"), [([3], []), ([9, 10], []), ([10, 12, 14], [(0, 5)]), ([0, 1, 8, 64], [(54, None)])]
)
def test_network_interruptions(failed, expected):
    routes = tuple(RouteSample(at, B, A, 1 if at in failed else 2) for at in range(65))
    names = tuple(DnsSample(at, B, A, "NOERROR", int(at not in failed)) for at in range(65))
    found = network.find_interruptions(replace(EMPTY, paths=paths(failed), routes=routes, names=names))
    assert [(interval.since, interval.until) for interval in found] == expected * 3


@pytest.mark.parametrize(
    ("failed", "answer", "expected"),
    [
        (range(20, 30), 0, None),
        (range(20, 31), 24, (OutageMode.POWER, 19, 19, 31)),
        (range(20, 31), 25, (OutageMode.ISOLATION, 19, 19, 31)),
        (range(20, 31), 29, (OutageMode.POWER, 19, 19, 31)),
        ([12, 22, 31, *range(40, 65)], 0, (OutageMode.POWER, 22, 39, None)),
        ([*range(20, 31), *range(40, 65)], 0, (OutageMode.POWER, 19, 19, 31)),
    ],
)
def test_a_watch_infers_the_loss_of_a_region(failed, answer, expected):
    record = replace(EMPTY, engine="", paths=paths(failed), readiness=(ReadinessSample(answer, A, "db", False),))
    loss = find_loss(record, A, [])
    assert (loss and astuple(loss)[1:]) == expected


@pytest.mark.parametrize(
    ("failed", "replaced", "expected"),  # attempts, failures, downtime, its start, still failing
    [
        ([5, 64], [], (55, 1, 0, 0, False)),
        ([63, 64], [], (55, 2, 1, 1062, True)),
        ([20, 25], [], (55, 2, 0, 0, False)),
        ([20, 25, 30], [], (55, 3, 12, 1018, False)),
        (range(20, 31), [(22, 25)], (51, 7, 9, 1018, False)),
    ],
)
def test_a_watch_adds_up_downtime(failed, replaced, expected):
    record, totals = replace(EMPTY, regions=(), paths=paths(failed), wall=1000, origin=1), Totals()
    longest = totals.add(replace(PLAN, database=None), record, 10, {A: replaced, B: [], C: []})
    assert list(map(astuple, totals.series[Service.TCP].values())) == [expected]
    assert (longest, totals.unobserved) == (expected[2], {A: 55, C: 55})


@pytest.mark.parametrize(
    ("acknowledged", "failed", "readiness", "expected"),
    [
        (BASELINE, [20, 21, 22], {20: False}, (0, 0)),
        ([*BASELINE, 10.5, 50], [20, 21, 22], {20: False, 50: True}, (0, 0)),
        ([*BASELINE, 49], [], {20: False}, (1, 0)),
        ([1, 2, 3, 4, 10], [5, 20, 21, 22], {20: False}, (0, 1)),
        (BASELINE, [10.5, 21, 22, 50], {20: False}, (0, 1)),
        (BASELINE, [20, 21, 22], {10.5: False, 20: None}, (0, 1)),
        (BASELINE, [20, 21, 22], {5: False, 10: True, 20: False}, (0, 1)),
        (BASELINE, [20, 21, 22], {20: True, 21: None, 50: None}, (1, 0)),
        (BASELINE, [20, 21, 22], {20: True, 21: None, 22: None}, (0, 1)),
    ],
)
def test_evidence_that_an_isolated_region_stops(acknowledged, failed, readiness, expected):
    samples = tuple(ReadinessSample(at, A, "cockroachdb-0", ready) for at, ready in ({5: True} | readiness).items())
    record = replace(EMPTY, mode=OutageMode.ISOLATION, paths=paths(range(11, 51)), readiness=samples)
    verdict = test_quorum.test_isolated_region_accepts_no_writes(
        PLAN, [replace(record, operations=writes(acknowledged, failed, A))]
    )
    assert (counts(verdict), verdict.examined) == (expected, 1)


@pytest.mark.parametrize(
    ("resumed", "ended", "expected"),
    [
        (range(651, 656), 700, (0, 0)),
        (range(652, 657), 700, (1, 0)),
        (range(51, 56), 56, (0, 0)),
        (range(51, 56), 55, (0, 1)),
        ([], 650, (0, 1)),
        ([], 651, (1, 0)),
    ],
)
def test_writes_resume_within_600_seconds_of_healing(resumed, ended, expected):
    record = replace(
        EMPTY, regions=(A, C), operations=writes([*BASELINE, *resumed], [20, 21, 22]), checked=CheckedHistory()
    )
    verdict = test_quorum.test_quorum_loss_stops_writes_without_data_loss(
        PLAN, [moved(record, Milestone.ENDED, ended)], DATABASE
    )
    assert (counts(verdict), verdict.examined) == (expected, 1)


@pytest.mark.parametrize(("ended", "expected"), [(650, (0, 2)), (651, (2, 0))])
def test_no_recovery_is_a_violation_only_after_the_budget(ended, expected):
    record = moved(without(EMPTY, Milestone.RECOVERED), Milestone.ENDED, ended)
    assert counts(test_failover.test_regions_rejoin_automatically(PLAN, [record, record])) == expected


@pytest.mark.parametrize(
    ("acknowledged", "failed", "healing", "expected"),
    [
        (range(20, 25), [], 50, (0, 0)),
        ([*BASELINE, *range(20, 24)], [25], 50, (0, 2)),
        (BASELINE, range(20, 25), 40.5, (2, 0)),
        (BASELINE, range(20, 25), 40, (0, 2)),
        (BASELINE, [10.5, *range(20, 24), 50], 50, (0, 2)),
        ([1, 2, 3, 4, 10.5], [5, *range(20, 25)], 50, (0, 2)),
    ],
)
def test_evidence_that_clients_fail_over(acknowledged, failed, healing, expected):
    operations = writes(acknowledged, failed, A)
    operations += tuple(replace(operation, op_type=OperationType.READ) for operation in operations)
    record = moved(replace(EMPTY, operations=operations), Milestone.HEALING, healing)
    verdict = test_failover.test_clients_fail_over_to_remote_region(PLAN, [record])
    assert (counts(verdict), verdict.examined) == (expected, 2)


@pytest.mark.parametrize(
    ("seconds", "code", "expected", "killed"),
    [
        (60, 0, (0, 0), False),
        (61, 0, (1, 0), True),
        (60, 1, (1, 0), False),
        (5, 137, (1, 0), True),
        (None, 0, (0, 1), False),
        (5, None, (0, 1), False),
    ],
)
def test_shutdown_within_the_grace_period(seconds, code, expected, killed):
    record = replace(EMPTY, mode=OutageMode.SHUTDOWN, ends=(PodTermination(A, "db", seconds, code, 60),))
    verdict = test_failover.test_graceful_shutdown(PLAN, [record])
    assert (counts(verdict), bool(verdict.cause)) == (expected, killed)


@pytest.mark.parametrize(
    ("failed", "delayed", "expected"),
    [
        ([3, 4, 20, 50, 51], None, (0, 0)),
        ([9, 10], None, (1, 0)),
        ([48, 49], None, (1, 0)),
        (range(30), None, (0, 0)),
        ([20, 21], (20, 20.5), (1, 0)),
        ([20, 21], (20, 20.6), (0, 1)),
        ([20, 21], (19, 20), (0, 1)),
    ],
)
def test_probe_loss_during_a_routing_restart(failed, delayed, expected):
    samples = (*paths(range(65), target=C), *paths(failed), PathSample(20, B, B, True, delayed))
    record = outage(OutageMode.ROUTING, downtime={}, paths=samples)
    assert counts(test_control_plane.test_sessions_survive_routing_restart(PLAN, [record])) == expected


@pytest.mark.parametrize(("monitored", "expected"), [(A, (OutageMode.PODS, 19, 19, 31)), (B, None)])
def test_unready_pods_are_a_loss_only_if_their_region_is_monitored(monitored, expected):
    readiness = tuple(ReadinessSample(at, A, "db", at not in range(20, 31)) for at in range(65))
    loss = find_loss(replace(EMPTY, paths=paths([], source=monitored), readiness=readiness), A, [])
    assert (loss and astuple(loss)[1:]) == expected


def test_a_final_read_shows_that_reads_have_resumed_but_not_writes():
    record = outage()
    record = replace(
        record,
        operations=tuple(op for op in record.operations if op.region != A or op.completed < 53),
        checked=CheckedHistory(),
    )
    findings = test_failover.test_regions_rejoin_automatically(PLAN, [record]).findings
    assert [finding.subject for finding in findings] == [record.about(f"writes in {A}")]


def test_unavailable_ranges_add_up_the_latest_count_of_each_node():
    samples = [(9, B, "1", 7), (10, B, "2", 1), (11, B, "3", 2), (12, A, "4", 7), (13, B, "2", None), (20, B, "2", 7)]
    assert unavailable_ranges((RangeSample(*sample) for sample in samples), [B], 10, 20) == [(10, 1), (11, 3)]


@pytest.mark.parametrize(("acknowledged", "failed"), [(BASELINE, []), ([], [45])], ids=["idle", "no baseline"])
def test_downtime_needs_a_baseline_and_an_attempt(acknowledged, failed):
    record = replace(EMPTY, operations=writes(acknowledged, failed))
    assert test_failover.test_failover_after_pod_loss(PLAN, [record]).outcome.value == "inconclusive"
