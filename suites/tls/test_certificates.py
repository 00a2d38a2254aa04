"""Check the certificates and private keys in the database's Secrets and pods."""

import pytest

from meshproof.analysis.tls.certificates import (
    judge_ca_bundles,
    judge_ca_key,
    judge_key_modes,
    judge_node_sans,
    judge_regional_certificates,
    judge_root_key,
    judge_secrets,
    judge_subjects,
    judge_validity,
)


@pytest.mark.requirement("SEC-TLS-003")
def test_all_regions_trust_planned_ca(plan, facts, require):
    require(judge_ca_bundles(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-004")
def test_node_certificates_have_planned_sans(plan, facts, require):
    require(judge_node_sans(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-006")
def test_node_certificates_are_regional(plan, facts, require):
    require(judge_regional_certificates(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-007")
def test_common_names_and_key_usages(plan, facts, require):
    require(judge_subjects(plan, facts.tls, facts.workloads))


@pytest.mark.requirement("SEC-TLS-008")
def test_ca_key_is_not_exposed(plan, facts, require):
    require(judge_ca_key(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-009")
def test_node_and_client_secrets_exist(plan, facts, require):
    require(judge_secrets(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-010")
def test_key_file_modes(plan, facts, require):
    require(judge_key_modes(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-011")
def test_root_key_is_not_mounted(plan, facts, require):
    require(judge_root_key(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-012")
def test_certificate_validity(plan, facts, require):
    require(judge_validity(plan, facts.tls))
