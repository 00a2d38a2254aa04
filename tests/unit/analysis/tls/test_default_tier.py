"""Below the tier secrets, the served certificates are judged against the given CA, and no credential enters a pod."""

from dataclasses import replace
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from meshproof.cli.coverage import predict_coverage
from meshproof.model.facts import DatabasePort, Workloads
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet
from meshproof.model.plan import CLIENT, DATABASE, AllowedFlow
from meshproof.model.tier import Tier
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.database_pods import MemberPod
from meshproof.probes.observers.tls import authentication
from meshproof.probes.observers.tls.observer import observe_tls
from meshproof.suites.tls import test_certificates as checks
from meshproof.suites.tls.test_authentication import test_console_requires_https as check_console
from tests.topologies import vary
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


def test_the_default_tier_tests_handshakes_and_ingress():
    fleet = replace(FLEET, capabilities=FLEET.capabilities | {Capability.POLICY})
    tested = [row.requirement.id for row in predict_coverage(fleet).with_outcome(Outcome.MET) if not row.remarks]
    assert [each[-3:] for each in tested if each.startswith("SEC-TLS")] == ["002", "003", "004", "006", "012"]
    assert "NET-POL-011" in tested


@pytest.mark.parametrize("check", ALL)
def test_met_says_what_it_left_out(check):
    verdict = check(PLAN, SERVED)
    assert verdict.outcome is Outcome.MET
    assert "need the tier secrets" in verdict.warnings[0]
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
    assert [each for each in ALL if each(PLAN, serving(**changes)).outcome is Outcome.VIOLATED] == [check]


def test_a_certificate_that_may_be_renewed_in_time_gets_a_remark():
    verdict = VALIDITY(PLAN, serving(not_before=AT - timedelta(days=345), not_after=AT + timedelta(days=20)))
    assert verdict.outcome is Outcome.MET
    assert "renew it" in verdict.warnings[0]


def targets_by_source(monkeypatch, plan):
    """Return what the agent of each region is asked to do at one pod. The files of the login do not exist."""
    sent = {}

    def run_operation(_cluster, pod, operation, **_options):
        sent[pod.region] = operation["targets"]
        return {"targets": [{"outcome": "dropped"}] * len(operation["targets"])}

    monkeypatch.setattr(authentication, "run_operation", run_operation)
    fleet = replace(FLEET, plan=plan, database=DatabaseAccess("root", "ca.crt", "absent.crt", "absent.key"))
    regions = policy_world.REGIONS
    clusters = Mock(fleet=fleet, regions=regions, each=lambda pods, _, work: [(pod, work(None, pod)) for pod in pods])
    probes = Mock(clients=lambda: [Mock(region=region) for region in regions])
    member = MemberPod(EAST, EAST, "db-0", "db-0.east", IPv4Address("192.168.0.5"), ())
    authentication.observe_authentication(clusters, probes, [member], [CertificateAuthority().certificate])
    return sent


def test_no_login_is_attempted(monkeypatch):
    sent = targets_by_source(monkeypatch, FLEET.plan)
    keys = {key for targets in sent.values() for target in targets for key in target}
    assert "ca" in keys
    assert not keys & {"key", "password", "startup"}


def test_only_declared_connections_are_made(monkeypatch):
    local_sql = AllowedFlow(CLIENT, DATABASE, (26257,), same_region=True)
    plan = vary(FLEET.plan, policy=replace(FLEET.plan.policy, all_flows=(local_sql,)))
    sent = targets_by_source(monkeypatch, plan)
    assert [(region, target["port"]) for region in sent for target in sent[region]] == [(EAST, 26257)]
    assert check_console(plan, SERVED).outcome is Outcome.NOT_TESTED


@pytest.mark.parametrize(("declared", "outcome"), [("ui", "met"), ("db", "violated"), ("absent", "inconclusive")])
def test_declared_ca_of_the_console(monkeypatch, tmp_path, declared, outcome):
    cas = {"db": CertificateAuthority(), "ui": CertificateAuthority()}
    for name, ca in cas.items():
        (tmp_path / name).write_bytes(ca.certificate.public_bytes(Encoding.PEM))

    def answer(target):
        pem = cas["ui" if target["port"] == 8080 else "db"].issue("node").certificate
        return {"outcome": "open", "closed": True, "chain": ["".join(pem.splitlines()[1:-1])]}

    monkeypatch.setattr(authentication, "run_operation", lambda *x, **_: {"targets": map(answer, x[2]["targets"])})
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
