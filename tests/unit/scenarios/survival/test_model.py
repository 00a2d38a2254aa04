"""The real runner and checks on the model of CockroachDB: healthy, and with each planted fault."""

from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import permutations

import pytest

from meshproof.analysis.survival.outages import check_durability
from meshproof.model.facts import Milestone
from meshproof.model.facts.operation import OperationResult
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Budgets, Canary, OutageSettings
from meshproof.model.verdict import Outcome
from meshproof.scenarios.preconditions import PreconditionError, QuorumLossError
from meshproof.scenarios.survival.experiments import Experiment, TargetRegions, plan_experiments
from meshproof.scenarios.survival.workload import WorkloadRate
from meshproof.suites.survival.test_control_plane import test_healthy_regions_do_not_restart
from meshproof.suites.survival.test_failover import (
    test_clients_fail_over_to_remote_region,
    test_failover_after_partition,
    test_failover_after_pod_loss,
    test_failover_from_primary_region,
    test_regions_rejoin_automatically,
)
from meshproof.suites.survival.test_quorum import (
    test_isolated_region_accepts_no_writes,
    test_quorum_loss_stops_writes_without_data_loss,
    test_recovery_from_pod_loss_in_every_region,
)
from tests.unit.scenarios.survival.model import CENTRE, EAST, PLAN, WEST, Model, modelled, record, run_series
from tests.unit.scenarios.survival.virtual_time import Clock

pytestmark = pytest.mark.slow

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
ISOLATION, POWER = plan_experiments(PLAN, OutageMode, all_outages=False)
PODS_EAST, PODS_WEST = (Experiment(f"pods-{region}", OutageMode.PODS, region=region) for region in (EAST, WEST))
POD_EACH = Experiment("pod-each", OutageMode.POD_EACH, TargetRegions.ALL)
TWO = Experiment("two-regions", OutageMode.POWER, TargetRegions.OTHERS)
DEFAULTS = replace(PLAN, budgets=Budgets(), outages=OutageSettings(hold=None))
FACTS = Model(Clock(), PLAN).read_placement()
ZONE_GOAL = {"shop.orders": (1, 2, 3)}


def with_canary(query="SELECT id FROM orders LIMIT 1"):
    return replace(PLAN, database=replace(PLAN.database, canaries=(Canary("shop", query, "orders"),)))


def duration(outage):
    return outage.at(Milestone.HEALING) - outage.at(Milestone.EFFECTIVE)


@pytest.mark.parametrize(("rto", "rate"), [(10, {"rate": WorkloadRate()}), (15, {}), (20, {}), (30, {})])
def test_healthy_model_passes(tmp_path, rto, rate):
    plan = replace(
        PLAN,
        budgets=Budgets(rto=timedelta(seconds=rto)),
        outages=OutageSettings(hold=None if rto == 30 else timedelta(0)),
    )
    with modelled(tmp_path, plan=plan, accepted=["all"], **rate) as context:
        context.database.dead_store_time = timedelta(minutes=15)  # the second of two regions waits for the rejoin
        outages = run_series(context, PODS_EAST, ISOLATION, POWER, TWO)
    judges = (
        test_failover_after_pod_loss,
        test_failover_after_partition,
        test_isolated_region_accepts_no_writes,
        test_regions_rejoin_automatically,
        check_durability,
        test_healthy_regions_do_not_restart,
    )
    verdicts = [judge(plan, outages) for judge in (*judges, test_clients_fail_over_to_remote_region)]
    verdicts += [
        judge(plan, outages, FACTS)
        for judge in (test_failover_from_primary_region, test_quorum_loss_stops_writes_without_data_loss)
    ]
    assert [verdict.observed for verdict in verdicts if verdict.outcome is not MET] == []
    assert all("measured on a temporary database" in verdict.observed for verdict in verdicts)


def test_is_deterministic(tmp_path):
    assert record(tmp_path, [ISOLATION]) == record(tmp_path, [ISOLATION])


@pytest.mark.parametrize(
    "order",
    list(permutations((ISOLATION, PODS_EAST, PODS_WEST))),
    ids=lambda o: "+".join(experiment.name for experiment in o),
)
@pytest.mark.parametrize(
    ("defect", "judge", "text"),
    [
        ("split brain", test_isolated_region_accepts_no_writes, "acknowledged"),
        ("stall after 6 s", test_failover_after_pod_loss, "until the fault was healed"),
        ("meshproof.register fails", test_failover_after_pod_loss, "of register in"),
        ("lost write", check_durability, "lost"),
        ("stale read", check_durability, "register"),
    ],
)
def test_planted_fault_is_caught_in_every_order(tmp_path, order, defect, judge, text):
    verdict = judge(PLAN, record(tmp_path, order, defect))
    assert verdict.outcome is VIOLATED, verdict.observed
    assert text in " ".join(f"{finding.subject}: {finding.observed}" for finding in verdict.findings)


@pytest.mark.parametrize(
    ("defect", "text"),
    [
        ("stall after 40 s", "until the fault was healed"),
        ("meshproof.ledger blocks", "of ledger in"),
        ("logins block", "until the fault was healed"),
        ("replicas moved", "ranges_unavailable"),
    ],
)
def test_loss_of_a_region_without_leases(tmp_path, defect, text):
    verdict = test_failover_after_pod_loss(DEFAULTS, record(tmp_path, [PODS_WEST], defect, plan=DEFAULTS))
    assert (verdict.outcome, text in verdict.observed) == (VIOLATED, True), verdict.observed


def test_a_blocked_table_does_not_accuse_the_others(tmp_path):
    verdict = test_failover_after_pod_loss(PLAN, record(tmp_path, [PODS_WEST], "meshproof.ledger blocks"))
    assert {finding.subject.split()[3] for finding in verdict.findings} == {"ledger"}


def test_holds_for_a_minute_unless_the_budget_is_exceeded(tmp_path):
    (healthy,), (stalled,) = (
        record(tmp_path, [PODS_WEST], *faults, plan=DEFAULTS) for faults in ((), ("stall after 6 s",))
    )
    assert duration(healthy) >= 60
    assert duration(stalled) < 45


@pytest.mark.parametrize("defect", ["throttled", "no metrics"])
def test_unknown_is_neither_met_nor_violated(tmp_path, defect):
    verdict = test_failover_after_pod_loss(PLAN, record(tmp_path, [PODS_WEST], defect))
    assert verdict.outcome is INCONCLUSIVE
    assert ("throttled" if defect == "throttled" else "not read in") in verdict.observed


def test_clients_return_to_their_own_region(tmp_path):
    _, outage = record(tmp_path, (PODS_EAST, ISOLATION))
    before = [op for op in outage.operations[1:] if op.completed < outage.at(Milestone.INJECTING) and op.node]
    assert all(op.node_region == op.region for op in before)


def test_only_statements_at_isolated_nodes_are_attempts(tmp_path):
    (outage,) = record(tmp_path, [ISOLATION])
    assert test_isolated_region_accepts_no_writes(PLAN, [outage]).outcome is MET
    for elsewhere in ("", CENTRE):
        operations = tuple(replace(op, node_region=elsewhere) for op in outage.operations)
        assert (
            test_isolated_region_accepts_no_writes(PLAN, [replace(outage, operations=operations)]).outcome
            is INCONCLUSIVE
        )
        assert test_regions_rejoin_automatically(PLAN, [replace(outage, operations=operations)]).outcome is INCONCLUSIVE


def test_node_that_stays_ready(tmp_path):
    assert (
        test_isolated_region_accepts_no_writes(PLAN, record(tmp_path, [ISOLATION], "stays ready")).outcome is VIOLATED
    )


@pytest.mark.parametrize(
    ("voters", "experiment", "name"),
    [
        (ZONE_GOAL, PODS_EAST, "shop"),
        (ZONE_GOAL, ISOLATION, "shop"),
        ({"system": (4, 7, 8, 9, 1)}, PODS_WEST, "system"),
        ({"meshproof.ledger": (1, 2, 3, 4, 7)}, POWER, "meshproof"),
        ({"shop.orders": (1, 4, 8)}, POD_EACH, "shop"),
        ({}, TWO, "system"),
    ],
)
def test_refuses_to_lose_quorum(tmp_path, voters, experiment, name):
    with modelled(tmp_path, voters=voters, accepted=["another"]) as context:
        with pytest.raises(QuorumLossError, match=rf"{name} \(range \d.*--accept-quorum-loss {name}"):
            run_series(context, experiment)
        assert (context.outages.log, context.database.tables) == ([], {})


def test_predicts_again_before_each_outage(tmp_path):
    with modelled(tmp_path) as context:
        heal = context.outages.heal
        context.outages.heal = lambda: (context.database.voters.update(ZONE_GOAL), heal())
        with pytest.raises(QuorumLossError, match="shop"):
            run_series(context, PODS_WEST, PODS_EAST)
        assert context.outages.log == [f"begin pods {WEST}", "heal"]


def test_accepted_loss_of_exempt_data_is_a_remark(tmp_path):
    plan = replace(PLAN, database=replace(with_canary().database, single_region=("shop",)))
    verdict = test_failover_after_pod_loss(
        plan, record(tmp_path, [PODS_EAST], plan=plan, voters=ZONE_GOAL, accepted=["shop"])
    )
    assert verdict.outcome is MET
    assert "quorum is lost by shop (range 2)" in verdict.remarks[-1]


@pytest.mark.parametrize(
    ("voters", "outcome"), [({"shop.orders": (1, 4, 8)}, VIOLATED), ({"meshproof.ledger": (1, 4, 8)}, MET)]
)
def test_pod_loss_is_judged_by_the_workloads_own_ranges(tmp_path, voters, outcome):
    plan = replace(PLAN, budgets=replace(PLAN.budgets, rejoin=timedelta(minutes=1)))
    with modelled(tmp_path, plan=plan, voters=voters, accepted=["all"]) as context:
        lose = context.database.lose
        context.database.lose = lambda *fault: (
            setattr(context.database, "stalled_until", context.database.clock.now + 18),
            lose(*fault),
        )
        outages = run_series(context, POD_EACH)
    assert test_recovery_from_pod_loss_in_every_region(plan, outages, FACTS).outcome is outcome


@pytest.mark.parametrize(
    ("plan", "defects", "outcome", "text"),
    [
        (with_canary(), (), MET, "canary orders 6."),
        (with_canary(), ("shop.orders blocks",), VIOLATED, "canary orders"),
        (with_canary(), ("shop.orders throttled",), INCONCLUSIVE, "XXC02"),
    ],
)
def test_canaries(tmp_path, plan, defects, outcome, text):
    (outage,) = record(tmp_path, [PODS_EAST], *defects, plan=plan)
    verdict = test_failover_after_pod_loss(plan, [outage])
    assert verdict.outcome is outcome
    assert text in verdict.observed.replace("orders 7.", "orders 6.")
    assert "measured on a temporary database and canary orders" in verdict.observed


@pytest.mark.parametrize("experiment", [PODS_EAST, ISOLATION])
def test_no_outage_is_injected_for_a_canary_that_cannot_run(tmp_path, experiment):
    with modelled(tmp_path, plan=with_canary("SELECT typo")) as context:
        with pytest.raises(PreconditionError, match=r"nothing was written.*canary orders fails \(SQLSTATE 42P01"):
            run_series(context, experiment)
        assert context.outages.log == context.outages.trials == []
        assert not context.database.tables


@pytest.mark.parametrize(("defects", "durability"), [((), MET), (("lost write",), VIOLATED)])
def test_data_loss_is_judged_after_a_missed_rejoin_budget(tmp_path, defects, durability):
    outages = record(tmp_path, (POWER, PODS_EAST), "slow recovery", "late probe", *defects)
    assert test_regions_rejoin_automatically(PLAN, outages).outcome is VIOLATED
    assert check_durability(PLAN, outages).outcome is durability
    assert all(final.result is OperationResult.OK for outage in outages for final in outage.finals)


def test_data_loss_is_judged_without_the_api_server(tmp_path):
    outages = record(tmp_path, [POWER], "API stays down")
    assert (check_durability(PLAN, outages).outcome, test_healthy_regions_do_not_restart(PLAN, outages).outcome) == (
        MET,
        INCONCLUSIVE,
    )


def without_access(outage, milestone):
    """Return the record of a runner that could reach no cluster from a milestone on."""
    lost = outage.at(milestone)
    failure = {"result": OperationResult.UNKNOWN, "output": ()}
    operations = (op if op.completed < lost else replace(op, **failure) for op in outage.operations)
    paths = (path for path in outage.paths if path.at < lost)
    return replace(outage, operations=tuple(operations), paths=tuple(paths), finals=())


@pytest.mark.parametrize(
    ("experiment", "defect", "milestone", "check"),
    [
        (POWER, "never recovers", Milestone.HEALED, test_regions_rejoin_automatically),
        (POWER, "stall after 6 s", Milestone.EFFECTIVE, test_failover_after_pod_loss),
        (ISOLATION, "stall after 6 s", Milestone.EFFECTIVE, test_failover_after_partition),
        (PODS_EAST, "meshproof.register fails", Milestone.EFFECTIVE, test_clients_fail_over_to_remote_region),
    ],
)
def test_loss_of_access_is_no_violation(tmp_path, experiment, defect, milestone, check):
    (outage,) = record(tmp_path, [experiment], defect)
    unobserved = without_access(outage, milestone)

    assert check(PLAN, [replace(unobserved, paths=outage.paths)]).outcome is VIOLATED, "the monitor is the control"
    verdict = check(PLAN, [unobserved])
    assert (verdict.outcome, "received nothing" in verdict.observed) == (INCONCLUSIVE, True), verdict.observed
    durability = check_durability(PLAN, [unobserved])
    assert not [finding for finding in durability.findings if "(-" in finding.observed], "a negative time"


def test_recovery_is_unknown_without_the_api_server(tmp_path):
    outages = record(tmp_path, [POWER], "never recovers", "API stays down")
    assert test_regions_rejoin_automatically(PLAN, outages).outcome is INCONCLUSIVE


def test_ranges_are_counted_until_the_end_of_the_outage(tmp_path):
    verdict = test_failover_after_pod_loss(
        DEFAULTS, record(tmp_path, [PODS_WEST], "metrics stop", "replicas moved", plan=DEFAULTS)
    )
    assert (verdict.outcome, "not read in" in verdict.observed) == (INCONCLUSIVE, True), verdict.observed


def test_early_counts_of_zero_prove_nothing(tmp_path):
    verdict = test_failover_after_pod_loss(DEFAULTS, record(tmp_path, [PODS_WEST], "metrics stop", plan=DEFAULTS))
    assert verdict.outcome is INCONCLUSIVE


def test_isolated_node_that_serves_stale_reads(tmp_path):
    verdict = check_durability(DEFAULTS, record(tmp_path, [ISOLATION], "minority reads", plan=DEFAULTS))
    assert (verdict.outcome, "register" in verdict.observed) == (VIOLATED, True), verdict.observed


def test_a_refusal_does_not_hide_a_split_brain(tmp_path):
    for defects, outcome in ((["split brain"], VIOLATED), ([], INCONCLUSIVE)):
        (outage,) = record(tmp_path, [ISOLATION], *defects)
        refused = replace(outage.operations[-1], result=OperationResult.FAILED, code="53300", message="too many")
        assert (
            test_isolated_region_accepts_no_writes(
                PLAN, [replace(outage, operations=(*outage.operations, refused))]
            ).outcome
            is outcome
        )


def test_a_write_acknowledged_by_the_majority_is_no_split_brain(tmp_path):
    (outage,) = record(tmp_path, [ISOLATION], "split brain")
    operations = tuple(replace(op, node_region=CENTRE) for op in outage.operations)
    assert (
        test_isolated_region_accepts_no_writes(PLAN, [replace(outage, operations=operations)]).outcome is INCONCLUSIVE
    )


def with_refusal(outage, at):
    """Add one refused operation per region."""
    template = replace(outage.operations[-1], result=OperationResult.FAILED, output=(), code="53300", message="full")
    refused = (
        replace(template, number=10**6 + number, region=region, invoked=at, completed=at + 0.01)
        for number, region in enumerate((EAST, CENTRE, WEST))
    )
    return replace(outage, operations=(*outage.operations, *refused))


@pytest.mark.parametrize(
    ("experiment", "defect", "judge"),
    [
        (PODS_WEST, "stall after 6 s", test_failover_after_pod_loss),
        (PODS_WEST, "meshproof.ledger blocks", test_failover_after_pod_loss),
        (PODS_WEST, "shop.orders blocks", test_failover_after_pod_loss),
        (PODS_WEST, "replicas moved", test_failover_after_pod_loss),
        (ISOLATION, "stall after 6 s", test_failover_after_partition),
        (TWO, "lost write", partial(test_quorum_loss_stops_writes_without_data_loss, database=FACTS)),
        (POD_EACH, "lost write", partial(test_recovery_from_pod_loss_in_every_region, database=FACTS)),
    ],
)
def test_one_refusal_hides_no_violation(tmp_path, experiment, defect, judge):
    plan = replace(with_canary(), outages=OutageSettings(hold=timedelta(seconds=24)))
    (outage,) = record(tmp_path, [experiment], defect, plan=plan, accepted=["all"])
    injected, healing = outage.at(Milestone.INJECTING), outage.at(Milestone.HEALING)
    for at in (injected - 1, (injected + healing) / 2, healing - 5, healing + 1):
        assert judge(plan, [with_refusal(outage, at)]).outcome is VIOLATED


@pytest.mark.parametrize(
    ("experiment", "defect", "judge"),
    [
        (PODS_WEST, "throttled", test_clients_fail_over_to_remote_region),
        (PODS_WEST, "meshproof.ledger throttled", test_failover_after_pod_loss),
        (PODS_WEST, "throttled later", test_regions_rejoin_automatically),
        (TWO, "throttled later", partial(test_quorum_loss_stops_writes_without_data_loss, database=FACTS)),
        (POD_EACH, "throttled later", partial(test_recovery_from_pod_loss_in_every_region, database=FACTS)),
    ],
)
def test_lasting_refusals_violate_nothing(tmp_path, experiment, defect, judge):
    verdict = judge(PLAN, record(tmp_path, [experiment], defect, accepted=["all"]))
    assert verdict.outcome is INCONCLUSIVE, verdict.observed
