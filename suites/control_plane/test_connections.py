"""Mesh control plane: remote cluster configuration and connectivity."""

import pytest

from meshproof.analysis.control_plane.remote_clusters import (
    judge_clusters_connected,
    judge_endpoints_open,
    judge_remotes_configured,
)


@pytest.mark.requirement("MESH-CP-002")
def test_all_clusters_are_connected(plan, facts, require):
    require(judge_clusters_connected(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-008")
def test_remote_clusters_are_configured(plan, facts, require):
    require(judge_remotes_configured(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-012")
def test_mesh_endpoints_are_open(plan, facts, require):
    require(judge_endpoints_open(plan, facts.inventory, facts.federation))
