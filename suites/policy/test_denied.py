"""Network policy denies undeclared traffic, including bypass attempts."""

import pytest

from meshproof.analysis.policy.judges.access_table import render_access_table
from meshproof.analysis.policy.judges.denied import (
    judge_undeclared_egress,
    judge_undeclared_ingress,
    judge_undeclared_ports,
)
from meshproof.analysis.policy.judges.propagation import judge_new_connections

pytestmark = pytest.mark.needs("policy")


@pytest.mark.requirement("NET-POL-007")
def test_undeclared_ports_are_denied(plan, facts, evidence, require):
    evidence.text("access.md", render_access_table(plan, facts.policies, facts.enforcement))
    require(judge_undeclared_ports(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-011")
def test_undeclared_ingress_is_denied(plan, facts, require):
    require(judge_undeclared_ingress(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-013")
def test_undeclared_egress_is_denied(plan, facts, require):
    require(judge_undeclared_egress(plan, facts.policies, facts.enforcement))


@pytest.mark.requirement("NET-POL-015")
def test_policy_applies_to_changed_pods(plan, facts, require):
    require(judge_new_connections(plan, facts.policies, facts.enforcement))
