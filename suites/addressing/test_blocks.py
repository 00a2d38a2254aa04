"""Check the CIDR, owner and size of every IPAM block."""

import pytest

from meshproof.analysis.addressing.allocation import judge_block_ownership, judge_block_sizes, judge_blocks_in_pod_cidr


@pytest.mark.requirement("NET-ADDR-009")
def test_blocks_are_in_pod_cidr(plan, facts, require):
    require(judge_blocks_in_pod_cidr(plan, facts.addressing))


@pytest.mark.requirement("NET-ADDR-010")
def test_blocks_have_one_owner(plan, facts, require):
    require(judge_block_ownership(plan, facts.addressing))


@pytest.mark.requirement("NET-ADDR-011")
def test_blocks_have_the_planned_size(plan, facts, require):
    require(judge_block_sizes(plan, facts.addressing))
