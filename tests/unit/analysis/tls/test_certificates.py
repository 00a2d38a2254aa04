"""Test the SEC-TLS checks of Secrets, mounted keys and certificates."""

from dataclasses import replace
from datetime import timedelta
from functools import partial

import pytest

from meshproof.model.facts import Gap, SecretEntry, Workloads
from meshproof.model.verdict import Outcome
from meshproof.suites.tls.test_certificates import (
    test_all_regions_trust_planned_ca,
    test_certificate_validity,
    test_common_names_and_key_usages,
    test_key_file_modes,
    test_node_and_client_secrets_exist,
    test_node_certificates_are_regional,
    test_node_certificates_have_planned_sans,
    test_privileged_keys_are_not_exposed,
)
from tests.unit.analysis.tls.tls_world import (
    AT,
    CLIENT_SECRET,
    EAST,
    NODE_SECRET,
    NODES,
    OTHER,
    PLAN,
    ROOT,
    certificate,
    change,
    conforming_tls,
    digest,
    serve,
    without,
)

check_subjects = partial(test_common_names_and_key_usages, workloads=Workloads())
check_names = partial(test_node_certificates_have_planned_sans, workloads=Workloads())
JUDGES = (
    test_privileged_keys_are_not_exposed,
    test_key_file_modes,
    test_all_regions_trust_planned_ca,
    test_node_certificates_are_regional,
    check_names,
    test_node_and_client_secrets_exist,
    check_subjects,
    test_certificate_validity,
)


def verdict_of(judge, tls):
    return judge(PLAN, tls)


def violated(judge, tls):
    """Assert a violation and return its first finding as text."""
    verdict = judge(PLAN, tls)
    assert verdict.outcome is Outcome.VIOLATED, verdict
    return f"{verdict.findings[0].subject} | {verdict.findings[0].observed}"


def at(region, entry, secret=NODE_SECRET):
    return lambda item: (item.region, item.secret, item.entry) == (region, secret, entry)


@pytest.mark.parametrize("judge", JUDGES)
def test_conforming_facts_are_met(judge):
    assert verdict_of(judge, conforming_tls()).outcome is Outcome.MET


@pytest.mark.parametrize("judge", JUDGES)
def test_empty_facts_are_never_met(judge):
    empty = replace(conforming_tls(), secrets=(), files=(), presented=(), gaps=(Gap(EAST, "all", "forbidden"),))
    assert verdict_of(judge, empty).outcome is not Outcome.MET


@pytest.mark.parametrize("judge", [judge for judge in JUDGES if judge is not test_key_file_modes])
def test_forbidden_secrets_are_inconclusive(judge):
    tls = without(conforming_tls(), "secrets", lambda entry: entry.region == EAST)
    gap = Gap(EAST, "Secrets", "403: forbidden", ("secrets",))
    assert verdict_of(judge, replace(tls, gaps=(gap,))).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", [test_privileged_keys_are_not_exposed, test_key_file_modes])
def test_missing_files_are_inconclusive(judge):
    tls = without(conforming_tls(), "files", lambda file: file.region == EAST)
    assert verdict_of(judge, tls).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("secret", [NODE_SECRET, CLIENT_SECRET])
def test_reports_different_ca(secret):
    foreign = certificate("ca", owner="another", is_ca=True)
    tls = change(conforming_tls(), "secrets", at(OTHER, "ca.crt", secret), certificates=(foreign,))
    assert OTHER in violated(test_all_regions_trust_planned_ca, tls)


def test_allows_planned_ca_rotation():
    both = (*conforming_tls().trusted_cas, certificate("ca", owner="next", is_ca=True))
    tls = change(conforming_tls(), "secrets", lambda entry: entry.entry == "ca.crt", certificates=both)
    assert verdict_of(test_all_regions_trust_planned_ca, replace(tls, trusted_cas=both)).outcome is Outcome.MET
    assert verdict_of(test_all_regions_trust_planned_ca, tls).outcome is Outcome.VIOLATED


def without_names(prefix):
    names = tuple(name for name in NODES[EAST].names if not name.startswith(prefix))
    return serve(conforming_tls(), EAST, replace(NODES[EAST], names=names))


@pytest.mark.parametrize(("prefix", "name"), [("*.", "cockroachdb-0.cockroachdb"), ("cockroachdb-public",) * 2])
def test_a_dialled_name_is_missing(prefix, name):
    assert f"{name}.{PLAN.database.zone(EAST)}" in violated(check_names, without_names(prefix))


@pytest.mark.parametrize("name", sorted({*NODES[EAST].names, "127.0.0.1"} - {PLAN.database.pod_fqdn(EAST, "*")}))
def test_a_usual_name_that_nothing_dials_is_a_remark(name):
    node = NODES[EAST]
    names, addresses = (tuple(san for san in sans if str(san) != name) for sans in (node.names, node.addresses))
    verdict = check_names(PLAN, serve(conforming_tls(), EAST, replace(node, names=names, addresses=addresses)))
    assert verdict.outcome is Outcome.MET
    assert f"{name} missing" in verdict.remarks[0]


def test_each_pod_may_have_its_own_certificate():
    def own(handshake, pod):
        name = PLAN.database.pod_fqdn(handshake.region, pod)
        leaf = replace(handshake.chain[0], fingerprint=name, names=(name, "cockroachdb-public"))
        return replace(handshake, pod=pod, name=name, chain=(leaf,))

    tls = conforming_tls()
    presented = tuple(
        own(handshake, f"cockroachdb-{n}") for handshake in tls.presented if handshake.verified for n in range(3)
    )
    verdict = check_names(PLAN, replace(tls, secrets=(), presented=presented, handshakes_only=True))
    assert verdict.outcome is Outcome.MET
    assert "an added pod would fail" in verdict.remarks[-1]


def test_unread_join_lists_are_inconclusive():
    plan = replace(PLAN, database=replace(PLAN.database, engine="cockroachdb"))
    workloads = Workloads(gaps=(Gap(EAST, "StatefulSets", "403: forbidden", ("stateful_sets",)),))
    assert check_names(plan, conforming_tls(), workloads=workloads).outcome is Outcome.INCONCLUSIVE


def test_checks_served_certificate():
    old = replace(NODES[EAST], fingerprint="old", names=("localhost",))
    tls = change(conforming_tls(), "presented", lambda handshake: handshake.region == EAST, chain=(old,))
    assert "served by" in violated(check_names, tls)


def test_reports_shared_key():
    shared = replace(NODES[OTHER], key=NODES[EAST].key)
    assert "shared key" in violated(test_node_certificates_are_regional, serve(conforming_tls(), OTHER, shared))


def test_reports_sans_of_other_region():
    overbroad = replace(NODES[EAST], names=(*NODES[EAST].names, *NODES[OTHER].names))
    assert f".{OTHER}." in violated(test_node_certificates_are_regional, serve(conforming_tls(), EAST, overbroad))


def test_reports_successful_impersonation():
    foreign_name = PLAN.database.pod_fqdn(OTHER, "cockroachdb-0")
    tls = change(
        conforming_tls(),
        "presented",
        lambda handshake: (handshake.region, handshake.source, handshake.name) == (EAST, OTHER, foreign_name),
        verified=True,
    )
    assert "verified as" in violated(test_node_certificates_are_regional, tls)


def test_impersonation_without_handshake_is_inconclusive():
    tls = change(conforming_tls(), "presented", lambda handshake: not handshake.verified, verified=None, chain=())
    assert verdict_of(test_node_certificates_are_regional, tls).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("fields", [{"subject": "cockroach"}, {"server": False}, {"client": False}])
def test_reports_wrong_node_subject_or_usage(fields):
    tls = serve(conforming_tls(), EAST, replace(NODES[EAST], **fields))
    assert "node.crt" in violated(check_subjects, tls)


@pytest.mark.parametrize("fields", [{"subject": "admin"}, {"client": False}])
def test_reports_wrong_client_subject_or_usage(fields):
    where = at(EAST, "client.root.crt", CLIENT_SECRET)
    tls = change(conforming_tls(), "secrets", where, certificates=(replace(ROOT, **fields),))
    assert "client.root.crt" in violated(check_subjects, tls)


def test_the_consoles_own_certificate_may_have_any_subject():
    console = replace(NODES[EAST], subject="console", client=False)
    entry = SecretEntry(EAST, EAST, NODE_SECRET, "ui.crt", (console,), "")
    tls = replace(conforming_tls(), secrets=(*conforming_tls().secrets, entry))
    assert verdict_of(check_subjects, tls).outcome is Outcome.MET


def test_finds_ca_key_in_any_secret():
    entry = SecretEntry(EAST, EAST, "backup", "notes.txt", (), digest("ca"))
    tls = replace(conforming_tls(), secrets=(*conforming_tls().secrets, entry))
    assert "backup" in violated(test_privileged_keys_are_not_exposed, tls)


def test_finds_ca_key_in_pod():
    tls = change(
        conforming_tls(), "files", lambda file: (file.region, file.private_key) == (EAST, True), is_ca_key=True
    )
    assert "node.key" in violated(test_privileged_keys_are_not_exposed, tls)


def test_region_without_keys_is_inconclusive():
    tls = without(conforming_tls(), "secrets", lambda entry: entry.private_key and entry.region == EAST)
    assert verdict_of(test_privileged_keys_are_not_exposed, tls).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("secret", [NODE_SECRET, CLIENT_SECRET])
def test_a_secret_is_missing(secret):
    tls = without(conforming_tls(), "secrets", lambda entry: (entry.region, entry.secret) == (EAST, secret))
    assert "not found" in violated(test_node_and_client_secrets_exist, tls)


def test_a_secret_lacks_an_entry():
    tls = without(conforming_tls(), "secrets", at(EAST, "node.key"))
    assert "node.key missing" in violated(test_node_and_client_secrets_exist, tls)


def test_reports_mismatched_key():
    tls = change(conforming_tls(), "secrets", at(EAST, "node.key"), private_key=digest("unrelated"))
    assert "node.key does not match node.crt" in violated(test_node_and_client_secrets_exist, tls)


@pytest.mark.parametrize("mode", [0o440, 0o444, 0o620, 0o640, 0o644])
def test_reports_permissive_key_mode(mode):
    tls = change(
        conforming_tls(), "files", lambda file: file.region == EAST and file.private_key, mode=mode, owner=1000
    )
    assert f"{mode:04o}" in violated(test_key_file_modes, tls)
    of_root = change(tls, "files", lambda file: True, owner=0)
    assert (verdict_of(test_key_file_modes, of_root).outcome is Outcome.MET) is (mode in (0o440, 0o640))


def test_certificates_may_be_world_readable():
    tls = change(conforming_tls(), "files", lambda file: not file.private_key, mode=0o644)
    assert verdict_of(test_key_file_modes, tls).outcome is Outcome.MET


def test_finds_root_key_under_any_name():
    mounted = replace(conforming_tls().files[1], path="/cockroach/cockroach-certs/x", key=digest("root"))
    tls = replace(conforming_tls(), files=(*conforming_tls().files, mounted))
    assert "the root client key" in violated(test_privileged_keys_are_not_exposed, tls)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"not_after": AT - timedelta(minutes=1)}, "expired"),
        ({"not_after": AT + timedelta(days=29)}, "expires at"),
        ({"not_before": AT + timedelta(minutes=1)}, "not valid before"),
    ],
)
def test_a_certificate_is_not_valid_for_long_enough(fields, message):
    assert message in violated(test_certificate_validity, serve(conforming_tls(), EAST, replace(NODES[EAST], **fields)))


def test_reports_expiring_ca():
    expiring = replace(conforming_tls().trusted_cas[0], not_after=AT + timedelta(days=3))
    assert "expires at" in violated(test_certificate_validity, replace(conforming_tls(), trusted_cas=(expiring,)))


@pytest.mark.parametrize("name", [f"*.cockroachdb.{OTHER}", f"cockroachdb-public.{OTHER}.svc.cluster.local"])
def test_any_name_of_another_region_counts(name):
    tls = serve(conforming_tls(), EAST, replace(NODES[EAST], names=(*NODES[EAST].names, name)))
    assert test_node_certificates_are_regional(PLAN, tls).outcome is Outcome.VIOLATED


@pytest.mark.parametrize(
    ("path", "outcome"), [("/c/client.root.key", Outcome.VIOLATED), ("/c/tls.key", Outcome.INCONCLUSIVE)]
)
def test_root_key_without_root_certificate(path, outcome):
    tls = without(conforming_tls(), "secrets", lambda entry: entry.secret == CLIENT_SECRET)
    tls = change(tls, "files", lambda file: file.private_key, path=path, key=ROOT.key)
    assert test_privileged_keys_are_not_exposed(PLAN, tls).outcome is outcome


@pytest.mark.parametrize(("secret", "advisory"), [("root", True), ("node", False)])
def test_pods_start_without_the_root_client_secret(secret, advisory):
    tls = conforming_tls()
    tls = replace(tls, secrets=tuple(stored for stored in tls.secrets if not stored.secret.endswith(secret)))
    assert {violation.advisory for violation in test_node_and_client_secrets_exist(PLAN, tls).violations} == {advisory}


def test_pods_do_not_start_without_a_root_client_secret_that_they_mount():
    tls = without(conforming_tls(), "secrets", lambda entry: entry.secret == CLIENT_SECRET)
    tls = change(tls, "files", lambda file: file.private_key, path="/c/client.root.key", key=ROOT.key)
    assert {violation.advisory for violation in test_node_and_client_secrets_exist(PLAN, tls).violations} == {False}


def test_the_key_must_be_that_of_the_leaf():
    tls = change(
        conforming_tls(), "secrets", lambda entry: entry.entry == "client.root.crt", certificates=(NODES[EAST], ROOT)
    )
    assert test_node_and_client_secrets_exist(PLAN, tls).outcome is Outcome.VIOLATED


@pytest.mark.parametrize(
    ("lifetime", "left", "renewed", "met"),
    [(28, 2, False, True), (28, 1, False, False), (365, 7, True, True), (365, 7, False, False), (365, 3, True, False)],
)
def test_routinely_renewed_certificates(lifetime, left, renewed, met):
    leaf = replace(NODES[EAST], not_before=AT + timedelta(left - lifetime), not_after=AT + timedelta(left))
    tls = change(serve(conforming_tls(), EAST, leaf), "secrets", at(EAST, "node.crt"), renewed=renewed)
    assert test_certificate_validity(PLAN, tls).outcome is (Outcome.MET if met else Outcome.VIOLATED)


@pytest.mark.parametrize(("issuer", "outcome"), [("ca", Outcome.MET), ("other", Outcome.VIOLATED)])
def test_intermediate_ca_in_bundle(issuer, outcome):
    bundle = (*conforming_tls().trusted_cas, certificate("regional", owner="regional", issuer=issuer, is_ca=True))
    tls = change(conforming_tls(), "secrets", at(EAST, "ca.crt"), certificates=bundle)
    assert test_all_regions_trust_planned_ca(PLAN, tls).outcome is outcome
