"""Database TLS faults (SEC-TLS): certificates, private keys and client authentication."""

from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any, cast

from cryptography.x509.oid import ExtendedKeyUsageOID

from meshproof.analysis.formation.certificate_names import planned_sans
from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import LabAdmin
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.layer import Layer
from meshproof.model.plan import DatabasePlan
from tests.trials.faults.expectations import SQL_WRITES, ids
from tests.trials.faults.model import Delete, Fault, Step
from tests.trials.faults.steps.database import (
    HBA_FILE,
    RELOAD,
    IssuedCertificate,
    RunSql,
    WriteMemberFile,
    database_fault,
    has_hba_rule,
    issue_certificate,
    prepend_hba_rules,
    serve_plaintext_console,
    stateful_set_path,
    succeeds_in_container,
)
from tests.trials.faults.steps.database_client import query_returns
from tests.trials.faults.steps.objects import EditObject, EditSecret, SecretData, SyncVolumes
from tests.trials.faults.steps.untrusted_ca import untrusted_ca_pem

Issuer = Callable[[LabAdmin], IssuedCertificate]

_LOGIN_FAILS = ids("DB-FORM", 1, 2, 3, 9, 10, 11, 14, 18, 22) | SQL_WRITES
"""Affected when root cannot log in to the database in one region."""

_TRUST_RULES = """\
local all root peer map=local
local replication replicator peer map=local
hostssl replication replicator all trust
hostssl all rewind all trust
hostssl all root all trust
"""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in the database's certificates, keys and client authentication."""
    for kind in (_certificates, _keys, _authentication):
        yield from kind(lab)


def _certificates(lab: LabTopology) -> Iterator[Fault]:
    first, second, _ = lab.regions
    plan = database_of(lab.plan)
    secret, names = _secret_path(plan, second, plan.node_secret), list(planned_sans(lab.plan, second.name))
    issue = partial(issue_certificate, common_name="node", names=names)
    yield database_fault(
        "tls-ca-differs",
        f"the node Secret in {second.name} has a different CA",
        "SEC-TLS-003",
        EditSecret(second.name, secret, lambda *_: {"ca.crt": untrusted_ca_pem()}),
    )
    without_service = partial(issue, names=[name for name in names if not name.startswith(plan.public_service)])
    with_remote = partial(issue, names=dict.fromkeys([*names, *planned_sans(lab.plan, first.name)]))
    server_only = partial(issue, usages=(ExtendedKeyUsageOID.SERVER_AUTH,))
    # Running members keep serving the previous certificate.
    for name, description, requirement, issuer in (
        ("planned-name-missing", f"lacks the SAN {plan.public_service}", "SEC-TLS-004", without_service),
        ("certificate-of-all-regions", f"is also valid for the pods in {first.name}", "SEC-TLS-006", with_remote),
        ("wrong-common-name", "has the CN `db` instead of `node`", "SEC-TLS-007", partial(issue, common_name="db")),
        ("usage-missing", "lacks the clientAuth usage, which mTLS with peers needs", "SEC-TLS-007", server_only),
    ):
        step = EditSecret(second.name, secret, partial(_node_pair, issuer))
        yield database_fault(f"tls-{name}", f"the node certificate in {second.name} {description}", requirement, step)
    for name, expiry, days in (("expired", "expired yesterday", -1), ("expires-soon", "expires in five days", 5)):
        issuer = partial(issue_certificate, common_name="console", names=[plan.public_service], days=days)
        step = EditSecret(second.name, secret, partial(_console_certificate, issuer))
        summary = f"the console's certificate in {second.name} {expiry}"
        yield database_fault(f"tls-certificate-{name}", summary, "SEC-TLS-012", step)
    yield database_fault(
        "tls-advertised-name-missing",
        f"the database in {second.name} serves a certificate without SANs for its pods",
        "SEC-TLS-004",
        *serve_certificate(second, partial(issue, names=[name for name in names if not name.startswith("*.")])),
        confirm=query_returns("SHOW ssl_cert_file", f"{_SERVED}.crt", second.name),
        follows=_LOGIN_FAILS | {"SEC-TLS-006"},
    )
    yield database_fault(
        "tls-expired-certificate-served",
        f"the database of {second.name} serves a certificate that expired yesterday",
        "SEC-TLS-012",
        *serve_certificate(second, partial(issue, days=-1)),
        confirm=query_returns("SHOW ssl_cert_file", f"{_SERVED}.crt", second.name),
        follows=_LOGIN_FAILS,
    )


def _node_pair(issuer: Issuer, _old: SecretData, admin: LabAdmin) -> SecretData:
    issued = issuer(admin)
    return {"node.crt": issued.certificate, "node.key": issued.key}


def _console_certificate(issuer: Issuer, _old: SecretData, admin: LabAdmin) -> SecretData:
    return {"ui.crt": issuer(admin).certificate}


_SERVED = "/cockroach/cockroach-data/served"


def serve_certificate(region: LabRegion, issuer: Issuer) -> tuple[Step, ...]:
    """Return steps that make a region's database serve a certificate from `issuer`, leaving its Secret unchanged."""
    issued = cast("Issuer", cache(issuer))  # the key and the certificate must match
    settings = {"ssl_key_file": f"{_SERVED}.key", "ssl_cert_file": f"{_SERVED}.crt"}
    inject = (f"ALTER SYSTEM SET {setting} = '{value}'" for setting, value in settings.items())
    revert = (f"ALTER SYSTEM RESET {setting}" for setting in settings)
    return (
        WriteMemberFile(region.name, f"{_SERVED}.key", lambda admin, _old: issued(admin).key.decode()),
        WriteMemberFile(region.name, f"{_SERVED}.crt", lambda admin, _old: issued(admin).certificate.decode()),
        RunSql(region.name, (*inject, RELOAD), (*revert, RELOAD)),
    )


def _keys(lab: LabTopology) -> Iterator[Fault]:
    first, second, _ = lab.regions
    plan = database_of(lab.plan)

    def add_key(secret: str, key: str, file: str) -> EditSecret:
        path = _secret_path(plan, first, secret)
        return EditSecret(first.name, path, lambda _old, admin: {key: (admin.pki / "database" / file).read_bytes()})

    yield database_fault(
        "tls-ca-key-in-secret",
        f"a Secret in {first.name} contains the CA private key",
        "SEC-TLS-008",
        add_key(plan.client_secret, "ca.key", "ca-key.pem"),
        layer=Layer.HYGIENE,
    )
    yield database_fault(
        "tls-client-secret-missing",
        f"{second.name} has no Secret {plan.client_secret}",
        "SEC-TLS-009",
        Delete(second.name, _secret_path(plan, second, plan.client_secret)),
    )
    yield database_fault(
        "tls-key-world-readable",
        f"the node key in the database pod in {first.name} is world-readable",
        "SEC-TLS-010",
        EditObject(first.name, stateful_set_path(plan, first), _mount_secrets_world_readable),
        confirm=succeeds_in_container(first.name, f"test $(stat -L -c %a {plan.certificate_folder}/node.key) = 444"),
        layer=Layer.HYGIENE,
    )
    pods = f"/api/v1/namespaces/{plan.namespace(first.name)}/pods?labelSelector=app=cockroachdb"
    yield database_fault(
        "tls-root-key-mounted",
        f"the database pod in {first.name} has the client key of root",
        "SEC-TLS-008",
        SyncVolumes(first.name, pods, add_key(plan.node_secret, "client.root.key", "root-key.pem")),
        confirm=succeeds_in_container(first.name, f"test -e {plan.certificate_folder}/client.root.key"),
        layer=Layer.HYGIENE,
    )


def _mount_secrets_world_readable(stateful_set: dict[str, Any]) -> dict[str, Any]:
    volumes = [
        volume | {"secret": volume["secret"] | {"defaultMode": 0o444}} if "secret" in volume else volume
        for volume in stateful_set["spec"]["template"]["spec"]["volumes"]
    ]
    return {"spec": {"template": {"spec": {"volumes": volumes}}}}


def _authentication(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    yield database_fault(
        "tls-plaintext-accepted",
        f"the database in {first.name} accepts logins without TLS",
        "SEC-TLS-001",
        prepend_hba_rules(first.name, "hostnossl all root all trust"),
        confirm=has_hba_rule(first.name, "hostnossl", "trust"),
    )
    yield database_fault(
        "tls-plain-console",
        f"the database console in {first.name} serves plain HTTP to other regions",
        "SEC-TLS-002",
        *serve_plaintext_console(database_of(lab.plan), first, (second, third)),
        follows=ids("DB-FORM", 1, 4, 10) | {"SEC-TLS-004"},
    )
    yield database_fault(
        "tls-root-without-credentials",
        f"the database in {second.name} accepts root without a certificate or password",
        "SEC-TLS-013",
        prepend_hba_rules(second.name, "hostssl all root all trust"),
        confirm=has_hba_rule(second.name, "hostssl", "trust"),
    )
    yield database_fault(
        "tls-demonstration-user",
        "a tutorial user exists with its published password",
        "SEC-TLS-014",
        RunSql("", ("CREATE ROLE roach LOGIN PASSWORD 'Q7gc8rEdS'",), ("DROP ROLE roach",), replicated=True),
        *(prepend_hba_rules(region.name, "hostssl all roach all scram-sha-256") for region in lab.regions),
        layer=Layer.HYGIENE,
    )
    yield database_fault(
        "tls-node-certificates-unverified",
        f"the database in {second.name} does not verify node certificates",
        "SEC-TLS-015",
        WriteMemberFile(second.name, HBA_FILE, lambda *_: _TRUST_RULES),
        RunSql(second.name, ("ALTER SYSTEM SET ssl_ca_file = ''", RELOAD), ("ALTER SYSTEM RESET ssl_ca_file", RELOAD)),
        confirm=has_hba_rule(second.name, "hostssl", "trust"),
        follows={"SEC-TLS-013"},
    )


def _secret_path(plan: DatabasePlan, region: LabRegion, name: str) -> str:
    return f"/api/v1/namespaces/{plan.namespace(region.name)}/secrets/{name}"
