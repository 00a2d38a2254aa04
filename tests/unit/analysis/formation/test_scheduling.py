"""Test the checks of the database's pods, volumes, node capacity, disruption budgets, namespaces and role bindings."""

from dataclasses import replace

import pytest

from meshproof.model.facts import (
    COCKROACHDB,
    DisruptionBudget,
    Gap,
    NodeCapacity,
)
from meshproof.model.verdict import Outcome
from meshproof.suites.formation.test_pods import (
    allowed_disruptions,
    test_all_pods_are_ready_and_healthy,
    test_disruption_budget_limits_evictions,
    test_nodes_have_capacity,
    test_pods_run_on_separate_nodes,
)
from tests.topologies import aws_calico
from tests.unit.analysis.formation import database_world
from tests.unit.analysis.formation.database_world import GIB, at, change, workloads

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
A, B, C = "us-east-1", "us-east-2", "us-west-1"


def check_readiness(plan, objects):
    return test_all_pods_are_ready_and_healthy(plan, objects, database_world.cockroachdb(plan))


@pytest.fixture
def plan():
    return aws_calico("demo", engine=COCKROACHDB).plan


@pytest.fixture
def objects(plan):
    return workloads(plan)


def findings(verdict):
    return [f"{finding.subject}: {finding.observed}" for finding in verdict.findings]


def with_gap(objects, collection, region=B):
    """Replace a region's items with a gap."""
    without = change(objects, collection, lambda _: None, at(region))
    return replace(without, gaps=(Gap(region, f"{collection} of the database", "403: forbidden", (collection,)),))


@pytest.mark.parametrize(
    ("judge", "collection"),
    [
        (check_readiness, "stateful_sets"),
        (test_pods_run_on_separate_nodes, "pods"),
        (test_nodes_have_capacity, "capacities"),
        (test_disruption_budget_limits_evictions, "budgets"),
    ],
)
def test_list_error_is_inconclusive(plan, objects, judge, collection):
    verdict = judge(plan, with_gap(objects, collection))
    assert verdict.outcome is INCONCLUSIVE
    assert B in verdict.observed


# --- pods ---------------------------------------------------------------------------------------------------------


def test_reports_unready_pod_with_phase(plan, objects):
    broken = change(objects, "stateful_sets", lambda sts: replace(sts, ready=2), at(B))
    broken = change(broken, "pods", lambda pod: replace(pod, ready=False, phase="Pending"), at(B, "cockroachdb-2"))
    verdict = check_readiness(plan, broken)
    assert findings(verdict) == [
        f"{B}: StatefulSet cockroachdb: pod us-east-2/cockroachdb-2 on us-east-2-node-3 has not started"
    ]


def test_reports_scaled_stateful_set(plan, objects):
    broken = change(objects, "stateful_sets", lambda sts: replace(sts, replicas=2, ready=2), at(B))
    assert check_readiness(plan, broken).cause == "the StatefulSet was scaled"


def test_reports_missing_stateful_set(plan, objects):
    broken = change(objects, "stateful_sets", lambda sts: None, at(B))
    broken = change(broken, "pods", lambda pod: None, at(B))
    expected = f"{B}: pods of Service {B}/cockroachdb: not found, nor a StatefulSet for them"
    assert findings(check_readiness(plan, broken)) == [expected]


def test_reports_colocated_pods(plan, objects):
    broken = change(
        objects, "pods", lambda pod: replace(pod, node="n1"), lambda pod: at(C)(pod) and pod.name[-1] != "2"
    )
    assert findings(test_pods_run_on_separate_nodes(plan, broken)) == [f"{C}: node n1: cockroachdb-0 and cockroachdb-1"]


def test_ignores_unscheduled_pods(plan, objects):
    broken = change(objects, "pods", lambda pod: replace(pod, node=""), lambda pod: at(C)(pod) and pod.name[-1] != "2")
    assert test_pods_run_on_separate_nodes(plan, broken).outcome is MET


# --- volumes ------------------------------------------------------------------------------------------------------


# --- capacity -----------------------------------------------------------------------------------------------------


def requesting(objects, cpu, memory=8 * GIB):
    return change(objects, "pods", lambda pod: replace(pod, cpu=cpu, memory=memory))


def test_reports_undersized_nodes(plan, objects):
    small = change(requesting(objects, 4000), "capacities", lambda node: replace(node, cpu=2000, memory=7 * GIB), at(B))
    small = change(small, "capacities", lambda node: replace(node, cpu=8000), lambda node: node.region != B)
    verdict = test_nodes_have_capacity(plan, small)
    assert findings(verdict) == [f"nodes of {B}: capacity for 0 pods; {B}-node-1 has 1.75 CPU and 6 GiB left"]
    assert verdict.findings[0].expected == "capacity for 3 pods of 4 CPU and 8 GiB"
    assert verdict.cause == "the nodes are too small for the requests"


def test_reports_capacity_reserved_by_other_pods(plan, objects):
    reserved = change(requesting(objects, 2000), "capacities", lambda node: replace(node, cpu_requested=3000), at(B))
    verdict = test_nodes_have_capacity(plan, reserved)
    assert verdict.outcome is VIOLATED
    assert verdict.cause == "other pods have reserved the capacity"


def test_uses_planned_requests_without_pods(plan, objects):
    without = change(objects, "pods", lambda pod: None, at(B))
    assert test_nodes_have_capacity(plan, without).outcome is MET
    full = change(without, "capacities", lambda node: replace(node, cpu_requested=node.cpu), at(B))
    assert test_nodes_have_capacity(plan, full).outcome is VIOLATED


def test_a_large_node_holds_several_pods(plan, objects):
    single_node = change(requesting(objects, 4000), "capacities", lambda node: None, lambda node: node.node[-1] != "1")
    large = change(single_node, "capacities", lambda node: NodeCapacity(node.region, node.node, 13_000, 25 * GIB))
    assert test_nodes_have_capacity(plan, large).outcome is MET


def test_missing_requests_are_a_remark(plan, objects):
    database = replace(plan.database, cpu=None, memory=None)
    bare = requesting(objects, None, None)
    verdict = test_nodes_have_capacity(replace(plan, database=database), bare)
    assert (verdict.outcome, len(verdict.remarks)) == (MET, 3)


# --- disruption budgets -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("max_unavailable", "min_available", "allowed"),
    [
        ("1", "", 1),
        ("5", "", 5),
        ("2", "", 2),
        ("33%", "", 1),
        ("34%", "", 2),
        ("", "2", 1),
        ("", "50%", 1),
        ("", "", 0),
        ("0", "", 0),
    ],
)
def test_allowed_disruptions(max_unavailable, min_available, allowed):
    assert (
        allowed_disruptions(DisruptionBudget(A, A, "b", max_unavailable, min_available, ("x-0", "x-1", "x-2")))
        == allowed
    )


def test_reports_permissive_budget(plan, objects):
    broken = change(objects, "budgets", lambda budget: replace(budget, max_unavailable="2"), at(B))
    assert findings(test_disruption_budget_limits_evictions(plan, broken)) == [
        f"{B}: budget cockroachdb-budget: allows 2 disruptions (maxUnavailable: 2)"
    ]


def test_reports_pod_without_budget(plan, objects):
    gone = change(objects, "budgets", lambda budget: None, at(B))
    elsewhere = change(objects, "budgets", lambda budget: replace(budget, covers=()), at(B))
    for broken in (gone, elsewhere):
        assert (
            findings(test_disruption_budget_limits_evictions(plan, broken))[0]
            == f"{B}/cockroachdb-0: no PodDisruptionBudget selects it"
        )


def test_reports_overlapping_budgets(plan, objects):
    twice = replace(objects, budgets=(*objects.budgets, replace(objects.budgets[0], name="second")))
    assert (
        findings(test_disruption_budget_limits_evictions(plan, twice))[0]
        == f"{A}/cockroachdb-0: cockroachdb-budget and second"
    )


def test_zero_disruptions_is_a_remark(plan, objects):
    tight = change(objects, "budgets", lambda budget: replace(budget, max_unavailable="0"), at(B))
    verdict = test_disruption_budget_limits_evictions(plan, tight)
    assert (verdict.outcome, sum("allows no disruption" in remark for remark in verdict.remarks)) == (MET, 1)


# --- namespaces and bindings --------------------------------------------------------------------------------------


@pytest.mark.parametrize(("timeout", "remarks"), [(None, 0), (1, 3), (20, 0)])
def test_strict_liveness_probe_is_a_remark(timeout, remarks):
    plan = aws_calico("demo", engine="cockroachdb").plan
    facts = change(
        database_world.workloads(plan), "stateful_sets", lambda workload: replace(workload, liveness_timeout=timeout)
    )
    assert len(check_readiness(plan, facts).remarks) == remarks


@pytest.mark.parametrize(
    ("cpu", "memory", "too_small"), [(4000, 8 * GIB, False), (3999, 8 * GIB, True), (4000, 8 * GIB - 1, True)]
)
def test_a_node_that_fits_the_pod_when_empty_is_not_too_small(plan, objects, cpu, memory, too_small):
    nodes = change(requesting(objects, 4000), "capacities", lambda node: replace(node, cpu=cpu, memory=memory), bool)
    assert ("too small" in test_nodes_have_capacity(plan, nodes).cause) is too_small
