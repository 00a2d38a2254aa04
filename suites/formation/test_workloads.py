"""Check the database's Kubernetes objects."""

import pytest

from meshproof.analysis.formation.namespaces import judge_bindings, judge_namespaces
from meshproof.analysis.formation.scheduling import (
    judge_anti_affinity,
    judge_disruption_budget,
    judge_node_capacity,
    judge_pods_ready,
    judge_volumes,
)


@pytest.mark.requirement("DB-FORM-004")
def test_stateful_sets_have_all_pods_ready(plan, facts, require):
    require(judge_pods_ready(plan, facts.workloads))


@pytest.mark.requirement("DB-FORM-015")
def test_pods_run_on_separate_nodes(plan, facts, require):
    require(judge_anti_affinity(plan, facts.workloads))


@pytest.mark.requirement("DB-FORM-016")
def test_volumes_are_bound_at_their_planned_size(plan, facts, require):
    require(judge_volumes(plan, facts.workloads))


@pytest.mark.requirement("DB-FORM-017")
def test_nodes_have_capacity(plan, facts, require):
    require(judge_node_capacity(plan, facts.workloads))


@pytest.mark.requirement("DB-FORM-020")
def test_disruption_budget_limits_evictions(plan, facts, require):
    require(judge_disruption_budget(plan, facts.workloads))


@pytest.mark.requirement("DB-FORM-021")
def test_namespaces_are_in_their_own_clusters_only(plan, facts, require):
    require(judge_namespaces(plan, facts.workloads))


@pytest.mark.requirement("DB-FORM-023")
def test_role_bindings_name_the_namespace_in_use(plan, facts, require):
    require(judge_bindings(plan, facts.workloads))
