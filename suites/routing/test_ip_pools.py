"""Check IP pools for remote CIDRs, SNAT exemptions and allowed tunnel sources."""

import pytest

from meshproof.analysis.reachability.matrix import judge_source_preserved
from meshproof.analysis.routing.ip_pools import (
    judge_masquerading,
    judge_outgoing_nat,
    judge_remote_pools,
    judge_tunnel_sources,
)


@pytest.mark.requirement("NET-ROUTE-013")
def test_remote_cidrs_have_disabled_pools(plan, facts, require):
    require(judge_remote_pools(plan, facts.addressing))


@pytest.mark.requirement("NET-ROUTE-014")
def test_only_local_pools_masquerade(plan, facts, require):
    require(judge_outgoing_nat(plan, facts.addressing))


@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-014")
def test_traffic_between_clusters_is_not_masqueraded(plan, facts, require):
    require(judge_masquerading(plan, facts.components, facts.reachability))


@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-ROUTE-015")
def test_tunnels_are_accepted_from_remote_nodes_only(plan, facts, require):
    require(judge_tunnel_sources(plan, facts.inventory, facts.configuration, facts.forwarding))


@pytest.mark.needs("native-routing")
@pytest.mark.requirement("NET-ROUTE-014")
def test_natively_routed_traffic_is_not_masqueraded(facts, require):
    require(judge_source_preserved(facts.inventory, facts.reachability))
