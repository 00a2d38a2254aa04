"""Mesh control plane: BGP session state, BGP peers and cilium-health probes."""

import pytest

from meshproof.analysis.control_plane.sync import judge_node_health
from meshproof.analysis.routing.bgp import judge_declared_peers, judge_sessions_established


@pytest.mark.needs("bgp")
@pytest.mark.requirement("MESH-CP-015")
def test_all_sessions_are_established(plan, facts, require):
    require(judge_sessions_established(plan, facts.inventory, facts.routing))


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("MESH-CP-015")
def test_agents_reach_all_nodes(plan, facts, require):
    require(judge_node_health(plan, facts.inventory, facts.federation))


@pytest.mark.requirement("MESH-CP-016")
def test_sessions_are_with_declared_peers(plan, facts, require):
    require(judge_declared_peers(plan, facts.inventory, facts.configuration, facts.routing))
