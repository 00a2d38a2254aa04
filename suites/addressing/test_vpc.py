"""Addressing plan: the networks under the clusters."""

import pytest

from analysis.addressing.allocation import judge_networks_disjoint, judge_subnets_as_planned


@pytest.mark.requirement("NET-ADDR-001")
def test_regional_networks_do_not_overlap(plan, facts, require):
    require(judge_networks_disjoint(plan, facts.networks))


@pytest.mark.requirement("NET-ADDR-002")
def test_subnets_lie_in_their_network(plan, facts, require):
    require(judge_subnets_as_planned(plan, facts.networks))
