"""The database stays healthy while network policy is enforced."""

import pytest

from meshproof.analysis.policy.judges.database_health import judge_formation, judge_readiness

pytestmark = pytest.mark.needs("policy", "database")


@pytest.mark.requirement("NET-POL-010")
def test_readiness_probes_pass(plan, facts, require):
    require(judge_readiness(plan, facts.enforcement, facts.workloads, facts.database))


@pytest.mark.requirement("NET-POL-021")
def test_the_database_stays_formed(plan, facts, require):
    require(judge_formation(plan, facts.enforcement, facts.database))
