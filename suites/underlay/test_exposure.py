"""Check which ports of nodes are reachable by administrators and from the internet."""

import pytest

from meshproof.analysis.mtu.encapsulation import judge_tunnels_closed
from meshproof.analysis.underlay.nodes import judge_admin_access, judge_port_exposure


@pytest.mark.may_need("node-shell")
@pytest.mark.requirement("NET-UNDR-012")
def test_administrator_reaches_ssh_and_api(plan, facts, require):
    require(judge_admin_access(plan, facts.underlay))


@pytest.mark.requirement("NET-UNDR-014")
@pytest.mark.needs("outside")
def test_internal_ports_are_closed_to_internet(facts, require):
    require(judge_port_exposure(facts.underlay, facts.networks))


@pytest.mark.requirement("NET-UNDR-014")
@pytest.mark.needs("node-probes", "outside", "packet-capture")
def test_tunnels_are_closed_to_internet(plan, facts, require):
    require(judge_tunnels_closed(plan, facts.encapsulation, facts.underlay))
