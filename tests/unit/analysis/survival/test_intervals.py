"""The arithmetic of downtime on series that are short enough to verify by hand. Times are in seconds."""

from dataclasses import astuple, replace

import pytest

from meshproof.analysis.service import clients, harm, health, measure, nodes
from meshproof.analysis.service.indicator import Indicator, Kind, Window, add_up
from meshproof.analysis.survival import availability, impact, interruptions, network
from meshproof.analysis.watch import downtime, loss
from meshproof.model import facts
from meshproof.model.facts.operation import Operation, OperationResult, OperationType
from meshproof.model.facts.outage import Milestone
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Canary
from tests.unit.analysis.survival.outage_samples import PLAN, A, B, C, moved, outage, without

EMPTY = outage(operations=(), finals=(), paths=(), readiness=())
WRITES = availability.AccessType.WRITES


def writes(text):
    """Parse "1-2 3 4-6!": a write from 1 to 2, an instant one at 3, and one that fails."""
    operations = []
    for number, word in enumerate(text.split()):
        times = list(map(float, word.strip("!").split("-")))
        result = OperationResult.FAILED if "!" in word else OperationResult.OK
        operations.append(Operation(number, 0, B, OperationType.APPEND, "k", (), (), times[0], times[-1], result))
    return tuple(operations)


def pings(source, target, *, failing=(), silent=()):
    return tuple(facts.PathSample(at, source, target, at not in failing) for at in range(65) if at not in silent)


@pytest.mark.parametrize(
    ("unavailable", "joined"),
    [
        ([(1, 6)], []),
        ([(1, 6.5)], [(1, 6.5, 5.5)]),
        ([(1, 4), (14, 17)], []),
        ([(1, 7), (30, 33), (42.5, 45.5)], [(1, 7, 6), (30, 45.5, 6)]),
    ],
)
def test_joined_interruptions(unavailable, joined):
    assert list(map(astuple, interruptions.join_interruptions(unavailable))) == joined


def test_ends_of_intervals():
    assert [at for at in range(6) if interruptions.is_within(at, [(2, 4)])] == [2, 3, 4]
    assert interruptions.overlap((2, 10), [(8, 20), (0, 1), (0, 4), (3, 5)]) == 5
    assert interruptions.find_interruptions([7], [], since=1, until=13, stall=6) == []
    assert (Window(2, 10).seconds([(0, 6)], [(5, 7)]), Window(2, 10).seconds([(0, 1)])) == (3, 0)


@pytest.mark.parametrize(
    ("text", "stall", "idle"),
    [("", 0, 10), ("5-10 12-15 20", 3, 5), ("5-25", 10, 0), ("11-12! 16-17", 6, 4), ("11-19 12-13 30", 6, 1)],
)
def test_stall_and_idle_time(text, stall, idle):
    operations = availability.select_operations(writes(text), B, WRITES)
    assert (availability.longest_stall(operations, 10, 20), availability.longest_idle(operations, 10, 20)) == (
        stall,
        idle,
    )


@pytest.mark.parametrize(
    ("text", "pause", "acknowledged", "resumed", "attempted", "rejoin"),
    [
        ("", (10, 50), (0, 0, 0), False, False, 15),
        ("8 9 50 54", (9, 50), (2, 0, 1), False, False, 4),
        ("8 9 11 12 12-48 49 51", (12, 48), (2, 2, 1), True, True, 1),
        ("8 9 11 12 20!", (12, 50), (2, 0, 0), False, True, 15),
        ("1 9 17 25 33 34 52", (9, 17), (2, 4, 1), True, False, 2),
        ("1 9 17 25 33 52", (33, 50), (2, 0, 1), False, False, 2),
    ],
)
def test_availability(text, pause, acknowledged, resumed, attempted, rejoin):
    found = availability.measure_availability(replace(EMPTY, operations=writes(text)), B, WRITES)
    assert (found.since, found.until) == pause
    assert (found.baseline_acks, found.outage_acks, found.healed_acks) == acknowledged
    assert (found.resumed, found.attempted, found.rejoin_downtime) == (resumed, attempted, rejoin)
    assert (found.exceeds(found.downtime, EMPTY), found.exceeds(found.downtime - 0.5, EMPTY)) == (False, True)


@pytest.mark.parametrize("milestone", [Milestone.INJECTING, Milestone.HEALING])
def test_no_downtime_without_a_timeline(milestone):
    assert availability.downtime_rows(PLAN, without(EMPTY, milestone)) == ()


def test_share_of_failed_operations():
    record = replace(EMPTY, operations=writes("9-10 20! 50"))
    assert availability.format_failed_share([record]) == "100.0% of the surviving regions' 1 operation failed"
    assert availability.format_failed_share([EMPTY]).startswith("0.0%")


@pytest.mark.parametrize(("silent", "seconds"), [(range(21, 30), 0), (range(21, 31), 6), (range(41, 60), 0)])
def test_unobserved_time(silent, seconds):
    assert availability.excused_time(replace(EMPTY, paths=pings(B, A, silent=silent)), B, 25, 40) == seconds


@pytest.mark.parametrize(("recovered", "exceeded"), [(651, False), (652, True)])
def test_rejoin_budget(recovered, exceeded):
    record = moved(outage(), Milestone.RECOVERED, recovered)
    assert availability.exceeds_budget(PLAN, record) is exceeded
    assert ("rejoin budget" in harm.describe_harm(PLAN, record, [])) is exceeded
    assert {row.rejoin_time for row in availability.downtime_rows(PLAN, record)} == {recovered - 51}


@pytest.mark.parametrize(
    ("failing", "found"),
    [([10, 11, 20], [(0, 11)]), ([0, 1, 8, 64], [(54, None)]), ([9, 20], []), ([5], [])],
)
def test_network_interruptions(failing, found):
    record = replace(EMPTY, paths=pings(B, A, failing=failing))
    assert [(interruption.since, interruption.until) for interruption in network.find_interruptions(record)] == found


def test_states_of_routes_and_names():
    routes = tuple(facts.RouteSample(at, B, A, number) for at, number in enumerate((2, 1, 0)))
    names = tuple(facts.DnsSample(0, B, A, *answer) for answer in (("NOERROR", 1), ("NXDOMAIN", 0), ("", 0)))
    samples = list(network.network_samples(replace(EMPTY, routes=routes, names=names)))
    assert [sample.state for sample in samples] == ["up", "degraded", "down"] * 2
    assert [sample.detail for sample in samples[4:]] == ["NXDOMAIN, 0 A records", "no response"]


@pytest.mark.parametrize(
    ("text", "down", "slow"),
    [
        ("10-13", (0, 0), (0, 0)),
        ("10-13.5 14", (0, 0), (4, 0)),
        ("10 12-17", (0, 0), (8, 1)),
        ("10-15.5 16! 20", (10, 2), (0, 0)),
        ("8! 10! 12!", (10, 2), (0, 0)),
    ],
)
def test_client_with_a_usual_latency_of_one_second(text, down, slow):
    found = list(clients.measure_clients(PLAN, writes("1-2"), writes(text), Window(10, 20)))
    assert [(interval.seconds, interval.streak) for interval in found] == [down, slow]
    assert [interval.doubtful for interval in found] == [0, 0]


def test_figures_of_a_slow_client():
    _, slow = clients.measure_clients(PLAN, writes("1-2"), writes("10-14"), Window(10, 20, unobserved={B: [(10, 13)]}))
    assert (slow.subject, slow.seconds, slow.doubtful) == (f"writes of ledger in {B}", 7, 3)
    assert slow.describe() == "a latency of 4000 ms instead of 1000 ms for 10.0 s in total"
    during = clients.Performance.of(writes("9-10 11-14 15! 19-20"), 10, 20)
    assert (
        during.compare(clients.Performance(1, 5))
        == "median latency 2000 ms (before: 1000 ms), 0.2 operations/s (before: 5.0)"
    )
    assert astuple(clients.Performance.of([], 10, 20)) == (0, 0)


@pytest.mark.parametrize(
    ("kind", "values", "found"),
    [
        (Kind.AVAILABILITY, {"seconds": 30, "streak": 1}, ""),
        (Kind.AVAILABILITY, {"seconds": 30.5}, "violations"),
        (Kind.AVAILABILITY, {"seconds": 20, "doubtful": 10.5}, "gaps"),
        (Kind.AVAILABILITY, {"streak": 2}, "gaps"),
        (Kind.LATENCY, {"seconds": 5, "streak": 2}, ""),
        (Kind.LATENCY, {"seconds": 5.5}, "remarks"),
        (Kind.LATENCY, {"streak": 3}, "gaps"),
        (Kind.RANGES, {}, ""),
        (Kind.RANGES, {"streak": 1}, "gaps"),
        (Kind.CRASHES, {"crashes": 1}, "violations"),
    ],
)
def test_limits_of_an_indicator(kind, values, found):
    findings = measure.check_service(PLAN, [Indicator(kind, "subject", "symptom", **values)])
    assert "".join(name for name in ("violations", "gaps", "remarks") if getattr(findings, name)) == found
    assert findings.examined == 1


def test_indicators_add_up():
    first = Indicator(Kind.RANGES, "s", "long", seconds=40, doubtful=2, unknown="unread", crashes=1)
    second = Indicator(Kind.RANGES, "s", "short", seconds=35, doubtful=3, crashes=2)
    assert add_up([first, second]) == [replace(first, seconds=75, doubtful=5, crashes=3)]
    assert measure.check_service(PLAN, [second, first]).violations[0].observed.startswith("long")


def test_samples_between_two_times():
    ranges, pods = (
        [facts.RangeSample(at, A, "1", 0) for at in range(4)],
        [facts.PodSample(at, A, ()) for at in range(4)],
    )
    samples = measure.Samples(list(writes("0 1 2 3")), ranges, pods)
    assert samples.between(1, 1) + samples.between(2, 2) == measure.Samples(
        samples.operations[1:3], ranges[1:3], pods[1:3]
    )


@pytest.mark.parametrize(
    ("ranges", "leaders", "quiescent", "replicas", "missing"),
    [
        (100, 99, None, None, 0),
        (100, 90, 40, 500, 2),
        (5, 0, 0, 15, 5),
        (0, 0, 0, 0, 0),
        (None, 1, 0, 3, None),
        (1, None, 0, 3, None),
        (91, 1, 91, 455, 72),
        (91, 0, 455, 455, 91),
        (100, 50, 300, None, None),
        (100, 100, 300, None, 0),
    ],
)
def test_ranges_without_a_leader(ranges, leaders, quiescent, replicas, missing):
    count = facts.ReplicationCount("1", 0, 0, ranges, leaders, quiescent=quiescent, replicas=replicas)
    assert health.count_leaderless([count]) == missing


@pytest.mark.parametrize(
    ("unavailable", "most", "seconds", "streak", "unread"),
    [
        ({10: 0, 70: 0}, 0, 0, 0, ""),
        ({10: 0, 71: 0}, 0, 0, 0, "61 s"),
        ({40: 0, 69: 0}, 0, 0, 0, "31 s"),
        ({}, 0, 0, 0, "90 s"),
        ({5: 9, 10: 2, 20: 1, 30: 0, 80: 1, 90: 1, 100: 1, 101: 9}, 6, 30, 3, ""),
    ],
)
def test_unavailable_ranges(unavailable, most, seconds, streak, unread):
    samples = [facts.RangeSample(at, name, name, number) for at, number in unavailable.items() for name in (A, B, C)]
    found = next(nodes.measure_ranges(PLAN, [], samples, Window(10, 100)))
    assert (found.symptom, found.seconds, found.streak) == (f"unavailable ranges (up to {most})", seconds, streak)
    assert found.unknown.rpartition("for ")[2] == unread


@pytest.mark.parametrize(("live", "seconds", "worse"), [(3, 0, ""), (2, 0, "2 of 3"), (1, 5, "1 of 3")])
def test_one_node_may_restart(live, seconds, worse):
    counts = {10: 3, 12: 3, 15: live, 20: live}
    samples = [facts.RangeSample(at, A, "1", 0, live_nodes=number) for at, number in counts.items()]
    *_, found = nodes.measure_ranges(PLAN, [], samples, Window(10, 20))
    assert (found.seconds, found.worse[:6]) == (seconds, worse)
    assert found.symptom.endswith(f"(up to {3 - live})")


@pytest.mark.parametrize(("lost", "crashes"), [({}, 6), ({A: (60, 70)}, 2), ({A: (0, 0)}, 4), ({A: (0, 10)}, 0)])
def test_crashes_count_unless_the_region_is_lost(lost, crashes):
    states = {5: ("old", 0), 10: ("old", 1), 40: ("old", 3), 60: ("new", 4), 61: ("new", 9)}
    samples = [
        facts.PodSample(at, A, (facts.PodState("db", uid, True, number),)) for at, (uid, number) in states.items()
    ]
    _, found = nodes.measure_pods(PLAN, [], samples, Window(10, 60, lost))
    assert found.crashes == crashes


@pytest.mark.parametrize(
    ("failing", "answers_locally", "found"),
    [
        (range(21, 31), 0, None),
        (range(21, 32), 25, ("POWER", 20, 20, 32)),
        (range(21, 32), 26, ("ISOLATION", 20, 20, 32)),
        (range(21, 65), 30, ("POWER", 20, 20, None)),
        ([12, 22, *range(31, 42), *range(50, 65)], 0, ("POWER", 22, 30, 42)),
    ],
)
def test_loss_of_a_region(failing, answers_locally, found):
    readiness = (facts.ReadinessSample(answers_locally, A, "db", False), facts.ReadinessSample(27, B, "db", True))
    lost = loss.find_loss(replace(EMPTY, engine="", paths=pings(B, A, failing=failing), readiness=readiness), A, [])
    assert (lost and (lost.mode.name, lost.began, lost.effective, lost.returned)) == found


@pytest.mark.parametrize(
    ("failing", "replaced", "total"),
    [
        ([], [], (55, 0, 0, 0, False)),
        ([64], [], (55, 1, 0, 0, False)),
        ([63, 64], [], (55, 2, 1, 1062, True)),
        ([20, 21, 22, 40, 41, 42], [], (55, 6, 2, 1019, False)),
        ([20, 25, 30], [], (55, 3, 12, 1018, False)),
        (range(20, 30), [(22, 25)], (51, 6, 8, 1018, False)),
    ],
)
def test_downtime_of_a_watched_path(failing, replaced, total):
    totals, record = (
        downtime.Totals(),
        replace(EMPTY, regions=(), wall=1000, origin=1, paths=pings(B, A, failing=failing)),
    )
    assert totals.add(replace(PLAN, database=None), record, 10, {A: replaced, B: [], C: []}) == total[2]
    assert list(map(astuple, totals.series[downtime.Service.TCP].values())) == [total]
    assert totals.unobserved == {A: 55, C: 55}


def test_time_in_which_the_server_refused_a_client():
    operations = [
        replace(write, code="53300") if availability.is_error(write) else write
        for write in writes("1! 2 9! 12-13! 14-15 18!")
    ]
    assert availability.refused_time(operations, B, 10, 20) == 6


@pytest.mark.parametrize(
    ("failing", "lost", "seconds", "violations", "gaps"),
    [
        (range(11, 40), "other", 30, 0, 0),
        (range(11, 41), "other", 31, 1, 0),
        (range(11, 41), "shop", 31, 0, 0),
        (range(41, 60), "other", 10, 0, 1),
    ],
)
def test_downtime_of_a_canary(failing, lost, seconds, violations, gaps):
    database = replace(PLAN.database, canaries=(Canary("shop", "SELECT 1", "a"),), single_region=(lost,))
    plan = replace(PLAN, database=database)
    queries = writes(" ".join(f"{at}{'!' * (at in failing)}" for at in range(65)))
    canaries = tuple(replace(query, key="canary a") for query in queries)
    found = impact.check_user_data(
        plan, [replace(EMPTY, canaries=canaries, impact=facts.Impact(((lost, ("1",)),), exempt=(lost,)))]
    )
    assert (found.canaries, len(found.violations), len(found.gaps)) == ({"canary a": seconds}, violations, gaps)


@pytest.mark.parametrize(
    ("mode", "targets", "until", "lost", "exceeded"),
    [
        (OutageMode.PODS, (A,), 45, "shop", True),
        (OutageMode.PODS, (A,), 45, "system", False),
        (OutageMode.PODS, (A, C), 45, "shop", False),
        (OutageMode.POD_EACH, (A, B, C), 45, "shop", True),
        (OutageMode.POD_EACH, (A, B, C), 15, "shop", False),
        (OutageMode.POD_EACH, (A, B, C), 45, "system", False),
    ],
)
def test_downtime_is_harm_unless_it_was_predicted(mode, targets, until, lost, exceeded):
    record = outage(mode, targets, downtime={B: (10, until)}, impact=facts.Impact(((lost, ("1",)),)))
    assert ("exceeded the RTO" in harm.describe_harm(PLAN, record, [])) is exceeded
    assert harm.describe_harm(PLAN, without(record, Milestone.EFFECTIVE), []) == ""
