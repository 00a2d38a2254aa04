"""Check the configuration of VPCs, peerings, route tables and security groups."""

import pytest

from analysis.underlay.security_groups.rules import (
    judge_admin_sources,
    judge_bgp_rules,
    judge_custom_rules,
    judge_intra_cluster_rules,
    judge_mesh_control_plane_rules,
    judge_ping_rules,
    judge_pmtud_rules,
    judge_rule_exposure,
    judge_tunnel_rules,
)
from analysis.underlay.vpc import (
    judge_internet_routes,
    judge_peering_options,
    judge_peerings,
    judge_routes_to_regions,
    judge_source_dest_check,
    judge_vpc_count,
)


@pytest.mark.requirement("NET-UNDR-001")
def test_each_region_has_one_vpc(plan, facts, require):
    require(judge_vpc_count(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-002")
def test_node_subnets_route_to_internet(plan, facts, require):
    require(judge_internet_routes(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-003")
def test_vpcs_are_fully_peered(plan, facts, require):
    require(judge_peerings(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-004")
def test_routes_target_matching_peering(plan, facts, require):
    require(judge_routes_to_regions(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-005")
def test_peerings_allow_traffic(plan, facts, require):
    require(judge_peering_options(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-006")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_ping(plan, facts, require):
    require(judge_ping_rules(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-009")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_bgp(plan, facts, require):
    require(judge_bgp_rules(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-UNDR-010")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_tunnel(plan, facts, require):
    require(judge_tunnel_rules(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-011")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_mesh_control_plane(plan, facts, require):
    require(judge_mesh_control_plane_rules(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-UNDR-013")
def test_security_groups_are_as_planned(plan, facts, require):
    require(judge_custom_rules(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-014")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_deny_internet(plan, facts, require):
    require(judge_rule_exposure(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-UNDR-015")
def test_administration_is_limited_to_known_addresses(plan, facts, require):
    require(judge_admin_sources(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-016")
def test_source_dest_check_permits_pod_traffic(plan, facts, require):
    require(judge_source_dest_check(plan, facts.networks, facts.addressing))


@pytest.mark.requirement("NET-UNDR-018")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_intra_cluster_ports(plan, facts, require):
    require(judge_intra_cluster_rules(plan, facts.inventory, facts.networks))


@pytest.mark.requirement("NET-MTU-002")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_pmtu_discovery(plan, facts, require):
    require(judge_pmtud_rules(plan, facts.networks))
