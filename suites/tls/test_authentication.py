"""TLS at the database's entrances: what they present, and whom they let in."""

import pytest

from analysis.tls.authentication import (
    judge_console,
    judge_credentials,
    judge_demonstration_users,
    judge_foreign_node,
    judge_names_served,
    judge_plaintext,
)


@pytest.mark.requirement("SEC-TLS-001")
def test_plaintext_is_turned_away(plan, facts, require):
    require(judge_plaintext(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-002")
def test_the_console_speaks_https(plan, facts, require):
    require(judge_console(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-005")
def test_advertised_names_are_in_the_certificates_served(plan, facts, require):
    require(judge_names_served(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-013")
def test_nobody_logs_in_without_credentials(plan, facts, require):
    require(judge_credentials(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-014")
def test_published_passwords_open_nothing(plan, facts, require):
    require(judge_demonstration_users(plan, facts.tls))


@pytest.mark.requirement("SEC-TLS-015")
def test_foreign_nodes_are_turned_away(plan, facts, require):
    require(judge_foreign_node(plan, facts.tls))
