"""Check node-to-node connectivity, kernel settings, node capacity and clock offsets."""

import pytest

from meshproof.analysis.underlay.nodes import (
    judge_allocatable_resources,
    judge_clocks,
    judge_cluster_ports,
    judge_kernel_settings,
    judge_mesh_ports,
    judge_node_pings,
    judge_private_paths,
    judge_reflector_ports,
)


@pytest.mark.requirement("NET-UNDR-006")
def test_nodes_ping_across_regions(plan, facts, require):
    require(judge_node_pings(plan, facts.inventory, facts.reachability))


@pytest.mark.requirement("NET-UNDR-007")
def test_paths_between_regions_are_private(plan, facts, require):
    require(judge_private_paths(plan, facts.underlay))


@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-UNDR-009")
def test_bgp_port_is_unfiltered(plan, facts, require):
    require(judge_reflector_ports(plan, facts.inventory, facts.configuration, facts.routing, facts.underlay))


@pytest.mark.requirement("NET-UNDR-011")
def test_mesh_control_plane_port_is_unfiltered(plan, facts, require):
    require(judge_mesh_ports(plan, facts.inventory, facts.underlay))


@pytest.mark.may_need("node-shell")
@pytest.mark.requirement("NET-UNDR-017")
def test_ip_forwarding_is_persistent(plan, facts, require):
    require(judge_kernel_settings(plan, facts.inventory, facts.underlay))


@pytest.mark.requirement("NET-UNDR-018")
def test_intra_cluster_ports_are_unfiltered(plan, facts, require):
    require(judge_cluster_ports(plan, facts.inventory, facts.underlay))


@pytest.mark.requirement("NET-UNDR-019")
def test_nodes_have_capacity_for_database(plan, facts, require):
    require(judge_allocatable_resources(plan, facts.inventory))


@pytest.mark.requirement("NET-UNDR-020")
def test_clock_offsets_are_within_budget(plan, facts, require):
    require(judge_clocks(plan, facts.inventory, facts.underlay))
