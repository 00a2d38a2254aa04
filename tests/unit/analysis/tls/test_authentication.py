"""Test the SEC-TLS checks of handshakes and logins, including their positive controls."""

from dataclasses import replace
from datetime import timedelta
from functools import partial

import pytest

from meshproof.analysis.formation.certificate_names import chains_to, matches_hostname
from meshproof.model.facts import DatabasePort, Gap, LoginKind, Workloads
from meshproof.model.verdict import Outcome
from meshproof.suites.tls.test_authentication import (
    test_console_requires_https,
    test_login_requires_credentials,
    test_plaintext_is_rejected,
    test_published_passwords_are_rejected,
    test_untrusted_nodes_are_rejected,
)
from meshproof.suites.tls.test_certificates import test_node_certificates_have_planned_sans
from tests.unit.analysis.tls.tls_world import (
    AT,
    CA,
    EAST,
    NODES,
    OTHER,
    PLAN,
    ROOT,
    certificate,
    change,
    conforming_tls,
    digest,
    without,
)

check_names = partial(test_node_certificates_have_planned_sans, workloads=Workloads())
JUDGE_BY_ATTEMPT = {
    LoginKind.PLAINTEXT: test_plaintext_is_rejected,
    LoginKind.WITHOUT_CREDENTIALS: test_login_requires_credentials,
    LoginKind.FOREIGN_CERTIFICATE: test_login_requires_credentials,
    LoginKind.PUBLISHED_PASSWORD: test_published_passwords_are_rejected,
    LoginKind.FOREIGN_NODE: test_untrusted_nodes_are_rejected,
}
JUDGES = (*dict.fromkeys(JUDGE_BY_ATTEMPT.values()), test_console_requires_https)
LOGIN_JUDGES = tuple(dict.fromkeys(JUDGE_BY_ATTEMPT.values()))


def outcome(judge, tls):
    return judge(PLAN, tls).outcome


def console(fact):
    return fact.port is DatabasePort.CONSOLE


@pytest.mark.parametrize("judge", JUDGES)
def test_conforming_facts_are_met(judge):
    assert outcome(judge, conforming_tls()) is Outcome.MET


@pytest.mark.parametrize("judge", JUDGES)
def test_empty_facts_are_inconclusive(judge):
    assert outcome(judge, replace(conforming_tls(), presented=(), logins=())) is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", JUDGES)
def test_region_without_probe_is_inconclusive(judge):
    gap = Gap(EAST, "a probe", "no probe pod is running", ("presented", "logins"))
    assert outcome(judge, replace(conforming_tls(), gaps=(gap,))) is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("attempt", JUDGE_BY_ATTEMPT)
def test_one_accepted_login_is_violated(attempt):
    tls = change(
        conforming_tls(),
        "logins",
        lambda login: (
            (login.attempt, login.source, login.region, login.port) == (attempt, OTHER, EAST, DatabasePort.SQL)
        ),
        accepted=True,
    )
    verdict = JUDGE_BY_ATTEMPT[attempt](PLAN, tls)
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.findings[0].subject == f"{EAST}/cockroachdb-0"
    others = [judge for judge in LOGIN_JUDGES if judge is not JUDGE_BY_ATTEMPT[attempt]]
    assert {outcome(judge, tls) for judge in others} == {Outcome.MET}


@pytest.mark.parametrize("attempt", JUDGE_BY_ATTEMPT)
def test_undetermined_attempt_is_inconclusive(attempt):
    tls = change(conforming_tls(), "logins", lambda login: login.attempt is attempt, accepted=None, detail="dropped")
    assert outcome(JUDGE_BY_ATTEMPT[attempt], tls) is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", LOGIN_JUDGES)
@pytest.mark.parametrize("accepted", [False, None])
def test_failed_control_is_inconclusive(judge, accepted):
    where = lambda login: login.attempt is LoginKind.AUTHORIZED and login.region == EAST  # noqa: E731
    assert outcome(judge, change(conforming_tls(), "logins", where, accepted=accepted)) is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", LOGIN_JUDGES)
def test_missing_control_is_inconclusive(judge):
    tls = without(conforming_tls(), "logins", lambda login: login.attempt is LoginKind.AUTHORIZED)
    assert outcome(judge, tls) is Outcome.INCONCLUSIVE


def test_violation_needs_no_control():
    tls = without(conforming_tls(), "logins", lambda login: login.attempt is LoginKind.AUTHORIZED)
    tls = change(tls, "logins", lambda login: login.attempt is LoginKind.PLAINTEXT, accepted=True)
    assert outcome(test_plaintext_is_rejected, tls) is Outcome.VIOLATED


def test_console_with_node_certificate_of_untrusted_ca():
    foreign = certificate("node", owner="foreign", names=NODES[EAST].names, issuer="another")
    tls = change(conforming_tls(), "presented", lambda s: s.region == EAST, chain=(foreign,), verified=False)
    assert outcome(test_console_requires_https, tls) is Outcome.VIOLATED
    assert outcome(check_names, tls) is Outcome.MET


PUBLIC_CA = certificate("public", owner="public", issuer="public", is_ca=True)
PUBLIC = certificate("console", owner="console", names=("db.example.net",), issuer="public")


@pytest.mark.parametrize("handshakes_only", [True, False])
@pytest.mark.parametrize(
    ("served", "declared", "expected", "remark"),
    [
        (PUBLIC, (), Outcome.MET, "console_ca_file"),
        (PUBLIC, (PUBLIC_CA,), Outcome.MET, ""),
        (PUBLIC, (CA,), Outcome.VIOLATED, ""),
        (replace(PUBLIC, issuer_key=CA.key), (), Outcome.MET, ""),
        (ROOT, (), Outcome.MET, "ui.crt of 3 pods: the client certificate of root"),
        (ROOT, (CA,), Outcome.VIOLATED, ""),
    ],
)
def test_separate_console_certificate_is_reported_once(handshakes_only, served, declared, expected, remark):
    tls = change(conforming_tls(), "presented", console, chain=(served,), verified=False)
    tls = replace(tls, console_cas=declared, handshakes_only=handshakes_only)
    verdict = test_console_requires_https(PLAN, tls)
    assert (verdict.outcome, [remark in text for text in verdict.remarks]) == (expected, [True] * bool(remark))
    assert outcome(check_names, tls) is Outcome.MET


def test_console_without_tls():
    tls = change(conforming_tls(), "presented", console, chain=(), verified=False, detail="wrong version number")
    assert outcome(test_console_requires_https, tls) is Outcome.VIOLATED


def test_console_serves_plain_http():
    tls = change(conforming_tls(), "logins", console, accepted=True, detail="HTTP/1.1 200 OK")
    assert outcome(test_console_requires_https, tls) is Outcome.VIOLATED


def test_unreachable_console_is_inconclusive():
    tls = change(conforming_tls(), "presented", console, chain=(), verified=None, detail="TCP refused")
    assert outcome(test_console_requires_https, tls) is Outcome.INCONCLUSIVE


def test_reports_hostname_mismatch():
    port = DatabasePort.SQL
    served = replace(NODES[EAST], names=("localhost", f"cockroachdb-0.{EAST}.svc.cluster.local"))
    where = lambda handshake: handshake.region == EAST and handshake.port is port  # noqa: E731
    tls = change(conforming_tls(), "presented", where, chain=(served,), verified=False)
    verdict = check_names(PLAN, tls)
    assert verdict.outcome is Outcome.VIOLATED
    assert port.value in verdict.findings[-1].subject.lower()


def test_reports_unexplained_verification_failure():
    tls = change(
        conforming_tls(), "presented", lambda s: bool(s.verified), verified=False, detail="unsupported purpose"
    )
    assert outcome(check_names, tls) is Outcome.VIOLATED


@pytest.mark.parametrize(
    "fields",
    [{"not_after": AT - timedelta(days=1)}, {"issuer_key": digest("another")}, {"server": False}],
)
def test_other_defects_are_not_hostname_errors(fields):
    served = replace(NODES[EAST], **fields)
    tls = change(conforming_tls(), "presented", lambda s: s.region == EAST, chain=(served,), verified=False)
    assert outcome(check_names, tls) is Outcome.MET


@pytest.mark.parametrize(
    ("name", "covered"),
    [
        ("cockroachdb-0.cockroachdb.east.svc.cluster.local", True),
        ("COCKROACHDB-0.cockroachdb.east.svc.cluster.local", True),
        ("cockroachdb.east.svc.cluster.local", False),
        ("a.b.cockroachdb.east.svc.cluster.local", False),
        ("localhost", True),
    ],
)
def test_wildcard_matches_one_label(name, covered):
    served = certificate("node", owner="x", names=("localhost", "*.cockroachdb.east.svc.cluster.local"))
    assert matches_hostname(served, name) is covered


def test_chain_uses_presented_intermediates():
    intermediate = certificate("intermediate", owner="intermediate", is_ca=True)
    leaf = certificate("node", owner="leaf", issuer="intermediate")
    assert chains_to((leaf, intermediate), {digest("ca")})
    assert not chains_to((leaf,), {digest("ca")})
    assert not chains_to((certificate("ca", owner="own", issuer="own"),), {digest("ca")})
