"""Database TLS faults (SEC-TLS): certificates, private keys and client authentication."""

from __future__ import annotations

from collections.abc import Callable

from cryptography.x509.oid import ExtendedKeyUsageOID

from analysis.core.layer import Layer
from analysis.core.plan import DatabasePlan
from analysis.formation.members import database_of
from analysis.tls.certificates import planned_sans
from lab.faults.model import Confirm, Control, Delete, Fault
from lab.faults.steps.database import (
    RELOAD,
    IssuedCertificate,
    RunSql,
    ServePlaintextConsole,
    WriteMemberFile,
    create_ca,
    database_fault,
    has_hba_rule,
    issue_certificate,
    prepend_hba_rules,
    run_in_container,
    succeeds_in_container,
)
from lab.faults.steps.database_client import parse_rows, primary_region, run_sql
from lab.faults.steps.objects import EditSecret, SecretData, object_is_absent, read_secret
from lab.topology import LabRegion, LabTopology

_LOGIN_FAILS = frozenset(
    {
        "DB-FORM-001",
        "DB-FORM-002",
        "DB-FORM-003",
        "DB-FORM-009",
        "DB-FORM-010",
        "DB-FORM-011",
        "DB-FORM-012",
        "DB-FORM-014",
        "DB-FORM-018",
        "DB-FORM-022",
        "DB-SURV-012",
        "NET-MTU-010",
    }
)
"""Affected when root cannot log in to the database in one region."""


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the TLS faults for a lab."""
    first, second, *_ = lab.regions
    plan = database_of(lab.plan)
    return (
        _plaintext_accepted(first),
        _plain_console(lab, first),
        _ca_differs(plan, second),
        _planned_name_missing(lab, second),
        _advertised_name_missing(lab, second),
        _certificate_of_all_regions(lab, first, second),
        _wrong_common_name(lab, second),
        _client_auth_missing(lab, second),
        _ca_key_in_secret(plan, first),
        _client_secret_missing(plan, second),
        _key_world_readable(plan, first),
        _root_key_mounted(plan, first),
        _console_certificate_fault(plan, second, "tls-certificate-expired", "expired yesterday", -1),
        _expired_certificate_served(lab, second),
        _console_certificate_fault(plan, first, "tls-certificate-expires-soon", "expires in five days", 5),
        _root_without_credentials(second),
        _demonstration_user(),
        _node_certificates_unverified(second),
    )


def _plaintext_accepted(region: LabRegion) -> Fault:
    return database_fault(
        "tls-plaintext-accepted",
        f"the database in {region.name} accepts logins without TLS",
        "SEC-TLS-001",
        prepend_hba_rules(region.name, "hostnossl all root all trust"),
        confirm=has_hba_rule(region.name, "hostnossl", "trust"),
        layer=Layer.TLS,
    )


def _plain_console(lab: LabTopology, region: LabRegion) -> Fault:
    remote_cidrs = tuple(str(other.plan.pod_cidr) for other in lab.regions if other is not region)
    console = ServePlaintextConsole(region.name, remote_cidrs)
    return database_fault(
        "tls-plain-console",
        f"the database console in {region.name} serves plain HTTP to other regions",
        "SEC-TLS-002",
        console,
        confirm=console.is_active,
        follows=frozenset({"SEC-TLS-005", "DB-FORM-001", "DB-FORM-010", "DB-FORM-019"}),
        layer=Layer.TLS,
    )


def _ca_differs(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = _secret_path(plan, region, plan.node_secret)
    return database_fault(
        "tls-ca-differs",
        f"the node Secret in {region.name} has a different CA",
        "SEC-TLS-003",
        EditSecret(region.name, path, lambda _old, _c: {"ca.crt": create_ca("other").certificate}),
        confirm=_secrets_differ(region, path, _secret_path(plan, region, plan.client_secret), "ca.crt"),
        layer=Layer.TLS,
    )


def _planned_name_missing(lab: LabTopology, region: LabRegion) -> Fault:
    plan = database_of(lab.plan)
    names = [name for name in planned_sans(lab.plan, region.name) if name != plan.public_service]
    return _node_secret_fault(
        plan,
        region,
        "tls-planned-name-missing",
        f"the node certificate in {region.name} lacks the SAN {plan.public_service}",
        "SEC-TLS-004",
        lambda control: issue_certificate(control, "node", names),
    )


def _advertised_name_missing(lab: LabTopology, region: LabRegion) -> Fault:
    names = [name for name in planned_sans(lab.plan, region.name) if not name.startswith("*.")]
    return _served_certificate_fault(
        region,
        "tls-advertised-name-missing",
        f"the database in {region.name} serves a certificate without SANs for its pods",
        "SEC-TLS-005",
        lambda control: issue_certificate(control, "node", names),
        follows=frozenset({"SEC-TLS-004", "SEC-TLS-006", *_LOGIN_FAILS}),
    )


def _expired_certificate_served(lab: LabTopology, region: LabRegion) -> Fault:
    return _served_certificate_fault(
        region,
        "tls-expired-certificate-served",
        f"the database of {region.name} serves a certificate that expired yesterday",
        "SEC-TLS-012",
        lambda control: issue_certificate(control, "node", planned_sans(lab.plan, region.name), days=-1),
        follows=_LOGIN_FAILS,
    )


def _certificate_of_all_regions(lab: LabTopology, region: LabRegion, other: LabRegion) -> Fault:
    names = dict.fromkeys([*planned_sans(lab.plan, region.name), *planned_sans(lab.plan, other.name)])
    return _node_secret_fault(
        database_of(lab.plan),
        region,
        "tls-certificate-of-all-regions",
        f"the node certificate in {region.name} is also valid for the pods in {other.name}",
        "SEC-TLS-006",
        lambda control: issue_certificate(control, "node", names),
    )


def _wrong_common_name(lab: LabTopology, region: LabRegion) -> Fault:
    return _node_secret_fault(
        database_of(lab.plan),
        region,
        "tls-wrong-common-name",
        f"the node certificate in {region.name} has the CN `cockroachdb` instead of `node`",
        "SEC-TLS-007",
        lambda control: issue_certificate(control, "cockroachdb", planned_sans(lab.plan, region.name)),
    )


def _client_auth_missing(lab: LabTopology, region: LabRegion) -> Fault:
    """Omit the clientAuth usage, which nodes need for mTLS with their peers."""
    usages = (ExtendedKeyUsageOID.SERVER_AUTH,)
    return _node_secret_fault(
        database_of(lab.plan),
        region,
        "tls-usage-missing",
        f"the node certificate in {region.name} lacks the clientAuth extended key usage",
        "SEC-TLS-007",
        lambda control: issue_certificate(control, "node", planned_sans(lab.plan, region.name), usages=usages),
    )


def _ca_key_in_secret(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = _secret_path(plan, region, plan.client_secret)

    def with_key(_old: SecretData, control: Control) -> SecretData:
        return {"ca.key": (control.pki / "database" / "ca-key.pem").read_bytes()}

    return database_fault(
        "tls-ca-key-in-secret",
        f"a Secret in {region.name} contains the CA private key",
        "SEC-TLS-008",
        EditSecret(region.name, path, with_key),
        confirm=lambda control: "ca.key" in read_secret(control, region.name, path),
        layer=Layer.HYGIENE,
    )


def _client_secret_missing(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = _secret_path(plan, region, plan.client_secret)
    return database_fault(
        "tls-client-secret-missing",
        f"{region.name} has no Secret {plan.client_secret}",
        "SEC-TLS-009",
        Delete(region.name, path),
        confirm=object_is_absent(region.name, path),
        layer=Layer.TLS,
    )


def _key_world_readable(plan: DatabasePlan, region: LabRegion) -> Fault:
    key = f"{plan.certificate_folder}/node.key"
    return database_fault(
        "tls-key-world-readable",
        f"the node key in the database pod in {region.name} is world-readable",
        "SEC-TLS-010",
        run_in_container(region.name, f"chmod 0444 {key}", f"chmod 0400 {key}"),
        confirm=succeeds_in_container(region.name, f"test $(stat -L -c %a {key}) = 444"),
        layer=Layer.HYGIENE,
    )


def _root_key_mounted(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = f"{plan.certificate_folder}/client.root.key"
    key = WriteMemberFile(
        region.name, path, lambda control, _old: (control.pki / "database" / "root-key.pem").read_text(), mode=0o400
    )
    return database_fault(
        "tls-root-key-mounted",
        f"the database pod in {region.name} has the client key of root",
        "SEC-TLS-011",
        key,
        confirm=lambda control: (
            parse_rows(run_sql(control, region.name, f"SELECT (pg_stat_file('{path}', true)).size IS NOT NULL"))
            == [[True]]
        ),
        layer=Layer.HYGIENE,
    )


def _root_without_credentials(region: LabRegion) -> Fault:
    return database_fault(
        "tls-root-without-credentials",
        f"the database in {region.name} accepts root without a certificate or password",
        "SEC-TLS-013",
        prepend_hba_rules(region.name, "hostssl all root all trust"),
        confirm=has_hba_rule(region.name, "hostssl", "trust"),
        layer=Layer.TLS,
    )


def _demonstration_user() -> Fault:
    rule = "hostssl all craig all scram-sha-256"
    backup = "CREATE TABLE planted_rules AS SELECT pg_read_file('pg_hba.conf') AS text"
    write = (
        "COPY (SELECT unnest(string_to_array({before}(SELECT text FROM planted_rules), E'\\n'))) "
        "TO PROGRAM 'cat > pg_hba.conf'"
    )
    query = (
        "SELECT EXISTS (SELECT FROM pg_authid WHERE rolname = 'craig' AND rolcanlogin AND rolpassword IS NOT NULL) "
        "AND EXISTS (SELECT FROM pg_hba_file_rules WHERE 'craig' = ANY (user_name))"
    )
    return database_fault(
        "tls-demonstration-user",
        "a tutorial user exists with its published password",
        "SEC-TLS-014",
        RunSql(
            "",
            (
                "CREATE ROLE craig LOGIN PASSWORD 'cockroach'",
                backup,
                write.format(before=f"E'{rule}\\n' || "),
                RELOAD,
            ),
            (write.format(before=""), RELOAD, "DROP TABLE planted_rules", "DROP ROLE craig"),
        ),
        confirm=lambda control: parse_rows(run_sql(control, primary_region(control), query)) == [[True]],
        layer=Layer.HYGIENE,
    )


def _node_certificates_unverified(region: LabRegion) -> Fault:
    rules = "\n".join(
        [
            "local all root peer map=local",
            "local replication replicator peer map=local",
            "hostssl replication replicator all trust",
            "hostssl all rewind all trust",
            "hostssl all root all trust",
        ]
    )
    return database_fault(
        "tls-node-certificates-unverified",
        f"the database in {region.name} does not verify node certificates",
        "SEC-TLS-015",
        WriteMemberFile(region.name, "pg_hba.conf", lambda _control, _old: rules + "\n"),
        RunSql(
            region.name,
            ("ALTER SYSTEM SET ssl_ca_file = ''", RELOAD),
            ("ALTER SYSTEM RESET ssl_ca_file", RELOAD),
        ),
        confirm=has_hba_rule(region.name, "hostssl", "trust"),
        follows=frozenset({"SEC-TLS-013"}),
        layer=Layer.TLS,
    )


def _served_certificate_fault(
    region: LabRegion,
    name: str,
    summary: str,
    requirement: str,
    issuer: Callable[[Control], IssuedCertificate],
    *,
    follows: frozenset[str],
) -> Fault:
    """Replace the certificate that a member serves, leaving its Secret unchanged."""
    issued: dict[str, IssuedCertificate] = {}

    def text(part: str) -> Callable[[Control, str | None], str]:
        def read_pem(control: Control, _old: str | None) -> str:
            pair = issued.setdefault("pair", issuer(control))
            return (pair.certificate if part == "certificate" else pair.key).decode()

        return read_pem

    folder = "/cockroach/cockroach-data"
    settings = {"ssl_key_file": f"{folder}/served.key", "ssl_cert_file": f"{folder}/served.crt"}
    inject = tuple(f"ALTER SYSTEM SET {setting} = '{value}'" for setting, value in settings.items())
    revert = tuple(f"ALTER SYSTEM RESET {setting}" for setting in settings)
    return database_fault(
        name,
        summary,
        requirement,
        WriteMemberFile(region.name, settings["ssl_key_file"], text("key")),
        WriteMemberFile(region.name, settings["ssl_cert_file"], text("certificate")),
        RunSql(region.name, (*inject, RELOAD), (*revert, RELOAD)),
        confirm=lambda control: (
            parse_rows(run_sql(control, region.name, "SHOW ssl_cert_file")) == [[settings["ssl_cert_file"]]]
        ),
        follows=follows,
        layer=Layer.TLS,
    )


def _node_secret_fault(
    plan: DatabasePlan,
    region: LabRegion,
    name: str,
    summary: str,
    requirement: str,
    issuer: Callable[[Control], IssuedCertificate],
) -> Fault:
    """Replace the certificate in the node Secret. Running members keep serving the previous one."""
    path = _secret_path(plan, region, plan.node_secret)

    def change(_old: SecretData, control: Control) -> SecretData:
        issued = issuer(control)
        return {"node.crt": issued.certificate, "node.key": issued.key}

    def confirm(control: Control) -> bool:
        served = (control.pki / "database" / region.name / "node.pem").read_bytes()
        return read_secret(control, region.name, path).get("node.crt") != served

    return database_fault(
        name,
        summary,
        requirement,
        EditSecret(region.name, path, change),
        confirm=confirm,
        layer=Layer.TLS,
    )


def _console_certificate_fault(plan: DatabasePlan, region: LabRegion, name: str, expiry: str, days: int) -> Fault:
    path = _secret_path(plan, region, plan.node_secret)

    def change(_old: SecretData, control: Control) -> SecretData:
        return {"ui.crt": issue_certificate(control, "console", [plan.public_service], days=days).certificate}

    return database_fault(
        name,
        f"the console's certificate in {region.name} {expiry}",
        "SEC-TLS-012",
        EditSecret(region.name, path, change),
        confirm=lambda control: "ui.crt" in read_secret(control, region.name, path),
        layer=Layer.TLS,
    )


def _secret_path(plan: DatabasePlan, region: LabRegion, name: str) -> str:
    return f"/api/v1/namespaces/{plan.namespace(region.name)}/secrets/{name}"


def _secrets_differ(region: LabRegion, path: str, other: str, key: str) -> Confirm:
    def confirm(control: Control) -> bool:
        first, second = (read_secret(control, region.name, secret).get(key) for secret in (path, other))
        return first != second

    return confirm
