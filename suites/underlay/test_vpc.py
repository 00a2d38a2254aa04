"""Check the configuration of VPCs, peerings, route tables and security groups."""

import pytest

from analysis.underlay.security_groups.rules import (
    judge_administration_limited,
    judge_closed_to_the_internet,
    judge_neighbours_let_in,
    judge_pings_let_in,
    judge_reflectors_let_in,
    judge_rules_as_planned,
    judge_size_reports_let_in,
    judge_stores_let_in,
    judge_tunnels_let_in,
)
from analysis.underlay.vpc import (
    judge_foreign_addresses,
    judge_one_network_each,
    judge_peerings,
    judge_peerings_permit,
    judge_routes_to_regions,
    judge_ways_out,
)


@pytest.mark.requirement("NET-UNDR-001")
def test_each_region_has_one_vpc(plan, facts, require):
    require(judge_one_network_each(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-002")
def test_node_subnets_route_to_internet(plan, facts, require):
    require(judge_ways_out(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-003")
def test_vpcs_are_fully_peered(plan, facts, require):
    require(judge_peerings(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-004")
def test_routes_target_matching_peering(plan, facts, require):
    require(judge_routes_to_regions(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-005")
def test_peerings_allow_traffic(plan, facts, require):
    require(judge_peerings_permit(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-006")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_ping(plan, facts, require):
    require(judge_pings_let_in(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-009")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_bgp(plan, facts, require):
    require(judge_reflectors_let_in(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-UNDR-010")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_tunnel(plan, facts, require):
    require(judge_tunnels_let_in(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-011")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_mesh_control_plane(plan, facts, require):
    require(judge_stores_let_in(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-UNDR-013")
def test_security_groups_are_as_planned(plan, facts, require):
    require(judge_rules_as_planned(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-014")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_deny_internet(plan, facts, require):
    require(judge_closed_to_the_internet(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-UNDR-015")
def test_administration_is_limited_to_known_addresses(plan, facts, require):
    require(judge_administration_limited(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-016")
def test_source_dest_check_permits_pod_traffic(plan, facts, require):
    require(judge_foreign_addresses(plan, facts.networks, facts.addressing))


@pytest.mark.requirement("NET-UNDR-018")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_intra_cluster_ports(plan, facts, require):
    require(judge_neighbours_let_in(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-MTU-002")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_pmtu_discovery(plan, facts, require):
    require(judge_size_reports_let_in(plan, facts.networks))
