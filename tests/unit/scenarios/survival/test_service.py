"""The measure of service decides an outage's verdicts and its early rollback. Runs on the model of CockroachDB."""

from collections import Counter
from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.analysis.service.harm import describe_harm
from meshproof.analysis.service.measure import NO_CANARY
from meshproof.model.facts import Database, Milestone
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import OutageSettings
from meshproof.model.verdict import Outcome
from meshproof.scenarios.survival.experiments import Experiment, TargetRegions
from meshproof.suites.survival import test_failover, test_quorum
from tests.unit.scenarios.survival import model

pytestmark = pytest.mark.slow

HOLD_S = 36
PLAN = replace(model.PLAN, outages=OutageSettings(hold=timedelta(seconds=HOLD_S)))
DAMAGE = [
    ({"extra_latency": 1.8}, "a latency of 18"),
    ({"gauges": {"ranges": 1000, "leaders": 400}}, "without a leader"),
    ({"gauges": {"tripped": 600}}, "tripped breakers"),
    ({"gauges": {"slow_raft": 1}}, "stuck in Raft"),
    ({"gauges": {"ranges": 1500, "leaders": 750, "quiescent": 1000, "replicas": 5000}}, "without a leader"),
    ({"gauges": {"live_nodes": 4}}, "not live"),
    ({"unready": {1, 4}}, "not Ready"),
    ({"crashes": Counter([4])}, "1 unplanned restart"),
]
NOT_RETURNED = [
    ({"gauges": {"live_nodes": 8}}, "8 of 9 nodes are live"),
    ({"unready": {8}}, "2 of 3 are Ready"),
    ({"unready": {7, 8, 9}}, "0 of 3 are Ready"),
]
REGION_LOSS = Experiment("pods", OutageMode.PODS, region=model.WEST)


def record(folder, step, change, plan=PLAN, experiment=REGION_LOSS):
    """Run an outage, and change the model's attributes when its method `step` is called."""
    with model.modelled(folder, plan=plan) as context:
        original = getattr(context.database, step)
        setattr(context.database, step, lambda *args: (original(*args), vars(context.database).update(change)))
        return model.run_series(context, experiment)[0]


def was_held(outage):
    return outage.at(Milestone.HEALING) - outage.at(Milestone.INJECTING) >= HOLD_S


@pytest.mark.parametrize(("change", "text"), [*DAMAGE, ({"defects": {"shop.orders blocks"}}, "without a leader")])
def test_damage_during_the_fault_violates_and_ends_it(tmp_path, change, text):
    outage = record(tmp_path, "lose", change)
    verdict = test_failover.test_failover_after_pod_loss(PLAN, [outage])
    assert (verdict.outcome, text in verdict.observed) == (Outcome.VIOLATED, True), verdict.observed
    assert not was_held(outage)
    assert text in describe_harm(PLAN, outage, [])
    assert verdict.findings[0].observed in describe_harm(PLAN, outage, []), "not only what remains after healing"


@pytest.mark.parametrize(("change", "text"), [*DAMAGE[:4], *NOT_RETURNED])
def test_damage_by_the_loss_of_a_pod_in_every_region_violates(tmp_path, change, text):
    outage = record(tmp_path, "lose", change, model.PLAN, Experiment("each", OutageMode.POD_EACH, TargetRegions.ALL))
    verdict = test_quorum.test_recovery_from_pod_loss_in_every_region(PLAN, [outage], Database(outage.engine))
    assert (verdict.outcome, text in verdict.observed) == (Outcome.VIOLATED, True), verdict.observed
    assert text in describe_harm(PLAN, outage, [])


@pytest.mark.parametrize(("change", "text"), [*DAMAGE, *NOT_RETURNED])
def test_damage_after_healing_violates(tmp_path, change, text):
    outage = record(tmp_path, "restore", change, model.PLAN)
    verdict = test_failover.test_regions_rejoin_automatically(PLAN, [outage])
    assert (verdict.outcome, text in verdict.observed) == (Outcome.VIOLATED, True), verdict.observed


@pytest.mark.parametrize(
    ("change", "outcome"),
    [
        pytest.param({"extra_latency": 0.4}, Outcome.MET, id="a distant quorum"),
        pytest.param({"gauges": {"ranges": 1000, "leaders": 995}}, Outcome.MET, id="leaders move"),
        pytest.param(
            {"gauges": {"ranges": 1000, "leaders": 700, "quiescent": 2995, "replicas": 3000}},
            Outcome.MET,
            id="idle ranges",
        ),
        pytest.param({"defects": {"shop.orders is locked"}}, Outcome.MET, id="only a canary would see it"),
        *(
            pytest.param({"gauges": {gauge: None}}, Outcome.INCONCLUSIVE, id=f"no {gauge}")
            for gauge in ("unavailable", "ranges", "leaders", "tripped", "slow_raft", "live_nodes")
        ),
    ],
)
def test_no_evidence_of_damage(tmp_path, change, outcome):
    outage = record(tmp_path, "lose", change)
    verdict = test_failover.test_failover_after_pod_loss(PLAN, [outage])
    assert verdict.outcome is outcome, verdict.observed
    assert NO_CANARY in verdict.remarks
    assert was_held(outage)
    assert describe_harm(PLAN, outage, []) == ""


def test_ranges_without_a_leader_that_may_be_busy_end_the_fault_and_are_inconclusive(tmp_path):
    outage = record(tmp_path, "lose", {"gauges": {"ranges": 1000, "leaders": 700, "quiescent": 900, "replicas": 3000}})
    verdict = test_failover.test_failover_after_pod_loss(PLAN, [outage])
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "but they may have been idle" in " ".join(finding.observed for finding in verdict.findings)
    assert not was_held(outage)


@pytest.mark.parametrize(
    ("prefix", "outcome"), [("its health is not confirmed: ", Outcome.MET), ("", Outcome.VIOLATED)]
)
def test_a_doubt_does_not_make_a_recovery_late(tmp_path, prefix, outcome):
    with model.modelled(tmp_path) as context:
        database = context.database
        restore, reason = database.restore, database.unhealthy_reason

        def restore_with_problem(*args):
            restore(*args)
            database.unhealthy_reason = lambda: reason() or f"{prefix}node 3 counts 2 broken connections"

        database.restore = restore_with_problem
        outage = model.run_series(context, REGION_LOSS)[0]
    assert test_failover.test_regions_rejoin_automatically(model.PLAN, [outage]).outcome is outcome
