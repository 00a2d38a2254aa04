"""The outage runner's timeline, preconditions and cleanup, against the model of CockroachDB."""

from dataclasses import replace
from datetime import timedelta
from functools import cache
from itertools import count

import pytest

from meshproof.analysis.survival.outages import check_durability
from meshproof.model.facts import COCKROACHDB, Database, Milestone, Outage, ReadinessSample
from meshproof.model.facts.operation import READS, OperationResult, OperationType
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import OutageSettings
from meshproof.model.verdict import Outcome
from meshproof.provision.outages import OutageError
from meshproof.scenarios.survival.experiments import Experiment, TargetRegions
from meshproof.scenarios.survival.monitor import MonitorSamples
from meshproof.scenarios.survival.runner import PreconditionError, all_unready
from meshproof.scenarios.survival.workload import OperationGenerator, WorkloadKeys
from meshproof.storage.serialization import from_json, to_json
from meshproof.suites.survival.test_quorum import test_quorum_loss_stops_writes_without_data_loss
from tests.unit.scenarios.survival.history_file import read_history
from tests.unit.scenarios.survival.model import CENTRE, EAST, PLAN, REGIONS, WEST, modelled, record, run_series

pytestmark = pytest.mark.slow

PODS = Experiment("pods-east", OutageMode.PODS, region=EAST)
CONTROL_PLANE = Experiment("control-plane-primary", OutageMode.CONTROL_PLANE, TargetRegions.PRIMARY)
ISOLATION = Experiment("isolation-primary", OutageMode.ISOLATION, TargetRegions.PRIMARY)
TWO = Experiment("two-regions", OutageMode.POWER, TargetRegions.OTHERS)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("histories")


@pytest.fixture(scope="module")
def run_cached(folder):
    """Return a function that runs an experiment on the model and caches its record."""
    return cache(lambda experiment, *defects: record(folder, [experiment], *defects, accepted=["all"])[0])


def successes(outage, region, since, until=float("inf"), *, reads):
    return [
        op
        for op in outage.operations
        if op.result is OperationResult.OK
        and op.region == region
        and (op.op_type in READS) is reads
        and since <= op.invoked
        and op.completed <= until
    ]


def test_milestones_are_ordered(run_cached):
    outage = run_cached(PODS)
    assert [event.milestone for event in outage.events] == [
        milestone for milestone in Milestone if milestone is not Milestone.HEALING_REMAINDER
    ]
    assert sorted(event.at for event in outage.events) == [event.at for event in outage.events]


def test_samples_every_region_in_every_phase(run_cached):
    outage = run_cached(PODS)
    phases = [
        (outage.at(Milestone.STEADY), outage.at(Milestone.INJECTING)),
        (outage.at(Milestone.EFFECTIVE), outage.at(Milestone.HEALING)),
        (outage.at(Milestone.HEALED), outage.at(Milestone.ENDED)),
    ]
    for region in REGIONS:
        for since, until in phases:
            assert len(successes(outage, region, since, until, reads=False)) >= 5
            assert len(successes(outage, region, since, until, reads=True)) >= 5


def test_targets_primary_region(run_cached):
    outage = run_cached(ISOLATION)
    assert outage.primary == EAST
    assert outage.regions == (EAST,)


def test_isolation_lasts_until_writes_and_readiness_fail(run_cached):
    outage = run_cached(ISOLATION)
    since, until = outage.at(Milestone.EFFECTIVE), outage.at(Milestone.HEALING)
    tried = [op for op in outage.operations if op.region == EAST and since <= op.invoked <= until]
    assert len([op for op in tried if op.op_type not in READS]) >= 3
    assert not successes(outage, EAST, since, until, reads=False)
    last = [sample for sample in outage.readiness if sample.region == EAST and sample.at <= until][-1]
    assert last.ready is False


def test_quorum_loss_lasts_until_writes_stop(run_cached):
    outage = run_cached(TWO)
    assert outage.regions == (CENTRE, WEST)
    since, until = outage.at(Milestone.EFFECTIVE), outage.at(Milestone.HEALING)
    assert not [op for region in REGIONS for op in successes(outage, region, since, until, reads=False)]
    assert successes(outage, CENTRE, outage.at(Milestone.HEALED), reads=False)


@pytest.mark.parametrize("two", [TWO, replace(TWO, name="pods-two-regions", mode=OutageMode.PODS)])
def test_restores_one_region_first(run_cached, two):
    outage = run_cached(two)
    assert test_quorum_loss_stops_writes_without_data_loss(PLAN, [outage], Database(COCKROACHDB)).outcome is Outcome.MET
    assert [event.milestone for event in outage.events] == list(Milestone)
    for region in (EAST, CENTRE):
        assert successes(
            outage, region, outage.at(Milestone.HEALING), outage.at(Milestone.HEALING_REMAINDER), reads=False
        )


def test_retires_client_after_indeterminate_operation(run_cached):
    outage = run_cached(ISOLATION)
    unknown = [op for op in outage.operations if op.result is OperationResult.UNKNOWN]
    assert unknown
    for op in unknown:
        assert not [later for later in outage.operations if later.client == op.client and later.number > op.number]


def test_final_reads_cover_all_keys_and_regions(run_cached):
    outage = run_cached(PODS)
    assert len(outage.finals) == 2 * len(REGIONS) * len(WorkloadKeys.of("pods-east").finals)
    assert {op.region for op in outage.finals} == set(REGIONS)
    ledgers = {op.output for op in outage.finals if op.op_type is OperationType.READ_LEDGER}
    appended = {
        op.value[0]
        for op in outage.operations
        if op.op_type is OperationType.APPEND and op.result is OperationResult.OK
    }
    assert len(ledgers) == 1
    assert appended <= set(*ledgers)


def test_history_file_matches_record(run_cached, folder):
    outage = run_cached(ISOLATION)
    assert read_history(folder / "isolation-primary.jsonl") == (*outage.operations, *outage.finals)


def test_record_json_round_trip(run_cached):
    outage = run_cached(ISOLATION)
    assert from_json(Outage, to_json(outage)) == outage


def test_no_recovered_milestone_without_recovery(run_cached):
    outage = run_cached(PODS, "never recovers")
    assert outage.at(Milestone.RECOVERED) is None
    assert "6 of 9 nodes are live" in outage.remarks[0]


def test_keeps_remark_from_schema_setup(run_cached):
    assert "no survival goal is set" in run_cached(PODS, "no goal").remarks


def test_saves_logs_without_recovery(tmp_path):
    (outage,) = record(tmp_path, [PODS], "never recovers")
    for region in REGIONS:
        log = tmp_path / f"{outage.name}.{region}.cockroachdb-0.log"
        assert log.read_text(encoding="utf-8") == f"{region} waits for a leader\n"
        assert any(log.name in remark for remark in outage.remarks)
    assert "its container has not started" in outage.remarks[-1]


def test_saves_no_logs_within_budget(tmp_path):
    (outage,) = record(tmp_path, [PODS])
    assert outage.remarks == ()
    assert list(tmp_path.glob("*.log")) == []


def test_saves_logs_on_failed_precondition(tmp_path):
    with modelled(tmp_path) as context:
        context.database.dead.add(9)
        with pytest.raises(PreconditionError, match=rf"database was unhealthy.*pods-east\.{EAST}\.cockroachdb-0\.log"):
            run_series(context, PODS)
    assert len(list(tmp_path.glob("*.log"))) == len(REGIONS)
    assert context.outages.log == []


def test_drops_workload_data(tmp_path):
    with modelled(tmp_path) as context:
        run_series(context, PODS)
    assert context.database.tables == {}


@pytest.mark.parametrize("experiment", [TWO, ISOLATION])
def test_dead_mans_switch_outlasts_the_longest_outage(tmp_path, experiment):
    plan = replace(
        PLAN,
        outages=OutageSettings(hold=timedelta(minutes=3)),
        budgets=replace(PLAN.budgets, rejoin=timedelta(minutes=3)),
    )
    with modelled(tmp_path, plan=plan, accepted=["all"]) as context:
        context.database.dead_store_time = timedelta(minutes=15)
        context.outages.broken = OutageError("only the request matters")
        with pytest.raises(OutageError):
            run_series(context, experiment)
    assert context.outages.ttl > plan.budgets.rto + timedelta(minutes=3)


def test_each_outage_has_its_own_keys(tmp_path):
    first, second = record(tmp_path, (PODS, ISOLATION))
    assert not {op.key for op in first.operations} & {op.key for op in second.operations}
    assert first.at(Milestone.ENDED) <= min(op.invoked for op in second.operations)


@pytest.mark.parametrize(("defects", "outcome"), [((), Outcome.MET), (("lost old write",), Outcome.VIOLATED)])
def test_rereads_earlier_ledgers(tmp_path, defects, outcome):
    records = record(tmp_path, (PODS, Experiment("pods-centre", OutageMode.PODS, region=CENTRE)), *defects)
    assert {read.key for read in records[1].rereads} == {WorkloadKeys.of(PODS.name).ledger}
    assert {read.region for read in records[1].rereads} == set(REGIONS)
    assert check_durability(PLAN, records).outcome is outcome


def test_does_not_wait_twice_for_recovery(tmp_path):
    with pytest.raises(PreconditionError, match="after 0 s"):
        record(tmp_path, (PODS, ISOLATION), "never recovers")


def test_unreadable_region_is_a_gap(tmp_path):
    (outage,) = record(tmp_path, [PODS], "no probe")
    assert [gap.region for gap in outage.gaps] == [WEST]
    assert {read.region for read in outage.finals} == {EAST, CENTRE}


def test_interleaves_reads_and_writes():
    generator = OperationGenerator(WorkloadKeys.of("turns"), "register", seed=3)
    reads = [generator()[0] in READS for _ in range(50)]
    assert not any(reads[at : at + 2] == [True, True] for at in range(len(reads)))
    assert not any(reads[at : at + 3] == [False] * 3 for at in range(len(reads)))


def test_no_fault_without_steady_state(tmp_path):
    with modelled(tmp_path) as context:
        context.database.unpowered.add(WEST)
        with pytest.raises(PreconditionError, match=f"clients in {WEST} reached no steady state.*connection refused"):
            run_series(context, PODS)
    assert context.outages.log == []


def test_repeats_baseline_after_stall(tmp_path):
    with modelled(tmp_path) as context:
        model, polls = context.database, count(1)

        def unhealthy_reason():  # fails over once during the baseline, as it might after an earlier check
            if next(polls) == 2:
                model.stalled_until = model.clock.now + 5
            return "no leaseholder" if model.clock.now < model.stalled_until else ""

        model.unhealthy_reason = unhealthy_reason
        (outage,) = run_series(context, CONTROL_PLANE)
    assert outage.at(Milestone.STEADY) >= model.stalled_until > 0


@pytest.mark.parametrize("error", [OutageError("the API refused"), KeyboardInterrupt()])
def test_heals_and_stops_workload_after_error(tmp_path, error):
    with modelled(tmp_path) as context:
        context.outages.broken = error
        with pytest.raises(type(error)):
            run_series(context, PODS)
    assert context.outages.log == ["begin pods us-east-1", "heal"]
    assert not context.database.dead
    history = read_history(tmp_path / "pods-east.jsonl")
    assert all(op.message != "no completion recorded" for op in history)


def sample(region, at, ready):
    return ReadinessSample(at, region, "cockroachdb-0", ready)


def test_readiness_considers_only_given_regions():
    samples = MonitorSamples(readiness=[sample(EAST, 1.0, True), sample(WEST, 3.0, True), sample(EAST, 3.0, False)])
    assert all_unready(samples, [EAST], 2.0)
    assert not all_unready(samples, [EAST, WEST], 2.0)


def test_unsampled_pods_are_not_unready():
    assert not all_unready(MonitorSamples(readiness=[sample(EAST, 1.0, False)]), [EAST], 2.0)


def test_ready_response_during_an_outage():
    samples = MonitorSamples(readiness=[ReadinessSample(2, "a", "db", True), ReadinessSample(4, "a", "db", None)])
    assert not all_unready(samples, ["a"], since=1), "a later timeout does not revoke it"
