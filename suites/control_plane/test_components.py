"""Mesh control plane: CNI component health, datapath settings and conflicting plugins."""

import pytest

from meshproof.analysis.control_plane.health import judge_components_healthy, judge_same_datapath, judge_single_plugin


@pytest.mark.requirement("MESH-CP-001")
def test_components_are_healthy(plan, facts, require):
    require(judge_components_healthy(plan, facts.components))


@pytest.mark.requirement("MESH-CP-014")
def test_datapaths_match(plan, facts, require):
    require(judge_same_datapath(plan, facts.inventory, facts.components))


@pytest.mark.requirement("MESH-CP-017")
def test_no_other_cni_plugin(plan, facts, require):
    require(judge_single_plugin(plan, facts.inventory, facts.components))
