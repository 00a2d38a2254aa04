"""Check that node, pod and service CIDRs do not overlap."""

import pytest

from meshproof.analysis.addressing.allocation import judge_cidrs_disjoint, judge_pod_cidrs_disjoint, judge_service_cidrs


@pytest.mark.requirement("NET-ADDR-003")
def test_pod_cidrs_do_not_overlap(plan, facts, require):
    require(judge_pod_cidrs_disjoint(plan, facts.addressing))


@pytest.mark.requirement("NET-ADDR-004")
def test_routed_service_cidrs_do_not_overlap(plan, facts, require):
    require(judge_service_cidrs(plan, facts.configuration))


@pytest.mark.requirement("NET-ADDR-005")
def test_all_cidrs_are_disjoint(plan, facts, require):
    require(judge_cidrs_disjoint(plan, facts.addressing, facts.configuration))
