"""Check node names, counts and readiness."""

import pytest

from meshproof.analysis.addressing.allocation import judge_node_count, judge_node_names_unique


@pytest.mark.requirement("NET-ADDR-012")
def test_node_names_are_unique(plan, facts, require):
    require(judge_node_names_unique(plan, facts.inventory))


@pytest.mark.requirement("NET-ADDR-013")
def test_planned_nodes_are_ready(plan, facts, require):
    require(judge_node_count(plan, facts.inventory))
