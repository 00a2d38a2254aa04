"""Check SQL and health endpoint access from every region."""

import pytest

from meshproof.analysis.formation.client_access import (
    judge_health,
    judge_read_after_write,
    judge_reads_and_writes,
    judge_sql_endpoints,
)


@pytest.mark.requirement("DB-FORM-011")
def test_read_after_write_across_regions(plan, facts, require):
    require(judge_read_after_write(plan, facts.database))


@pytest.mark.requirement("DB-FORM-012")
def test_every_region_reads_and_writes(plan, facts, require):
    require(judge_reads_and_writes(plan, facts.database))


@pytest.mark.requirement("DB-FORM-018")
def test_sql_endpoints_are_reachable(plan, facts, require):
    require(judge_sql_endpoints(plan, facts.database))


@pytest.mark.requirement("DB-FORM-019")
def test_health_endpoints_return_200(plan, facts, require):
    require(judge_health(plan, facts.database))
