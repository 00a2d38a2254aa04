"""The met, violated and inconclusive cases of the survival checks."""

from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.analysis.service.measure import NO_CANARY
from meshproof.analysis.survival.availability import downtime_rows, format_errors
from meshproof.analysis.survival.outages import check_durability
from meshproof.model.facts import Gap
from meshproof.model.facts.database import Placement, Replica, SurvivalGoal
from meshproof.model.facts.operation import TIMED_OUT, OperationResult, OperationType
from meshproof.model.facts.outage import Impact, Milestone, OutageEvent, PathSample, PodTermination
from meshproof.model.fleet import OutageMode
from meshproof.model.verdict import Outcome
from meshproof.suites.survival.test_control_plane import (
    test_healthy_regions_do_not_restart,
    test_sessions_survive_control_plane_outage,
    test_sessions_survive_routing_restart,
)
from meshproof.suites.survival.test_failover import (
    test_clients_fail_over_to_remote_region,
    test_failover_after_partition,
    test_failover_after_pod_loss,
    test_failover_from_primary_region,
    test_graceful_shutdown,
    test_regions_rejoin_automatically,
)
from meshproof.suites.survival.test_quorum import (
    test_isolated_region_accepts_no_writes,
    test_quorum_loss_stops_writes_without_data_loss,
    test_recovery_from_pod_loss_in_every_region,
)
from tests.unit.analysis.survival.outage_samples import (
    DATABASE,
    EFFECTIVE,
    FAILOVER,
    HEALED,
    INJECTING,
    PLAN,
    REGIONS,
    UNTIL_HEALED,
    A,
    B,
    C,
    moved,
    outage,
    pod,
    without,
)

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
NEVER = (EFFECTIVE - 0.3, HEALED)
ISOLATED = outage(OutageMode.ISOLATION)
IN_TURN = [outage(lost=(region,), downtime=dict.fromkeys(REGIONS, FAILOVER)) for region in REGIONS]
TWO = outage(OutageMode.POWER, (A, B), downtime=dict.fromkeys(REGIONS, (10.2, 52.0)))
EACH = outage(OutageMode.POD_EACH, REGIONS, downtime=dict.fromkeys(REGIONS, (10.2, 20.0)),
              after=tuple(pod(region, uid="2") for region in REGIONS))  # fmt: skip
CONTROL_PLANE = outage(OutageMode.CONTROL_PLANE, downtime={})
ROUTING = outage(OutageMode.ROUTING, downtime={})
SHUTDOWN = outage(OutageMode.SHUTDOWN, downtime={})


def with_budgets(plan=PLAN, **budgets):
    return replace(plan, budgets=replace(plan.budgets, **{k: timedelta(seconds=v) for k, v in budgets.items()}))


def with_operations(record, change):
    """Map `change` over the history, dropping operations for which it returns None."""
    changed = (change(operation) for operation in record.operations)
    return replace(record, operations=tuple(operation for operation in changed if operation))


def drop_operations(region, since=0.0, until=1000.0, op_type=None):
    """Return a change that drops a region's operations in a time window."""
    return lambda operation: (
        None
        if operation.region == region
        and since <= operation.invoked < until
        and (op_type is None or operation.op_type is op_type)
        else operation
    )


def staged_recovery(resumed_at):
    """Build a two-region outage with regions restored at 50 s and 60 s, and service resuming at `resumed_at`."""
    both = outage(OutageMode.POWER, (A, B), downtime=dict.fromkeys(REGIONS, (10.2, resumed_at)))
    times = {Milestone.HEALED: 60.5, Milestone.RECOVERED: 63.0}
    events = [replace(event, at=times.get(event.milestone, event.at)) for event in both.events]
    return replace(both, events=(*events, OutageEvent(Milestone.HEALING_REMAINDER, 60.0)))


def stall(region, since, until):
    """Return a change that blocks a region's clients from `since` to `until`."""

    def change(operation):
        if operation.region != region or not since <= operation.invoked < until:
            return operation
        return replace(operation, completed=until) if operation.invoked < since + 0.5 else None

    return change


CASES = {
    "001": (test_failover_after_pod_loss, IN_TURN),
    "002": (test_failover_after_partition, [ISOLATED]),
    "003": (test_isolated_region_accepts_no_writes, [ISOLATED]),
    "004": (test_regions_rejoin_automatically, [ISOLATED, *IN_TURN, TWO]),
    "005": (check_durability, [ISOLATED, *IN_TURN, TWO]),
    "006": (lambda plan, outages: test_quorum_loss_stops_writes_without_data_loss(plan, outages, DATABASE), [TWO]),
    "007": (lambda plan, outages: test_recovery_from_pod_loss_in_every_region(plan, outages, DATABASE), [EACH]),
    "008": (test_sessions_survive_control_plane_outage, [CONTROL_PLANE]),
    "009": (test_sessions_survive_routing_restart, [ROUTING]),
    "010": (test_healthy_regions_do_not_restart, [ISOLATED, *IN_TURN]),
    "011": (lambda plan, outages: test_failover_from_primary_region(plan, outages, DATABASE), [ISOLATED]),
    "013": (test_graceful_shutdown, [SHUTDOWN]),
    "014": (test_clients_fail_over_to_remote_region, IN_TURN),
}
ALL_OUTAGES = [*IN_TURN, ISOLATED, TWO, EACH, CONTROL_PLANE, ROUTING, SHUTDOWN]


@pytest.mark.parametrize("requirement", CASES)
def test_met(requirement):
    judge, outages = CASES[requirement]
    verdict = judge(PLAN, outages)
    assert verdict.outcome is MET, verdict
    assert "postgresql 18.1" in verdict.observed


@pytest.mark.parametrize("requirement", CASES)
def test_selects_relevant_outages(requirement):
    assert CASES[requirement][0](PLAN, ALL_OUTAGES).outcome is MET


@pytest.mark.parametrize("requirement", CASES)
def test_no_outage_is_inconclusive(requirement):
    assert CASES[requirement][0](PLAN, []).outcome is INCONCLUSIVE


@pytest.mark.parametrize("requirement", CASES)
@pytest.mark.parametrize("milestone", [Milestone.STEADY, Milestone.EFFECTIVE, Milestone.HEALING, Milestone.ENDED])
def test_missing_milestone_is_inconclusive(requirement, milestone):
    if requirement == "013":
        return  # termination does not depend on the timeline
    judge, outages = CASES[requirement]
    verdict = judge(PLAN, [without(outages[0], milestone), *outages[1:]])
    assert verdict.outcome is INCONCLUSIVE, verdict


@pytest.mark.parametrize("requirement", ["001", "002", "003", "005", "006", "007", "008", "009", "011", "014"])
def test_history_gap_is_inconclusive(requirement):
    judge, outages = CASES[requirement]
    gap = Gap(A, "clients", "the relay died", ("operations",))
    verdict = judge(PLAN, [replace(record, gaps=(gap,)) for record in outages])
    assert verdict.outcome is INCONCLUSIVE
    assert "the relay died" in verdict.observed


@pytest.mark.parametrize("requirement", ["001", "002", "008", "009", "011"])
@pytest.mark.parametrize(
    ("since", "until"), [(0, INJECTING), (14, 1000), (HEALED, 1000)], ids=["before", "during", "after"]
)
def test_idle_clients_are_not_met(requirement, since, until):
    judge, outages = CASES[requirement]
    idle = [
        with_operations(record, drop_operations(region, since, until))
        for record, region in zip(outages, (B, C, B), strict=False)
    ]
    assert judge(PLAN, idle).outcome is not MET


@pytest.mark.parametrize("requirement", ["001", "002", "011"])
class TestFailover:
    def test_states_rto_and_rpo(self, requirement):
        judge, outages = CASES[requirement]
        observed = judge(PLAN, outages).observed
        assert observed.startswith("RTO 4.0 s (budget 30 s; ")
        assert "RPO 0: none of" in observed

    @pytest.mark.parametrize("read", [True, False], ids=["lost write", "no final read"])
    def test_does_not_claim_unproven_rpo(self, requirement, read):
        judge, (first, *others) = CASES[requirement]
        finals = tuple(replace(final, output=final.output[1:]) for final in first.finals if read)
        verdict = judge(PLAN, [replace(first, finals=finals), *others])
        assert verdict.outcome is MET
        assert "RPO 0 not confirmed" in verdict.observed

    def test_rto_exceeded(self, requirement):
        judge, outages = CASES[requirement]
        slow = replace(outage(outages[0].mode, downtime={A: UNTIL_HEALED, B: FAILOVER, C: (10.2, 43.0)}))
        verdict = judge(PLAN, [slow, *outages[1:]])
        assert verdict.outcome is VIOLATED
        assert f"writes in {C}" in verdict.observed or f"reads in {C}" in verdict.observed
        assert "unavailable for 33" in verdict.observed
        assert len(verdict.findings) == 2

    def test_unavailable_until_healed(self, requirement):
        judge, outages = CASES[requirement]
        unavailable = outage(outages[0].mode, downtime=dict.fromkeys(REGIONS, NEVER))
        verdict = judge(PLAN, [unavailable, *outages[1:]])
        assert verdict.outcome is VIOLATED
        assert "until the fault was healed" in verdict.observed
        assert "57P01" in verdict.observed

    def test_early_healing_is_inconclusive(self, requirement):
        judge, outages = CASES[requirement]
        unavailable = moved(outage(outages[0].mode, downtime=dict.fromkeys(REGIONS, NEVER)), Milestone.HEALING, 30.0)
        assert judge(PLAN, [unavailable, *outages[1:]]).outcome is INCONCLUSIVE


def test_healing_between_acks_is_not_downtime():
    quiet = moved(outage(downtime={A: UNTIL_HEALED}), Milestone.HEALING, 49.99)
    assert test_failover_after_pod_loss(PLAN, [quiet, *IN_TURN[1:]]).outcome is MET
    assert all(row.resumed and row.within_budget for row in downtime_rows(PLAN, quiet) if row.region != A)


def test_precondition_failures_are_not_errors():
    declined = with_operations(
        IN_TURN[0],
        lambda o: (
            replace(o, result=OperationResult.FAILED, message="mismatch", code="")
            if o.result is not OperationResult.OK
            else o
        ),
    )
    assert "no client errors" in test_failover_after_pod_loss(PLAN, [declined]).observed


@pytest.mark.parametrize(
    ("code", "message", "kind"),
    [
        ("57P01", "terminating connection", "57P01"),
        ("", "", "no response"),
        ("", TIMED_OUT, "query timeout"),
        (
            "",
            "a: no connection within 2.0 s; b: connection failed: session is read-only",
            "read-only session",
        ),
        ("", "a: no connection within 2.0 s; b: no connection within 1.7 s", "connect timeout"),
        ("", "consuming input failed: server closed the connection unexpectedly", "connection lost"),
        ("", "connection to server failed: Connection refused", "connection refused"),
        (
            "",
            "a: FATAL:  the database system is starting up; b: Temporary failure in name resolution",
            "database starting or stopping",
        ),
        ("", "a: Temporary failure in name resolution", "name not resolved"),
        ("", "a: No route to host", "host unreachable"),
        ("", "a: the exec stream to east failed: no such container", "exec stream failed"),
        ("", "unrecognized driver error text is truncated", "unrecognized driver error text"),
    ],
)
def test_error_categories(code, message, kind):
    operation = replace(ISOLATED.operations[0], result=OperationResult.FAILED, code=code, message=message)
    assert format_errors([operation]) == f"{kind} 1"


def test_downtime_rows():
    rows = downtime_rows(PLAN, ISOLATED)
    assert [(row.region, row.work.value) for row in rows] == [(r, w) for r in REGIONS for w in ("reads", "writes")]
    lost, other = rows[1], rows[3]
    assert (lost.budget, lost.resumed, lost.within_budget) == (None, False, True)
    assert (other.budget, other.resumed, other.within_budget) == (30.0, True, True)
    assert other.downtime == pytest.approx(4.0, abs=0.5)
    assert other.rejoin_time == pytest.approx(2.0)
    assert other.errors == "57P01 7"
    assert not any(row.within_budget for row in downtime_rows(with_budgets(rto=2), ISOLATED) if row.region == B)
    assert downtime_rows(PLAN, without(ISOLATED, Milestone.HEALING)) == ()


def test_hitless_modes_use_stall_budget():
    downtime = dict.fromkeys(REGIONS, (INJECTING, INJECTING + 5))
    for mode, bound in ((OutageMode.CONTROL_PLANE, (B, C)), (OutageMode.ROUTING, REGIONS)):
        rows = [row for row in downtime_rows(PLAN, outage(mode, downtime=downtime)) if row.budget is not None]
        assert {row.region for row in rows} == set(bound)
        assert {(row.budget, row.within_budget) for row in rows} == {(2.0, False)}
        assert all(row.within_budget for row in downtime_rows(PLAN, outage(mode, downtime={})))


def test_regions_that_were_not_lost_are_named():
    assert test_failover_after_pod_loss(PLAN, IN_TURN[:2]).remarks == (
        f"the loss of {C} was not tested: it needs --outages all",
        NO_CANARY,
    )
    assert test_failover_after_pod_loss(PLAN, IN_TURN).remarks == (NO_CANARY,)


def test_read_downtime_alone_violates():
    record = with_operations(
        IN_TURN[0],
        lambda operation: (
            replace(operation, result=OperationResult.FAILED, output=(), code="58C00")
            if operation.op_type in (OperationType.READ, OperationType.READ_LEDGER)
            and operation.region == B
            and 10 < operation.invoked < 45
            else operation
        ),
    )
    verdict = test_failover_after_pod_loss(PLAN, [record, *IN_TURN[1:]])
    assert verdict.outcome is VIOLATED
    assert f"reads in {B}" in verdict.observed
    assert len(verdict.findings) == 1


class TestSplitBrain:
    def test_minority_acknowledges_write(self):
        split = outage(OutageMode.ISOLATION, downtime={A: (0, 0), B: FAILOVER, C: FAILOVER})
        verdict = test_isolated_region_accepts_no_writes(PLAN, [split])
        assert verdict.outcome is VIOLATED
        assert "acknowledged" in verdict.observed

    def test_allows_write_acknowledged_after_healing(self):
        def hang(operation):
            if operation.region == A and operation.op_type is OperationType.APPEND and 30 < operation.invoked < 30.6:
                return replace(operation, result=OperationResult.OK, completed=51.0)
            return operation

        assert test_isolated_region_accepts_no_writes(PLAN, [with_operations(ISOLATED, hang)]).outcome is MET

    def test_pod_stays_ready(self):
        ready = replace(ISOLATED, readiness=tuple(replace(sample, ready=True) for sample in ISOLATED.readiness))
        verdict = test_isolated_region_accepts_no_writes(PLAN, [ready])
        assert verdict.outcome is VIOLATED
        assert "still ready" in verdict.observed

    def test_no_write_attempted(self):
        idle = with_operations(ISOLATED, drop_operations(A, EFFECTIVE, HEALED))
        assert test_isolated_region_accepts_no_writes(PLAN, [idle]).outcome is INCONCLUSIVE

    def test_no_baseline(self):
        idle = with_operations(ISOLATED, drop_operations(A, 0, INJECTING))
        assert test_isolated_region_accepts_no_writes(PLAN, [idle]).outcome is INCONCLUSIVE

    @pytest.mark.parametrize(("since", "until"), [(0, INJECTING), (EFFECTIVE, HEALED)])
    def test_readiness_not_sampled(self, since, until):
        unsampled = replace(ISOLATED, readiness=tuple(s for s in ISOLATED.readiness if not since <= s.at < until))
        assert test_isolated_region_accepts_no_writes(PLAN, [unsampled]).outcome is INCONCLUSIVE


class TestRejoin:
    def test_budget_exceeded(self):
        late = without(ISOLATED, Milestone.RECOVERED)
        assert test_regions_rejoin_automatically(with_budgets(rejoin=10), [late]).outcome is VIOLATED
        assert test_regions_rejoin_automatically(with_budgets(rejoin=1), [ISOLATED]).outcome is VIOLATED

    def test_no_rejoin_after_shutdown(self):
        unrecovered = without(outage(OutageMode.SHUTDOWN), Milestone.RECOVERED)
        assert test_regions_rejoin_automatically(with_budgets(rejoin=10), [ISOLATED, unrecovered]).outcome is VIOLATED

    def test_observation_too_short(self):
        assert test_regions_rejoin_automatically(PLAN, [without(ISOLATED, Milestone.RECOVERED)]).outcome is INCONCLUSIVE

    def test_budget_exceeded_without_final_reads(self):
        unreadable = Gap("", "final reads", "session is read-only", ("finals",))
        broken = replace(without(ISOLATED, Milestone.RECOVERED), gaps=(unreadable,))
        assert test_regions_rejoin_automatically(with_budgets(rejoin=1), [broken]).outcome is VIOLATED

    def test_divergent_regions(self):
        first, *others = ISOLATED.finals
        divergent = replace(ISOLATED, finals=(replace(first, output=first.output[:-5]), *others))
        assert test_regions_rejoin_automatically(PLAN, [divergent]).outcome is VIOLATED

    def test_missing_final_read(self):
        assert (
            test_regions_rejoin_automatically(PLAN, [replace(ISOLATED, finals=ISOLATED.finals[1:])]).outcome
            is INCONCLUSIVE
        )

    def test_restored_region_is_idle(self):
        idle = with_operations(ISOLATED, drop_operations(A, HEALED))
        assert test_regions_rejoin_automatically(PLAN, [idle]).outcome is INCONCLUSIVE

    def test_stall_during_rejoin(self):
        stalled = outage(OutageMode.ISOLATION, downtime={A: UNTIL_HEALED, B: (50.5, 56.0)})
        verdict = test_regions_rejoin_automatically(PLAN, [stalled])
        assert verdict.outcome is MET
        assert any("stalled for" in remark for remark in verdict.remarks)
        assert test_regions_rejoin_automatically(with_budgets(rto=5), [stalled]).outcome is VIOLATED


class TestDurability:
    def lose(self, record, count=1):
        return replace(record, finals=tuple(replace(final, output=final.output[count:]) for final in record.finals))

    def test_lost_write(self):
        verdict = check_durability(PLAN, [*IN_TURN, self.lose(ISOLATED)])
        assert verdict.outcome is VIOLATED
        assert "acknowledged" in verdict.observed
        assert "lost write" in verdict.observed

    def test_write_lost_in_later_outage(self):
        first, *others = IN_TURN
        rereads = [replace(final, output=final.output[3:]) for final in first.finals]
        later = [replace(f, invoked=f.invoked + 100, completed=f.completed + 100) for f in rereads]
        second = replace(others[0], rereads=tuple(later))
        assert check_durability(PLAN, [first, others[0]]).outcome is MET
        verdict = check_durability(PLAN, [first, second])
        assert verdict.outcome is VIOLATED
        assert {finding.subject for finding in verdict.findings} == {f"{first.name}: lost write"}

    def test_no_final_read(self):
        assert check_durability(PLAN, [replace(ISOLATED, finals=())]).outcome is INCONCLUSIVE

    def test_no_writes(self):
        idle = with_operations(
            ISOLATED, lambda operation: None if operation.op_type is OperationType.APPEND else operation
        )
        assert check_durability(PLAN, [idle]).outcome is not MET


class TestTwoRegions:
    def test_resumes_with_one_region_restored(self):
        assert test_quorum_loss_stops_writes_without_data_loss(PLAN, [staged_recovery(52.0)], DATABASE).outcome is MET

    def test_resumes_only_with_both_restored(self):
        late = staged_recovery(62.0)
        assert (
            test_quorum_loss_stops_writes_without_data_loss(with_budgets(rejoin=5), [late], DATABASE).outcome
            is VIOLATED
        )
        assert test_quorum_loss_stops_writes_without_data_loss(PLAN, [late], DATABASE).outcome is INCONCLUSIVE

    def test_write_without_quorum(self):
        sample = outage(OutageMode.POWER, (A, B), downtime={A: UNTIL_HEALED, B: UNTIL_HEALED})
        verdict = test_quorum_loss_stops_writes_without_data_loss(PLAN, [sample], DATABASE)
        assert verdict.outcome is VIOLATED
        assert f"writes in {C}" in verdict.observed

    def test_service_does_not_resume(self):
        unavailable = outage(OutageMode.POWER, (A, B), downtime=dict.fromkeys(REGIONS, (10.2, 99.0)))
        assert (
            test_quorum_loss_stops_writes_without_data_loss(with_budgets(rejoin=5), [unavailable], DATABASE).outcome
            is VIOLATED
        )
        assert test_quorum_loss_stops_writes_without_data_loss(PLAN, [unavailable], DATABASE).outcome is INCONCLUSIVE

    def test_data_loss(self):
        lost = replace(TWO, finals=tuple(replace(final, output=final.output[:-1]) for final in TWO.finals))
        assert test_quorum_loss_stops_writes_without_data_loss(PLAN, [lost], DATABASE).outcome is VIOLATED

    def test_no_write_attempted(self):
        idle = with_operations(TWO, drop_operations(C, EFFECTIVE, HEALED))
        assert test_quorum_loss_stops_writes_without_data_loss(PLAN, [idle], DATABASE).outcome is INCONCLUSIVE

    @pytest.mark.parametrize(
        ("voters", "outcome"),
        [
            ((A, B, C, C, "eu-west-1"), Outcome.NOT_TESTED),
            ((A, A, B, C, "eu-west-1"), VIOLATED),
            ((), INCONCLUSIVE),
        ],
    )
    def test_two_of_four_regions_can_hold_quorum(self, voters, outcome):
        plan = replace(PLAN, regions=(*PLAN.regions, replace(PLAN.regions[0], name="eu-west-1")))
        replicas = tuple(Replica(f"{number}", region, True) for number, region in enumerate(voters))
        placement = (Placement("range 1", "meta", replicas, system=True),) if voters else ()
        database = replace(DATABASE, engine="cockroachdb", placement=placement)
        served = outage(OutageMode.POWER, (A, B), downtime={A: UNTIL_HEALED, B: UNTIL_HEALED})
        assert test_quorum_loss_stops_writes_without_data_loss(plan, [served], database).outcome is outcome


class TestPodOfEachRegion:
    @pytest.mark.parametrize(
        ("lost", "rto", "rejoin", "outcome"),
        [
            ("shop", 15, 15, MET),
            ("shop", 5, 15, VIOLATED),
            ("meshproof", 5, 15, MET),
            ("meshproof", 30, 5, VIOLATED),
            ("system", 5, 15, INCONCLUSIVE),
            ("system", 5, 6, VIOLATED),
        ],
    )
    def test_rejoin_budget_applies_if_the_workload_lost_quorum(self, lost, rto, rejoin, outcome):
        record = replace(EACH, impact=Impact(((lost, ("range 1",)),), 1))
        database = replace(DATABASE, engine="cockroachdb")
        verdict = test_recovery_from_pod_loss_in_every_region(with_budgets(rto=rto, rejoin=rejoin), [record], database)
        assert verdict.outcome is outcome
        assert f"{lost} (range 1)" in verdict.remarks[0]

    def test_older_record_is_predicted_from_the_facts(self):
        assert (
            test_recovery_from_pod_loss_in_every_region(with_budgets(rto=5, rejoin=15), [EACH], DATABASE).outcome is MET
        )

    def test_unknown_placement(self):
        assert (
            test_recovery_from_pod_loss_in_every_region(PLAN, [EACH], replace(DATABASE, placement=())).outcome
            is INCONCLUSIVE
        )

    def test_data_loss(self):
        lost = replace(EACH, finals=tuple(replace(final, output=final.output[:-1]) for final in EACH.finals))
        assert test_recovery_from_pod_loss_in_every_region(PLAN, [lost], DATABASE).outcome is VIOLATED


@pytest.mark.parametrize(
    ("judge", "record"),
    [(test_sessions_survive_control_plane_outage, CONTROL_PLANE), (test_sessions_survive_routing_restart, ROUTING)],
)
class TestControlPlanes:
    def test_stall(self, judge, record):
        stalled = with_operations(record, stall(B, 20, 26))
        verdict = judge(PLAN, [stalled])
        assert verdict.outcome is VIOLATED
        assert "stalled for" in verdict.observed

    @pytest.mark.parametrize(
        ("delayed", "outcome"), [((20.5, 25.5), INCONCLUSIVE), ((20, 21), VIOLATED), ((10, 19), VIOLATED)]
    )
    def test_stall_counts_only_while_the_probes_are_not_held_up(self, judge, record, delayed, outcome):
        stalled = with_operations(record, stall(B, 20, 26))
        verdict = judge(PLAN, [replace(stalled, paths=(*stalled.paths, PathSample(20, B, C, True, delayed)))])
        assert verdict.outcome is outcome
        assert "stalled for" in verdict.observed

    @pytest.mark.parametrize(("delayed", "outcome"), [((20, 26), INCONCLUSIVE), ((20, 21), VIOLATED)])
    def test_probe_loss_counts_only_while_the_agent_runs(self, judge, record, delayed, outcome):
        paths = (PathSample(1, B, C, True), PathSample(20, B, C, True), PathSample(21, B, C, False, delayed))
        paths += tuple(PathSample(at, B, C, True) for at in (*range(2, 20), *range(26, 99)))
        assert judge(PLAN, [replace(record, paths=paths)]).outcome is outcome

    def test_allows_short_idle_period(self, judge, record):
        assert judge(PLAN, [with_operations(record, drop_operations(B, 20, 21.5, OperationType.READ))]).outcome is MET

    def test_repeated_failures_count_as_stall(self, judge, record):
        refused = {"result": OperationResult.FAILED, "code": "40001"}
        failing = with_operations(
            record, lambda o: replace(o, **refused) if o.region == B and 20 < o.invoked < 25 else o
        )
        assert judge(PLAN, [failing]).outcome is VIOLATED

    def test_long_idle_period_is_inconclusive(self, judge, record):
        verdict = judge(PLAN, [with_operations(record, drop_operations(B, 20, 26))])
        assert verdict.outcome is INCONCLUSIVE
        assert "clients were idle for" in verdict.observed

    def test_broken_session(self, judge, record):
        broken = with_operations(
            record,
            lambda o: (
                replace(o, result=OperationResult.UNKNOWN, code="08006") if o.invoked == 20.0 and o.region == B else o
            ),
        )
        verdict = judge(PLAN, [broken])
        assert verdict.outcome is VIOLATED
        assert "sessions in" in verdict.observed

    def test_stall_in_baseline(self, judge, record):
        stalled = with_operations(record, stall(B, 2, 7))
        assert judge(PLAN, [stalled]).outcome is INCONCLUSIVE

    def test_probe_loss(self, judge, record):
        lossy = tuple(PathSample(s.at, s.source, s.target, s.answered and not 20 < s.at < 30) for s in record.paths)
        assert judge(PLAN, [replace(record, paths=lossy)]).outcome is VIOLATED

    def test_allows_precondition_failures(self, judge, record):
        fields = {
            "op_type": OperationType.COMPARE_AND_SET,
            "key": "r",
            "value": (1, 2),
            "result": OperationResult.FAILED,
            "message": "mismatch",
        }
        declined = with_operations(
            record, lambda o: replace(o, **fields) if o.op_type is OperationType.READ and not int(o.invoked) % 4 else o
        )
        assert judge(PLAN, [declined]).outcome is MET


class TestRestarts:
    @pytest.mark.parametrize(
        "after",
        [
            (pod(A), pod(B, uid="2"), pod(C)),
            (pod(A), pod(B, restarts=1), pod(C)),
            (pod(A), pod(B, started="2026-11-22T11:00:00Z"), pod(C)),
        ],
    )
    def test_restart_in_healthy_region(self, after):
        verdict = test_healthy_regions_do_not_restart(PLAN, [replace(ISOLATED, after=after)])
        assert verdict.outcome is VIOLATED
        assert B in verdict.observed

    def test_allows_restart_in_target_region(self):
        assert (
            test_healthy_regions_do_not_restart(
                PLAN, [replace(ISOLATED, after=(pod(A, uid="2"), pod(B), pod(C)))]
            ).outcome
            is MET
        )

    @pytest.mark.parametrize("field", ["before", "after"])
    def test_pods_not_listed(self, field):
        assert (
            test_healthy_regions_do_not_restart(PLAN, [replace(ISOLATED, **{field: (pod(A), pod(B))})]).outcome
            is INCONCLUSIVE
        )


class TestPrimaryRegion:
    def test_primary_never_targeted(self):
        assert (
            test_failover_from_primary_region(PLAN, [replace(ISOLATED, primary=B)], DATABASE).outcome
            is Outcome.NOT_TESTED
        )
        assert (
            test_failover_from_primary_region(PLAN, [replace(ISOLATED, primary="")], DATABASE).outcome is INCONCLUSIVE
        )

    def test_asynchronous_replication(self):
        assert (
            test_failover_from_primary_region(PLAN, [ISOLATED], replace(DATABASE, synchronous=False)).outcome
            is VIOLATED
        )
        assert (
            test_failover_from_primary_region(PLAN, [ISOLATED], replace(DATABASE, synchronous=None)).outcome
            is INCONCLUSIVE
        )

    @pytest.mark.parametrize(
        ("goals", "accepts", "outcome"),
        [
            ((SurvivalGoal("bank", "region"),), True, MET),
            ((SurvivalGoal("bank", "zone"),), True, VIOLATED),
            ((SurvivalGoal("bank", "region"),), False, VIOLATED),
            ((SurvivalGoal("bank", "region"),), None, INCONCLUSIVE),
            ((), True, INCONCLUSIVE),
        ],
    )
    def test_cockroachdb_survival_goal(self, goals, accepts, outcome):
        database = replace(DATABASE, engine="cockroachdb", synchronous=None, goals=goals, accepts_region_goal=accepts)
        assert test_failover_from_primary_region(PLAN, [ISOLATED], database).outcome is outcome


@pytest.mark.parametrize(
    ("end", "outcome"),
    [
        (PodTermination(A, "cockroachdb-0", 1.5, 0, 60.0), MET),
        (PodTermination(A, "cockroachdb-0", 1.5, 1, 60.0), VIOLATED),
        (PodTermination(A, "cockroachdb-0", 60.5, 137, 60.0), VIOLATED),
        (PodTermination(A, "cockroachdb-0", None, None, 60.0), INCONCLUSIVE),
        (PodTermination(A, "cockroachdb-0", 2.0, None, 60.0), INCONCLUSIVE),
        (PodTermination(A, "cockroachdb-0", 0.5, None, 0.0), VIOLATED),
    ],
)
def test_pod_termination(end, outcome):
    assert test_graceful_shutdown(PLAN, [replace(SHUTDOWN, ends=(end,))]).outcome is outcome


def test_shutdown_ignores_other_modes():
    assert test_graceful_shutdown(PLAN, IN_TURN).outcome is INCONCLUSIVE
    assert test_graceful_shutdown(PLAN, [SHUTDOWN, *IN_TURN]).outcome is MET


class TestClientFailover:
    def test_no_failover(self):
        sample = [outage(lost=(region,)) for region in REGIONS]
        verdict = test_clients_fail_over_to_remote_region(PLAN, sample)
        assert verdict.outcome is VIOLATED
        assert len(verdict.findings) == 6

    def test_no_operation_attempted(self):
        idle = [with_operations(IN_TURN[0], drop_operations(A, EFFECTIVE, HEALED)), *IN_TURN[1:]]
        assert test_clients_fail_over_to_remote_region(PLAN, idle).outcome is INCONCLUSIVE
