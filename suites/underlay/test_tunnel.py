"""Check that the underlay carries tunnel packets between all nodes."""

import pytest

from meshproof.analysis.mtu.encapsulation import judge_tunnel_passes


@pytest.mark.requirement("NET-UNDR-010")
@pytest.mark.needs("node-probes")
def test_underlay_carries_tunnel_packets(plan, facts, require):
    require(judge_tunnel_passes(plan, facts.inventory, facts.encapsulation))
