"""Survival: what the loss of a region costs those that remain."""

import pytest

from analysis.survival.failover import judge_isolation, judge_pods_lost, judge_primary_lost, judge_served_elsewhere
from analysis.survival.quorum import judge_no_split_brain, judge_pod_each, judge_two_regions

pytestmark = pytest.mark.disruptive


@pytest.mark.requirement("DB-SURV-001")
def test_loss_of_a_regions_pods_is_survived(plan, outages, require):
    """When any one region loses its database pods, the other regions resume reads and writes within the RTO."""
    require(judge_pods_lost(plan, outages))


@pytest.mark.requirement("DB-SURV-014")
def test_clients_without_a_database_use_another_regions(plan, outages, require):
    """Clients whose own region lost its database pods can use another region's by name."""
    require(judge_served_elsewhere(plan, outages))


@pytest.mark.requirement("DB-SURV-002")
def test_the_majority_goes_on_without_an_isolated_region(plan, outages, require):
    """While the region under test is isolated, the other regions resume reads and writes within the RTO."""
    require(judge_isolation(plan, outages))


@pytest.mark.requirement("DB-SURV-003")
def test_an_isolated_region_accepts_no_writes(plan, outages, require):
    """The isolated region acknowledges no write, and its database pods fail their readiness check."""
    require(judge_no_split_brain(plan, outages))


@pytest.mark.requirement("DB-SURV-011")
def test_loss_of_the_primary_region_is_survived(plan, facts, outages, require):
    """Failover from the primary region meets the RTO, and every must_survive database is configured for it."""
    require(judge_primary_lost(plan, outages, facts.database))


@pytest.mark.requirement("DB-SURV-006")
def test_without_a_majority_nothing_is_written_and_nothing_is_lost(plan, facts, outages, require):
    """The loss of two regions stops writes; writes resume within the rejoin budget, with no data lost."""
    require(judge_two_regions(plan, outages, facts.database))


@pytest.mark.requirement("DB-SURV-007")
def test_a_pod_of_every_region_at_once(plan, facts, outages, require):
    """After one pod per region is killed, service resumes within the RTO, or the rejoin budget if quorum was lost."""
    require(judge_pod_each(plan, outages, facts.database))
