"""Check TLS and client authentication on the database's ports."""

import pytest

from meshproof.analysis.tls.authentication import (
    judge_console,
    judge_credentials,
    judge_demo_users,
    judge_foreign_node,
    judge_names_served,
    judge_plaintext,
)


@pytest.mark.requirement("SEC-TLS-001")
def test_plaintext_is_rejected(plan, facts, require):
    require(judge_plaintext(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-002")
def test_console_requires_https(plan, facts, require):
    require(judge_console(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-005")
def test_served_certificates_match_fqdn(plan, facts, require):
    require(judge_names_served(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-013")
def test_login_requires_credentials(plan, facts, require):
    require(judge_credentials(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-014")
def test_published_passwords_are_rejected(plan, facts, require):
    require(judge_demo_users(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-015")
def test_untrusted_nodes_are_rejected(plan, facts, require):
    require(judge_foreign_node(plan, facts.tls))
