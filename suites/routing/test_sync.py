"""Check that Cilium agents have synchronized remote nodes and security identities."""

import pytest

from meshproof.analysis.control_plane.sync import judge_known_identities, judge_known_nodes, judge_tunnel_peers


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-015")
def test_tunnel_peers_are_in_node_subnets(plan, facts, require):
    require(judge_tunnel_peers(plan, facts.inventory, facts.federation))


@pytest.mark.requirement("NET-ROUTE-019")
def test_remote_nodes_are_synchronized(plan, facts, require):
    require(judge_known_nodes(plan, facts.inventory, facts.addressing, facts.federation))


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-020")
def test_identities_are_synchronized(plan, facts, require):
    require(judge_known_identities(plan, facts.inventory, facts.federation))
