"""Check the connections of Cilium agents to their own cluster and to each remote clustermesh-apiserver."""

import pytest

from meshproof.analysis.control_plane.remote_clusters import (
    judge_agents_connected,
    judge_agents_healthy,
    judge_kvstore_endpoints,
    judge_kvstore_redundancy,
)


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-004")
def test_clustermesh_apiserver_is_redundant(plan, facts, require):
    require(judge_kvstore_redundancy(plan, facts.inventory, facts.components))


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-005")
def test_agents_are_healthy(plan, facts, require):
    require(judge_agents_healthy(plan, facts.inventory, facts.components))


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-006")
def test_agents_are_connected_to_remote_clusters(plan, facts, require):
    require(judge_agents_connected(plan, facts.inventory, facts.federation))


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-007")
def test_remote_endpoints_are_current(plan, facts, require):
    require(judge_kvstore_endpoints(plan, facts.inventory, facts.federation))
