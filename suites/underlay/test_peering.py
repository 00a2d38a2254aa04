"""Underlay: what the loss of one peering does."""

import pytest

from analysis.core.verdict import not_tested
from analysis.underlay.nodes import judge_peering_lost


@pytest.mark.disruptive
@pytest.mark.requirement("NET-UNDR-008")
def test_a_lost_peering_cuts_its_own_pair_only(plan, peerings, evidence, require):
    if not peerings.can_be_lost:
        reason = "needs a lab: this provider cannot remove a peering"
        require(not_tested("a pair of regions without its peering is cut, and no other pair", reason, opt_in=True))
        return
    a, b = (region.name for region in plan.regions[:2])
    loss = peerings.lose(a, b)

    evidence.json("pings.json", loss)
    require(judge_peering_lost(plan, loss))
