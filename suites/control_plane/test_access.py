"""Mesh control plane: who may use a store, and by what they know each other."""

import pytest

from analysis.control_plane.datastore import (
    judge_common_authority,
    judge_credentials,
    judge_remote_access,
    judge_store_certificates,
    judge_stores_closed,
)


@pytest.mark.requirement("MESH-CP-004")
def test_remote_clusters_only_read(plan, facts, require):
    require(judge_remote_access(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-005")
def test_stores_refuse_strangers(plan, facts, require):
    require(judge_stores_closed(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-006")
def test_certificates_verify(plan, facts, require):
    require(judge_store_certificates(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-007")
def test_clusters_trust_one_authority(plan, facts, require):
    require(judge_common_authority(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-009")
def test_credentials_are_there(plan, facts, require):
    require(judge_credentials(plan, facts.federation))
