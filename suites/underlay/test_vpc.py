"""Check the configuration of VPCs, peerings, route tables and security groups."""

import pytest

from meshproof.analysis.underlay.security_groups.rules import (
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
from meshproof.analysis.underlay.subnets import scope_to_nodes
from meshproof.analysis.underlay.vpc import (
    judge_internet_routes,
    judge_peering_options,
    judge_peerings,
    judge_routes_to_regions,
    judge_source_dest_check,
    judge_vpc_count,
)


def node_networks(plan, facts):
    """Return the cloud facts without bastion hosts, excluded nodes and other instances in the node subnets."""
    return scope_to_nodes(plan, facts.inventory, facts.networks)


def peered_networks(plan, facts):
    """As `node_networks`. A global VPC has no peerings, so its verdicts must not depend on the inventory."""
    return facts.networks if plan.underlay.global_vpc else node_networks(plan, facts)


@pytest.mark.requirement("NET-UNDR-001")
def test_each_region_has_one_vpc(plan, facts, require):
    require(judge_vpc_count(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-002")
def test_node_subnets_route_to_internet(plan, facts, require):
    require(judge_internet_routes(plan, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-003")
def test_vpcs_are_connected(plan, facts, require):
    require(judge_peerings(plan, peered_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-004")
def test_routes_lead_to_remote_vpcs(plan, facts, require):
    require(judge_routes_to_regions(plan, peered_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-005")
def test_peerings_allow_traffic(plan, facts, require):
    require(judge_peering_options(plan, facts.networks))


@pytest.mark.requirement("NET-UNDR-006")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_ping(plan, facts, require):
    require(judge_ping_rules(plan, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-009")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_bgp(plan, facts, require):
    require(judge_bgp_rules(plan, facts.inventory, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-010")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_tunnel(plan, facts, require):
    require(judge_tunnel_rules(plan, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-011")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_mesh_control_plane(plan, facts, require):
    require(judge_mesh_control_plane_rules(plan, facts.inventory, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-013")
def test_security_groups_are_as_planned(plan, facts, require):
    require(judge_custom_rules(plan, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-014")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_deny_internet(plan, facts, require):
    require(judge_rule_exposure(plan, facts.inventory, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-015")
def test_administration_is_limited_to_known_addresses(plan, facts, require):
    require(judge_admin_sources(plan, node_networks(plan, facts)))


@pytest.mark.requirement("NET-UNDR-016")
def test_source_dest_check_permits_pod_traffic(plan, facts, require):
    require(judge_source_dest_check(plan, node_networks(plan, facts), facts.addressing))


@pytest.mark.requirement("NET-UNDR-018")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_intra_cluster_ports(plan, facts, require):
    require(judge_intra_cluster_rules(plan, facts.inventory, node_networks(plan, facts)))


@pytest.mark.requirement("NET-MTU-002")
@pytest.mark.supplementary
@pytest.mark.needs("cloud-network")
def test_security_groups_allow_pmtu_discovery(plan, facts, require):
    require(judge_pmtud_rules(plan, node_networks(plan, facts)))
