"""Check the CIDRs and subnets of the regions' VPCs."""

import pytest

from meshproof.analysis.addressing.allocation import judge_subnets_as_planned, judge_vpcs_disjoint


@pytest.mark.requirement("NET-ADDR-001")
def test_vpc_cidrs_do_not_overlap(plan, facts, require):
    require(judge_vpcs_disjoint(plan, facts.networks))


@pytest.mark.requirement("NET-ADDR-002")
def test_subnets_are_in_vpc_cidr(plan, facts, require):
    require(judge_subnets_as_planned(plan, facts.networks))
