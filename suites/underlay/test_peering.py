"""Check that removing a VPC peering disconnects only its own pair of regions."""

import pytest

from meshproof.analysis.underlay.nodes import judge_peering_lost
from meshproof.model.verdict import not_tested


@pytest.mark.disruptive
@pytest.mark.tested_if("the provider can remove a peering, which only a lab can")
@pytest.mark.requirement("NET-UNDR-008")
def test_peering_loss_disconnects_only_its_pair(plan, peerings, evidence, require):
    if not peerings.is_supported:
        reason = "needs a lab: this provider cannot remove a peering"
        require(not_tested("removing a peering disconnects only its own pair of regions", reason, opt_in=True))
        return
    a, b = (region.name for region in plan.regions[:2])
    loss = peerings.measure_loss(a, b)

    evidence.json("pings.json", loss)
    require(judge_peering_lost(plan, loss))
