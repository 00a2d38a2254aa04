"""Survival: what the loss of a region costs those that remain."""

import pytest

from analysis.survival.failover import judge_isolation, judge_pods_lost, judge_primary_lost, judge_served_elsewhere
from analysis.survival.quorum import judge_no_split_brain, judge_pod_each, judge_two_regions

pytestmark = pytest.mark.disruptive


@pytest.mark.requirement("DB-SURV-001")
def test_loss_of_a_regions_pods_is_survived(plan, outages, require):
    require(judge_pods_lost(plan, outages))


@pytest.mark.requirement("DB-SURV-014")
def test_clients_without_a_database_use_another_regions(plan, outages, require):
    require(judge_served_elsewhere(plan, outages))


@pytest.mark.requirement("DB-SURV-002")
def test_the_majority_goes_on_without_an_isolated_region(plan, outages, require):
    require(judge_isolation(plan, outages))


@pytest.mark.requirement("DB-SURV-003")
def test_an_isolated_region_accepts_no_writes(plan, outages, require):
    require(judge_no_split_brain(plan, outages))


@pytest.mark.requirement("DB-SURV-011")
def test_loss_of_the_primary_region_is_survived(plan, facts, outages, require):
    require(judge_primary_lost(plan, outages, facts.database))


@pytest.mark.requirement("DB-SURV-006")
def test_without_a_majority_nothing_is_written_and_nothing_is_lost(plan, facts, outages, require):
    require(judge_two_regions(plan, outages, facts.database))


@pytest.mark.requirement("DB-SURV-007")
def test_a_pod_of_every_region_at_once(plan, facts, outages, require):
    require(judge_pod_each(plan, outages, facts.database))
