"""Check each node's routes to remote pod and service CIDRs."""

import pytest

from meshproof.analysis.routing.routes import (
    judge_next_hops,
    judge_no_local_service_routes,
    judge_remote_routes,
    judge_service_routes,
    judge_tunnel_devices,
)
from meshproof.analysis.underlay.vpc import judge_pod_cidr_routes


@pytest.mark.requirement("NET-ROUTE-008")
def test_nodes_have_routes_to_all_remote_blocks(plan, facts, require):
    require(judge_remote_routes(plan, facts.inventory, facts.addressing, facts.forwarding, facts.routing))


@pytest.mark.requirement("NET-ROUTE-009")
def test_next_hop_is_block_owner(plan, facts, require):
    require(judge_next_hops(plan, facts.inventory, facts.addressing, facts.forwarding, facts.routing))


@pytest.mark.requirement("NET-ROUTE-010")
def test_remote_routes_use_the_tunnel(plan, facts, require):
    require(judge_tunnel_devices(plan, facts.inventory, facts.addressing, facts.forwarding))


@pytest.mark.requirement("NET-ROUTE-011")
def test_nodes_have_routes_to_remote_services(plan, facts, require):
    require(judge_service_routes(plan, facts.inventory, facts.configuration, facts.forwarding, facts.routing))


@pytest.mark.requirement("NET-ROUTE-012")
def test_local_service_cidr_has_no_bgp_route(plan, facts, require):
    require(judge_no_local_service_routes(plan, facts.inventory, facts.forwarding))


@pytest.mark.needs("native-routing", "cloud-network")
@pytest.mark.requirement("NET-ROUTE-009")
def test_vpc_routes_pod_cidrs_to_nodes(plan, facts, require):
    require(judge_pod_cidr_routes(plan, facts.inventory, facts.addressing, facts.networks))
