"""Check that replica placement tolerates the loss of a region."""

import pytest

from meshproof.analysis.formation.placement import judge_range_health, judge_replica_placement, judge_zone_goals


@pytest.mark.requirement("DB-FORM-013")
def test_no_range_is_under_replicated(facts, require):
    require(judge_range_health(facts.database))


@pytest.mark.requirement("DB-FORM-014")
def test_replicas_are_spread_over_the_regions(plan, facts, require):
    require(judge_replica_placement(plan, facts.database))


@pytest.mark.requirement("DB-SURV-012")
def test_survival_goals(plan, facts, require):
    require(judge_zone_goals(plan, facts.database))
