"""Network policy allows the declared connections."""

import pytest

from meshproof.analysis.policy.judges.allowed import (
    judge_clients,
    judge_console_port,
    judge_database_ports,
    judge_dns,
    judge_intra_region,
)
from meshproof.analysis.policy.judges.propagation import judge_baseline

pytestmark = pytest.mark.needs("policy")


@pytest.mark.requirement("NET-POL-001")
def test_pods_without_a_role_connect(plan, facts, require):
    require(judge_baseline(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-005")
def test_database_pods_reach_each_other_on_the_sql_port(plan, facts, require):
    require(judge_database_ports(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-006")
def test_database_pods_reach_each_other_on_the_console_port(plan, facts, require):
    require(judge_console_port(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-008")
def test_database_traffic_inside_a_region_is_allowed(plan, facts, require):
    require(judge_intra_region(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-009")
def test_database_pods_reach_dns(plan, facts, require):
    require(judge_dns(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-012")
def test_declared_clients_reach_sql(plan, facts, require):
    require(judge_clients(plan, facts.policies, facts.enforcement))
