"""Formation: what clients in each region get from the database."""

import pytest

from analysis.formation.client_access import judge_crossings, judge_entrances, judge_health, judge_reads_and_writes


@pytest.mark.requirement("DB-FORM-011")
def test_rows_cross_regions_at_once(plan, facts, require):
    require(judge_crossings(plan, facts.database))


@pytest.mark.requirement("DB-FORM-012")
def test_every_region_reads_and_writes(plan, facts, require):
    require(judge_reads_and_writes(plan, facts.database))


@pytest.mark.requirement("DB-FORM-018")
def test_sql_answers_at_the_public_service(plan, facts, require):
    require(judge_entrances(plan, facts.database))


@pytest.mark.requirement("DB-FORM-019")
def test_pods_answer_their_health_address(plan, facts, require):
    require(judge_health(plan, facts.database))
