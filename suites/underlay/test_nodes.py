"""Underlay: what nodes see of each other without any overlay."""

import pytest

from analysis.underlay.nodes import (
    judge_clocks,
    judge_cluster_ports,
    judge_kernel_settings,
    judge_mesh_ports,
    judge_node_sizes,
    judge_nodes_answer,
    judge_private_paths,
    judge_reflector_ports,
)


@pytest.mark.requirement("NET-UNDR-006")
def test_nodes_answer_pings_across_regions(plan, facts, require):
    require(judge_nodes_answer(plan, facts.inventory, facts.reachability))


@pytest.mark.requirement("NET-UNDR-007")
def test_paths_between_regions_are_private(plan, facts, require):
    require(judge_private_paths(plan, facts.underlay))


@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-UNDR-009")
def test_reflectors_can_open_each_others_bgp_port(plan, facts, require):
    require(judge_reflector_ports(plan, facts.inventory, facts.configuration, facts.routing, facts.underlay))


@pytest.mark.requirement("NET-UNDR-011")
def test_nodes_can_open_remote_control_planes(plan, facts, require):
    require(judge_mesh_ports(plan, facts.inventory, facts.underlay))


@pytest.mark.may_need("node-shell")
@pytest.mark.requirement("NET-UNDR-017")
def test_kernels_forward_and_go_on_doing_so(plan, facts, require):
    require(judge_kernel_settings(plan, facts.inventory, facts.underlay))


@pytest.mark.requirement("NET-UNDR-018")
def test_nodes_of_a_cluster_can_open_each_others_ports(plan, facts, require):
    require(judge_cluster_ports(plan, facts.inventory, facts.underlay))


@pytest.mark.requirement("NET-UNDR-019")
def test_nodes_have_room_for_the_database(plan, facts, require):
    require(judge_node_sizes(plan, facts.inventory))


@pytest.mark.requirement("NET-UNDR-020")
def test_clocks_agree(plan, facts, require):
    require(judge_clocks(plan, facts.inventory, facts.underlay))
