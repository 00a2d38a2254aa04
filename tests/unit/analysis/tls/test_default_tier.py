"""Below the tier secrets, served certificates and rejected logins are judged, and no credential enters a pod."""

from dataclasses import replace
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from meshproof.cli.coverage import predict_coverage
from meshproof.model.facts import DatabasePort, LoginKind, Tls, Workloads
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet
from meshproof.model.plan import CLIENT, DATABASE, AllowedFlow
from meshproof.model.tier import Tier
from meshproof.model.verdict import Outcome
from meshproof.probes.database import session
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.observers.database_pods import MemberPod
from meshproof.probes.observers.tls import authentication
from meshproof.probes.observers.tls.control_logins import ControlClient
from meshproof.probes.observers.tls.observer import observe_tls
from meshproof.suites.tls import test_authentication as logins
from meshproof.suites.tls import test_certificates as checks
from meshproof.suites.tls.test_authentication import test_console_requires_https as check_console
from tests.topologies import vary, with_documented_policy, with_flows
from tests.unit.analysis.policy.conformance import policy_world
from tests.unit.analysis.tls.tls_world import AT, EAST, PLAN, conforming_tls
from tests.unit.probes.certificate_authority import CertificateAuthority

ISSUER = checks.test_all_regions_trust_planned_ca
NAMES = partial(checks.test_node_certificates_have_planned_sans, workloads=Workloads())
VALIDITY = checks.test_certificate_validity
ALL = (ISSUER, NAMES, VALIDITY, checks.test_node_certificates_are_regional)
SERVED = replace(conforming_tls(), secrets=(), files=(), handshakes_only=True)
FLEET = Fleet(policy_world.PLAN, "attach", (), frozenset({Capability.DATABASE}), tier=Tier.PROBES)


def serving(**changes):
    def change(handshake):
        if (handshake.region, handshake.port) != (EAST, DatabasePort.SQL):
            return handshake
        chain = (replace(handshake.chain[0], **changes),) if changes else ()
        return replace(handshake, chain=chain, verified=False)

    return replace(SERVED, presented=tuple(map(change, SERVED.presented)))


def test_the_default_tier_tests_handshakes_logins_and_ingress():
    fleet = replace(FLEET, capabilities=FLEET.capabilities | {Capability.POLICY})
    tested = [row.requirement.id for row in predict_coverage(fleet).with_outcome(Outcome.MET) if not row.remarks]
    assert [int(requirement[-3:]) for requirement in tested if requirement.startswith("SEC-TLS")] == [
        1,
        2,
        3,
        4,
        6,
        12,
        13,
        14,
        15,
    ]
    assert "NET-POL-011" in tested


@pytest.mark.parametrize("check", ALL)
def test_met_says_what_it_left_out(check):
    verdict = check(PLAN, SERVED)
    assert verdict.outcome is Outcome.MET
    assert "need the tier secrets" in verdict.remarks[0]
    assert check(PLAN, serving()).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(
    ("check", "changes"),
    [
        (ISSUER, {"issuer_key": "other"}),
        (NAMES, {"names": ()}),
        (NAMES, {"server": False}),
        (VALIDITY, {"not_after": AT - timedelta(days=1)}),
    ],
)
def test_each_defect_violates_one_requirement(check, changes):
    assert [check for check in ALL if check(PLAN, serving(**changes)).outcome is Outcome.VIOLATED] == [check]


def test_a_certificate_that_may_be_renewed_in_time_gets_a_remark():
    verdict = VALIDITY(PLAN, serving(not_before=AT - timedelta(days=345), not_after=AT + timedelta(days=20)))
    assert verdict.outcome is Outcome.MET
    assert "unless it is renewed" in verdict.remarks[0]


MEMBERS = [
    MemberPod(at, at, "db-0", f"db-0.{at}", IPv4Address(f"192.168.{index}.5"), ())
    for index, at in enumerate(policy_world.REGIONS)
]
REJECTED = {"outcome": "open", "code": "28000"}
LOGIN_CHECKS = (
    logins.test_plaintext_is_rejected,
    logins.test_login_requires_credentials,
    logins.test_published_passwords_are_rejected,
    logins.test_untrusted_nodes_are_rejected,
)


def fake_tunnels(monkeypatch, users=(), error=""):
    """Replace the runner's own connections, and return the list that receives the parameters of its logins."""
    targets = []

    def open_connection(parameters, *_destination):
        targets.append(parameters)
        if error:
            raise DatabaseError("server closed the connection unexpectedly")

    tunnels = Mock(forward=lambda *_: ("127.0.0.1", 1), last_error=lambda *_: error)

    def find_users(_statement, names, **_):
        return [(user,) for user in users if user in names]

    query = Mock(side_effect=users) if isinstance(users, Exception) else find_users
    monkeypatch.setattr(authentication, "Tunnels", lambda *_: tunnels)
    monkeypatch.setattr(ControlClient, "_start_http2", Mock())
    monkeypatch.setattr(session, "open_connection", open_connection)
    monkeypatch.setattr(session, "SqlSession", lambda _: Mock(query=query))
    return targets


def observe(monkeypatch, plan=PLAN, members=MEMBERS, answer=lambda _target: REJECTED, tier=Tier.PROBES, **database):
    """Return the facts, the targets of each region's agent, and those of the runner."""
    sent, controls = {}, fake_tunnels(monkeypatch, **database)

    def run_operation(_cluster, pod, operation, **_options):
        sent[pod.region] = operation["targets"]
        return {"targets": list(map(answer, operation["targets"]))}

    monkeypatch.setattr(authentication, "run_operation", run_operation)
    fleet = replace(FLEET, plan=plan, tier=tier, database=DatabaseAccess("root", "ca.crt", "root.crt", "root.key"))
    regions = policy_world.REGIONS
    clusters = Mock(fleet=fleet, regions=regions, each=lambda pods, _, work: [(pod, work(None, pod)) for pod in pods])
    probes = Mock(clients=lambda: [Mock(region=region) for region in regions])
    trusted = [CertificateAuthority().certificate]
    return authentication.observe_authentication(clusters, probes, Tls(AT), members, trusted), sent, controls


def outcomes(tls):
    return [check(PLAN, tls).outcome.value for check in LOGIN_CHECKS]


@pytest.mark.parametrize("tier", [Tier.PROBES, Tier.SECRETS])
def test_only_the_runner_uses_the_credentials(monkeypatch, tier):
    tls, sent, controls = observe(monkeypatch, tier=tier)
    assert not any("password" in target for targets in sent.values() for target in targets)
    assert {control["sslkey"] for control in controls} == {"root.key"}, (
        "the file does not exist, so nothing else read it"
    )
    assert outcomes(tls) == ["met"] * 4


def test_each_pod_logs_four_failed_logins_and_each_region_sends_some(monkeypatch):
    tls, _, _ = observe(monkeypatch)
    failed = [login for login in tls.logins if login.accepted is False and login.port is not DatabasePort.CONSOLE]
    assert sorted(handshake.region for handshake in failed) == sorted(4 * policy_world.REGIONS)
    assert {handshake.source for handshake in failed} == set(policy_world.REGIONS)


@pytest.mark.parametrize(
    ("user", "password", "outcome"),
    [
        ("roach", "Q7gc8rEdS", "violated"),
        ("max", "roach", "violated"),
        ("abbey", "lincoln", "violated"),
        ("crdb_user", "password", "violated"),
        ("craig", "cockroach", "violated"),
        ("roach", "its own", "met"),
    ],
)
def test_a_published_password_is_tried_once_and_only_for_a_user_that_exists(monkeypatch, user, password, outcome):
    def answer(target):
        return {"outcome": "open", "ready": True} if target.get("password") == password else REJECTED

    tls, _, _ = observe(monkeypatch, answer=answer, users=[user, "shop"])
    assert [login.user for login in tls.logins if login.attempt is LoginKind.PUBLISHED_PASSWORD] == [user] * len(
        MEMBERS
    )
    assert outcomes(tls) == ["met", "met", outcome, "met"]


@pytest.mark.parametrize("users", [[], ["max"]])
def test_met_names_the_users_that_were_looked_for(monkeypatch, users):
    verdict = logins.test_published_passwords_are_rejected(PLAN, observe(monkeypatch, users=users)[0])
    assert verdict.outcome is Outcome.MET
    assert "the users roach, max, abbey, " in " ".join((verdict.observed, *verdict.remarks))


def test_unread_users_leave_only_their_requirement_undecided(monkeypatch):
    tls, _, _ = observe(monkeypatch, users=DatabaseError("permission denied"))
    assert outcomes(tls) == ["met", "met", "inconclusive", "met"]


def test_a_rejection_needs_the_control_login(monkeypatch):
    tls, _, _ = observe(monkeypatch, error="Connection refused")
    assert outcomes(tls) == ["inconclusive"] * 4
    assert "Connection refused" in logins.test_plaintext_is_rejected(PLAN, tls).observed


def test_only_declared_connections_are_made(monkeypatch):
    local_sql = AllowedFlow(CLIENT, DATABASE, (26257,), same_region=True)
    plan = vary(FLEET.plan, policy=replace(FLEET.plan.policy, all_flows=(local_sql,)))
    _, sent, _ = observe(monkeypatch, plan, members=MEMBERS[:1])
    assert {(region, target["port"]) for region in sent for target in sent[region]} == {(EAST, 26257)}
    assert check_console(plan, SERVED).outcome is Outcome.NOT_TESTED


@pytest.mark.parametrize(("declared", "outcome"), [("ui", "met"), ("db", "violated"), ("absent", "inconclusive")])
def test_declared_ca_of_the_console(monkeypatch, tmp_path, declared, outcome):
    cas = {"db": CertificateAuthority(), "ui": CertificateAuthority()}
    for name, ca in cas.items():
        (tmp_path / name).write_bytes(ca.certificate.public_bytes(Encoding.PEM))

    def answer(target):
        pem = cas["ui" if target["port"] == 8080 else "db"].issue("node").certificate
        return {"outcome": "open", "closed": True, "chain": ["".join(pem.splitlines()[1:-1])]}

    monkeypatch.setattr(
        authentication, "run_operation", lambda *call, **_: {"targets": map(answer, call[2]["targets"])}
    )
    fake_tunnels(monkeypatch)
    access = DatabaseAccess("root", str(tmp_path / "db"), console_ca_file=str(tmp_path / declared))
    regions, address = policy_world.REGIONS, IPv4Address("192.168.0.5")
    clusters = Mock(
        fleet=replace(FLEET, plan=PLAN, database=access),
        regions=regions,
        each=lambda pods, _, work: [(pod, work(None, pod)) for pod in pods],
        observe_regions=lambda *_: {at: [MemberPod(at, at, "db-0", f"db-0.{at}", address, ())] for at in regions},
    )
    tls = observe_tls(clusters, Mock(clients=lambda: [Mock(region=region) for region in regions]))
    assert check_console(PLAN, tls).outcome.value == outcome


def test_a_closed_rpc_port_and_the_login_database(monkeypatch):
    database = replace(FLEET.plan.database, engine="cockroachdb", ports=(26257, 8080, 26258), login_database="shop")
    plan = with_documented_policy(replace(FLEET.plan, database=database))
    tls, sent, controls = observe(monkeypatch, plan)
    targets = [target for region in sent for target in sent[region]]
    assert {target["port"] for target in targets} == {26257}
    assert {(login.source == login.region, login.port) for login in tls.logins} == {(True, DatabasePort.SQL)}
    assert {target["startup"]["database"] for target in targets if "startup" in target} == {"shop"}
    assert {control["dbname"] for control in controls} == {"shop"}
    assert [check(plan, tls).outcome.value for check in LOGIN_CHECKS] == ["met", "met", "met", "not-tested"]


@pytest.mark.parametrize("check", [*ALL, *LOGIN_CHECKS, check_console])
def test_a_region_that_takes_no_clients_is_not_tested(check):
    others = tuple(region.name for region in PLAN.regions if region.name != EAST)
    plan = with_flows(with_documented_policy(PLAN), AllowedFlow(CLIENT, DATABASE, (26257, 8080), regions=others))
    presented = tuple(handshake for handshake in SERVED.presented if handshake.region != EAST)
    tls = replace(SERVED, presented=presented, logins=tuple(login for login in SERVED.logins if login.region != EAST))
    assert check(plan, tls).outcome is Outcome.NOT_TESTED
