"""Underlay: what encapsulates the pods' traffic passes."""

import pytest

from analysis.mtu.encapsulation import judge_tunnel_passes


@pytest.mark.requirement("NET-UNDR-010")
@pytest.mark.needs("node-probes")
def test_the_encapsulation_passes(plan, facts, require):
    require(judge_tunnel_passes(plan, facts.inventory, facts.encapsulation))
