"""Underlay: what can be opened from outside the regions."""

import pytest

from analysis.mtu.encapsulation import judge_tunnels_closed
from analysis.underlay.nodes import judge_administration, judge_closed_to_the_internet


@pytest.mark.may_need("node-shell")
@pytest.mark.requirement("NET-UNDR-012")
def test_the_operator_gets_in(plan, facts, require):
    require(judge_administration(plan, facts.underlay))


@pytest.mark.requirement("NET-UNDR-014")
@pytest.mark.needs("outside")
def test_nobody_else_gets_in(facts, require):
    require(judge_closed_to_the_internet(facts.underlay, facts.networks))


@pytest.mark.requirement("NET-UNDR-014")
@pytest.mark.needs("node-probes", "outside", "packet-capture")
def test_no_stranger_gets_to_a_tunnel(plan, facts, require):
    require(judge_tunnels_closed(plan, facts.encapsulation, facts.underlay))
