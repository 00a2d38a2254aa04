"""Check BGP for leaked prefixes and transit paths."""

import pytest

from meshproof.analysis.routing.routes import judge_direct_paths, judge_exchanged_prefixes


@pytest.mark.requirement("NET-ROUTE-016")
def test_only_planned_prefixes_are_exchanged(plan, facts, require):
    require(judge_exchanged_prefixes(plan, facts.inventory, facts.addressing, facts.routing))


@pytest.mark.requirement("NET-ROUTE-018")
def test_best_paths_are_direct(plan, facts, require):
    require(judge_direct_paths(plan, facts.inventory, facts.addressing, facts.routing))
