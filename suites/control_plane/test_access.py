"""Mesh control plane: datastore authentication, authorization and certificates."""

import pytest

from meshproof.analysis.control_plane.datastore import (
    judge_ca_trust,
    judge_client_authentication,
    judge_credentials,
    judge_datastore_certificates,
    judge_remote_access,
)


@pytest.mark.requirement("MESH-CP-004")
def test_remote_access_is_read_only(plan, facts, require):
    require(judge_remote_access(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-005")
def test_datastores_reject_unauthorized_clients(plan, facts, require):
    require(judge_client_authentication(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-006")
def test_certificates_verify(plan, facts, require):
    require(judge_datastore_certificates(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-007")
def test_clusters_trust_remote_cas(plan, facts, require):
    require(judge_ca_trust(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-009")
def test_credentials_are_present(plan, facts, require):
    require(judge_credentials(plan, facts.federation))
