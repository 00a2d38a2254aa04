"""Verify the certificates that database pods serve, and that the pods reject unauthorized clients (SEC-TLS).

A broken server rejects every client, so a rejection counts only if the control login succeeds at the same pod from the
same region.
"""

from collections.abc import Iterable, Iterator, Sequence

from meshproof import Finding, Plan, PodRef, RegionRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.formation.certificate_names import chains_to
from meshproof.analysis.formation.connections import client_regions, closed_port_gap
from meshproof.analysis.formation.members import database_of
from meshproof.model.facts import (
    COCKROACHDB,
    DatabasePort,
    Login,
    LoginKind,
    PresentedChain,
    Tls,
)
from meshproof.model.formatting import grouped, pluralize
from meshproof.model.measurements import format_values
from meshproof.suites import skips


@requirement("SEC-TLS-001", skip_if=[skips.SQL_PORT_CLOSED])
def test_plaintext_is_rejected(plan: Plan, tls: Tls) -> Verdict:
    """Verify that the SQL port rejects plaintext logins."""
    database = database_of(plan)
    return _check_logins_rejected(
        plan,
        tls,
        (LoginKind.PLAINTEXT,),
        expected=f"port {database.sql_port} of every database pod rejects logins without TLS",
        cause="TLS is disabled or optional",
    )


@requirement("SEC-TLS-002", skip_if=[skips.HTTP_PORT_CLOSED])
def test_console_requires_https(plan: Plan, tls: Tls) -> Verdict:
    """Verify that the console port requires TLS, and has a server certificate from the CA declared for it."""
    database = database_of(plan)
    expected = f"port {database.console_port} requires HTTPS and presents a certificate from the CA declared for it"
    handshakes = [handshake for handshake in tls.presented if handshake.port is DatabasePort.CONSOLE]
    plain = [login for login in tls.logins if login.port is DatabasePort.CONSOLE]
    declared = _with_declared_ca(tls, handshakes)
    return conclude(
        expected=expected,
        examined=sum(bool(handshake.chain) for handshake in handshakes),
        what="TLS handshakes with the console port",
        measured=format_values(
            f"{handshake.version} issued by {handshake.chain[0].issuer}" for handshake in handshakes if handshake.chain
        ),
        violations=_insecure_consoles(tls, declared, plain),
        gaps=_console_gaps(plan, tls, handshakes, plain),
        remarks=list(_console_remarks(tls, handshakes, declared)),
    )


def _with_declared_ca(tls: Tls, handshakes: list[PresentedChain]) -> list[PresentedChain]:
    """Return the console port's TLS handshakes for which the expected CA is known.

    Those are all of them if `console_ca_file` is set, and otherwise those that presented a node certificate.
    """
    if tls.console_cas:
        return handshakes
    return [handshake for handshake in handshakes if not _is_separate(tls, handshake)]


def _console_gaps(plan: Plan, tls: Tls, handshakes: list[PresentedChain], plain: list[Login]) -> Iterator[Finding]:
    for handshake in handshakes:
        if handshake.verified is None:
            subject = _pod(handshake) + f", console port, from {handshake.source}"
            yield Finding(subject, "a certificate to be presented", handshake.detail)
    for login in plain:
        if login.accepted is None:
            yield Finding(_pod(login), "a response to plain HTTP, or a closed connection", login.detail)
    probed = {handshake.region for handshake in handshakes}
    yield from _coverage_gaps(plan, tls, probed, [database_of(plan).console_port])
    yield from gap_findings(gap for gap in tls.gaps if "console_cas" in gap.parts)


def _is_separate(tls: Tls, handshake: PresentedChain) -> bool:
    """Return whether a handshake presented a certificate that no database pod presents on its SQL port."""
    sql_chains = [other.chain for other in tls.presented if other.port is DatabasePort.SQL]
    of_nodes = {chain[0].fingerprint for chain in sql_chains if chain}
    return bool(handshake.chain) and handshake.chain[0].fingerprint not in of_nodes


def _console_defect(tls: Tls, handshake: PresentedChain) -> str:
    """Return why a client would reject a console port's TLS handshake, or "". Host names are not checked.

    The name under which browsers reach the port is unknown.
    """
    if not handshake.chain:
        return f"TLS handshake failed: {handshake.detail}" if handshake.verified is False else ""
    if not handshake.chain[0].server and _is_separate(tls, handshake):
        return f"the client certificate of {handshake.chain[0].subject}, which lacks serverAuth"
    trusted = tls.console_cas or tls.trusted_cas
    if not chains_to(handshake.chain, {ca.key for ca in trusted}):
        return f"certificate issued by an untrusted CA ({handshake.chain[-1].issuer})"
    return ""


def _console_remarks(tls: Tls, handshakes: list[PresentedChain], declared: list[PresentedChain]) -> Iterator[str]:
    """Yield one remark per defect of the console certificates (ui.crt) whose CA the environment file does not name.

    These defects are not violations, because they do not affect SQL connections.
    """
    separate = [handshake for handshake in handshakes if handshake not in declared]
    for defect, affected in grouped((_console_defect(tls, handshake), handshake) for handshake in separate).items():
        if not defect:
            continue
        advice = "to verify it, set database.access.console_ca_file"
        if not affected[0].chain[0].server:
            advice = "browsers and scrapers reject it, so use a server certificate (the operator's httpSecretName)"
        yield f"ui.crt of {pluralize(len(set(map(_pod, affected))), 'pod')}: {defect}; {advice}"


def _insecure_consoles(tls: Tls, handshakes: Iterable[PresentedChain], plain: Iterable[Login]) -> list[Finding]:
    """Return one finding per pod that fails the handshake, has an untrusted certificate or serves plain HTTP."""
    violations: dict[tuple[str, str], Finding] = {}
    for handshake in handshakes:
        if defect := _console_defect(tls, handshake):
            finding = Finding(_pod(handshake), "a certificate from the planned CA", defect)
            violations[handshake.region, handshake.pod] = finding
    for login in plain:
        if login.accepted:
            finding = Finding(_pod(login), "no metrics without TLS", f"served over plain HTTP: {login.detail}")
            violations.setdefault((login.region, login.pod), finding)
    return list(violations.values())


@requirement("SEC-TLS-013", skip_if=[skips.SQL_PORT_CLOSED])
def test_login_requires_credentials(plan: Plan, tls: Tls) -> Verdict:
    """Verify that logins without valid credentials are rejected."""
    return _check_logins_rejected(
        plan,
        tls,
        (LoginKind.WITHOUT_CREDENTIALS, LoginKind.FOREIGN_CERTIFICATE),
        expected="the declared user cannot log in without credentials, or with a certificate from an untrusted CA",
        cause="an HBA rule uses the method `trust` (pg_hba.conf, server.host_based_authentication.configuration)",
    )


@requirement("SEC-TLS-014", skip_if=[skips.SQL_PORT_CLOSED])
def test_published_passwords_are_rejected(plan: Plan, tls: Tls) -> Verdict:
    """Verify that demo users cannot log in with their published password."""
    expected = "the demo users of public tutorials cannot log in with their published password"
    unread = gap_findings(tls.gaps_naming("demo_users"))
    sought = ", ".join(tls.sought_users)
    if unread or tls.demo_users == ():
        return conclude(
            expected=expected,
            examined=0 if unread else 1,
            what="lists of the database's users",
            measured=f"none of the users {sought} exists, so no password was tried",
            violations=(),
            gaps=unread,
        )
    return _check_logins_rejected(
        plan,
        tls,
        (LoginKind.PUBLISHED_PASSWORD,),
        expected=expected,
        cause="the user and password were copied from a tutorial",
        remarks=[f"looked for the users {sought}"],
    )


@requirement("SEC-TLS-015", skip_if=[skips.SQL_PORT_CLOSED, skips.RPC_PORT_CLOSED])
def test_untrusted_nodes_are_rejected(plan: Plan, tls: Tls) -> Verdict:
    """Verify that inter-node mTLS rejects a certificate from an untrusted CA."""
    database = database_of(plan)
    protocol = "RPC" if database.engine == COCKROACHDB else "replication"
    return _check_logins_rejected(
        plan,
        tls,
        (LoginKind.FOREIGN_NODE,),
        expected=f"{protocol} connections with a node certificate from an untrusted CA are rejected",
        cause="node certificates are not verified, or an additional CA is trusted",
    )


def _check_logins_rejected(
    plan: Plan, tls: Tls, attempts: tuple[LoginKind, ...], *, expected: str, cause: str, remarks: Sequence[str] = ()
) -> Verdict:
    logins = [login for login in tls.logins if login.attempt in attempts and login.port is not DatabasePort.CONSOLE]
    ports = [database_of(plan).sql_port]
    if LoginKind.FOREIGN_NODE in attempts:
        ports.append(database_of(plan).rpc_port)
    violations: dict[tuple[str, str, LoginKind, str], Finding] = {}
    gaps: list[Finding] = []
    for login in logins:
        if login.accepted:
            key = (login.region, login.pod, login.attempt, login.user)
            observed = f"{_describe_client(login)} is accepted from {login.source}: {login.detail}"
            violations.setdefault(
                key, Finding(_pod(login), f"rejection of {_describe_client(login)}", observed, cause=cause)
            )
        elif login.accepted is None:
            gaps.append(Finding(_pod(login), f"a login result for {_describe_client(login)}", login.detail))
    return conclude(
        expected=expected,
        examined=len(logins),
        what="unauthorized login attempts",
        measured=format_values(map(_describe_client, logins), "control logins succeeded; rejected"),
        violations=violations.values(),
        gaps=[
            *gaps,
            *_control_gaps(tls, logins),
            *_coverage_gaps(plan, tls, {login.region for login in logins}, ports),
        ],
        remarks=remarks,
    )


def _control_gaps(tls: Tls, logins: list[Login]) -> Iterator[Finding]:
    authorized = _control_logins(tls, {DatabasePort.SQL, *(login.port for login in logins)})
    for key in dict.fromkeys((login.source, login.region, login.pod) for login in logins):
        source, region, pod = key
        subject, expected = PodRef(region, pod) + f", from {source}", "a successful control login"
        controls = authorized.get(key, [])
        failed = next((login for login in controls if not login.accepted), None)
        if failed is not None:
            yield Finding(subject, expected, failed.detail)
        elif not controls:
            yield Finding(subject, expected, "control login not attempted")


def _control_logins(tls: Tls, ports: set[DatabasePort]) -> dict[tuple[str, str, str], list[Login]]:
    """Return the logins with valid credentials by source, region and pod."""
    controls = (login for login in tls.logins if login.attempt is LoginKind.AUTHORIZED and login.port in ports)
    return grouped(((login.source, login.region, login.pod), login) for login in controls)


def _describe_client(login: Login) -> str:
    return {
        LoginKind.PLAINTEXT: "a client without TLS",
        LoginKind.WITHOUT_CREDENTIALS: f"{login.user} without certificate or password",
        LoginKind.FOREIGN_CERTIFICATE: f"{login.user} with a certificate from an untrusted CA",
        LoginKind.PUBLISHED_PASSWORD: f"{login.user} with the published password",
        LoginKind.FOREIGN_NODE: "a node with a certificate from an untrusted CA",
    }.get(login.attempt, login.user)


def _coverage_gaps(plan: Plan, tls: Tls, probed: set[str], ports: list[int]) -> list[Finding]:
    unprobed = []
    for name in (region.name for region in plan.regions if region.name not in probed):
        subject = "database pods of " + RegionRef(name)
        if closed := [port for port in ports if not client_regions(plan, name, port)]:
            unprobed.append(closed_port_gap(subject, closed[0]))
        else:
            unprobed.append(Finding(subject, "a connection attempt", "not probed"))
    return gap_findings(tls.gaps, "presented", "logins") or unprobed


def _pod(fact: PresentedChain | Login) -> str:
    return PodRef(fact.region, fact.pod)
