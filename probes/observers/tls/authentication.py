"""Attempt TLS handshakes and logins at every database pod from every region.

One probe pod per region makes all attempts in a single agent run. At each database pod, a control login with the
credentials of `database.access` precedes and follows the attempts that must fail.
"""

import base64
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from meshproof.analysis.formation.members import client_regions, database_of
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import register
from meshproof.model.facts import COCKROACHDB, DatabasePort, Gap, Login, LoginKind, PresentedChain
from meshproof.model.fleet import Capability, DatabaseAccess
from meshproof.model.plan import DatabasePlan
from meshproof.probes.messages import Handshake, HandshakesResult, HandshakeTarget
from meshproof.probes.observers.database_pods import MemberPod
from meshproof.probes.observers.tls.certificates import (
    HTTP2_PREFACE,
    HTTP2_SETTINGS,
    ClientCredential,
    describe_certificates,
    forged_credential,
)
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

TIMEOUT_S = 5.0
EXEC_TIMEOUT = timedelta(seconds=45)
PARTS = ("presented", "logins")

NODE = "node"
"""The common name of a node's certificate."""

REPLICATOR = "replicator"
"""The stand-in's replication user."""

DEMO_USERS = ("craig", "cockroach")
PUBLISHED_PASSWORD = "cockroach"  # noqa: S105 - from public tutorials
LOGIN_DATABASE = "postgres"
"""Exists by default in both engines."""

CONSOLE_PATHS = {COCKROACHDB: "/_status/vars"}
DEFAULT_CONSOLE_PATH = "/metrics"
"""Paths that need TLS but no login. `/health` is unsuitable: CockroachDB also serves it over plain HTTP."""

UNRELATED_SQLSTATES = ("53", "57P03", "58", "XX")
"""SQLSTATE prefixes unrelated to authentication: insufficient resources, starting up, system and internal errors."""


@dataclass(frozen=True)
class LoginCredentials:
    """Valid and forged credentials. They must never appear in an argv, log, fact or report."""

    user: str
    authorized: ClientCredential | None
    password: str
    forged_user: ClientCredential
    forged_node: ClientCredential
    ca_pem: str


@dataclass(frozen=True)
class HandshakeProbe:
    """A handshake in which the server's certificate is verified for a name."""

    member: MemberPod
    port: DatabasePort
    name: str


@dataclass(frozen=True)
class LoginProbe:
    """A login to attempt, or a plain HTTP request on the console port."""

    member: MemberPod
    port: DatabasePort
    attempt: LoginKind
    user: str


AuthProbe: TypeAlias = HandshakeProbe | LoginProbe


def observe_authentication(
    clusters: Clusters,
    probe_set: ProbeSet,
    members: Sequence[MemberPod],
    trusted: Sequence[x509.Certificate],
    console_cas: Sequence[x509.Certificate] = (),
) -> tuple[tuple[PresentedChain, ...], tuple[Login, ...], tuple[Gap, ...]]:
    """Run all handshakes and logins from every region. Probe errors become gaps."""
    plan, access = database_of(clusters.fleet.plan), clusters.fleet.database
    if Capability.SECRETS not in clusters.fleet.effective_capabilities:
        access = None  # whoever may exec into a probe pod could read the credentials there
    addressable = [member for member in members if member.address is not None]
    gaps = [
        Gap(member.region, f"{member.namespace}/{member.name}", "the pod has no address", PARTS)
        for member in members
        if member.address is None
    ]
    if not addressable:
        return (), (), tuple(gaps)
    try:
        credentials = load_credentials(access or DatabaseAccess(user=NODE, ca_file=""), trusted)
    except OSError as error:
        return (), (), (*gaps, Gap.of("", "credentials of the database", error, PARTS))
    sources = {pod.region: pod for pod in reversed(probe_set.clients())}
    gaps += [
        Gap.of(region, "database login probes", probe_set.absence(region), PARTS)
        for region in clusters.regions
        if region not in sources
    ]
    probes = {region: list(plan_auth_probes(clusters, plan, region, addressable, credentials)) for region in sources}
    if access is None:  # a rejected login proves nothing without the control login, so none is attempted
        probes = {
            region: [
                probe for probe in planned if isinstance(probe, HandshakeProbe) or probe.port is DatabasePort.CONSOLE
            ]
            for region, planned in probes.items()
        }

    def work(cluster: Cluster, pod: ProbePod) -> HandshakesResult:
        targets = [build_target(probe, plan, credentials) for probe in probes[pod.region]]
        return run_operation(cluster, pod, ops.authenticate(timeout=TIMEOUT_S, targets=targets), within=EXEC_TIMEOUT)

    presented: list[PresentedChain] = []
    logins: list[Login] = []
    for pod, response in clusters.each(sources.values(), lambda pod: pod.region, work):
        if isinstance(response, ProbeError):
            gaps.append(Gap.of(pod.region, "database login probes", response, PARTS))
            continue
        for probe, result in zip(probes[pod.region], response["targets"], strict=True):
            if isinstance(probe, HandshakeProbe):
                presented.append(parse_handshake(pod.region, probe, result, (*trusted, *console_cas)))
            else:
                logins.append(parse_login(pod.region, probe, result))
    return tuple(presented), tuple(logins), tuple(gaps)


def load_credentials(access: DatabaseAccess, trusted: Sequence[x509.Certificate]) -> LoginCredentials:
    """Load the declared credentials and forge untrusted ones. Raises OSError if a file is unreadable."""

    def text(file: str | None) -> str:
        return Path(file).read_text(encoding="utf-8") if file else ""

    authorized = ClientCredential(text(access.certificate), text(access.key)) if access.certificate else None
    return LoginCredentials(
        access.user,
        authorized,
        register(text(access.password).rstrip("\n")),
        forged_credential(trusted[0], access.user),
        forged_credential(trusted[0], NODE),
        "".join(ca.public_bytes(Encoding.PEM).decode("ascii") for ca in trusted),
    )


def plan_auth_probes(
    clusters: Clusters, plan: DatabasePlan, source: str, members: Sequence[MemberPod], credentials: LoginCredentials
) -> Iterator[AuthProbe]:
    """Yield the probes to run from a region, where policy admits its clients. A control login is first and last."""
    design = clusters.fleet.plan
    for member in members:
        sql_clients = client_regions(design, member.region, plan.sql_port)
        console_clients = client_regions(design, member.region, plan.console_port)
        if source in sql_clients:
            yield LoginProbe(member, DatabasePort.SQL, LoginKind.AUTHORIZED, credentials.user)
        if source in _preferably_remote(sql_clients, member):
            yield HandshakeProbe(member, DatabasePort.SQL, member.fqdn)
        if source in _preferably_remote(console_clients, member):
            yield HandshakeProbe(member, DatabasePort.CONSOLE, member.fqdn)
        if source in sql_clients and source != member.region:
            # A certificate that is valid for the source region's name could impersonate that region's nodes.
            yield HandshakeProbe(member, DatabasePort.SQL, plan.pod_fqdn(source, f"{plan.service_in(source)}-0"))
        if source in console_clients:
            yield LoginProbe(member, DatabasePort.CONSOLE, LoginKind.PLAINTEXT, "")
        if source not in sql_clients:
            continue
        for attempt in (LoginKind.PLAINTEXT, LoginKind.WITHOUT_CREDENTIALS, LoginKind.FOREIGN_CERTIFICATE):
            yield LoginProbe(member, DatabasePort.SQL, attempt, credentials.user)
        for user in DEMO_USERS:
            yield LoginProbe(member, DatabasePort.SQL, LoginKind.PUBLISHED_PASSWORD, user)
        if plan.engine == COCKROACHDB:
            yield LoginProbe(member, DatabasePort.RPC, LoginKind.FOREIGN_NODE, NODE)
            if credentials.authorized:  # the control: TLS on the RPC port accepts any certificate of the CA
                yield LoginProbe(member, DatabasePort.RPC, LoginKind.AUTHORIZED, credentials.user)
        else:
            yield LoginProbe(member, DatabasePort.SQL, LoginKind.FOREIGN_NODE, REPLICATOR)
        yield LoginProbe(member, DatabasePort.SQL, LoginKind.AUTHORIZED, credentials.user)


def _preferably_remote(regions: Sequence[str], member: MemberPod) -> Sequence[str]:
    return [region for region in regions if region != member.region] or regions


def build_target(probe: AuthProbe, plan: DatabasePlan, credentials: LoginCredentials) -> HandshakeTarget:
    """Encode a probe as a target of the agent's request."""
    sql = probe.port is DatabasePort.SQL
    target: HandshakeTarget = {
        "address": str(probe.member.address),
        "port": plan.sql_port if sql else plan.console_port,
        "name": probe.member.fqdn,
        "upgrade": sql,
        "protocols": [] if sql else ["h2", "http/1.1"],
    }
    if isinstance(probe, HandshakeProbe):
        return {**target, "name": probe.name, "ca": credentials.ca_pem}
    if probe.attempt is LoginKind.PLAINTEXT and not sql:
        return {**target, "plain": True, "request": base64.b64encode(console_request(probe, plan)).decode()}
    login: HandshakeTarget = {**target, "startup": {"user": probe.user, "database": LOGIN_DATABASE}}
    if probe.attempt is LoginKind.PLAINTEXT:
        return {**login, "plain": True, "upgrade": False}
    if probe.attempt is LoginKind.FOREIGN_NODE:
        return _with_certificate(_as_inter_node(target, plan), credentials.forged_node)
    if probe.port is DatabasePort.RPC:
        return _with_certificate(_as_inter_node(target, plan), credentials.authorized)
    if probe.attempt is LoginKind.FOREIGN_CERTIFICATE:
        return _with_certificate(login, credentials.forged_user)
    if probe.attempt is LoginKind.PUBLISHED_PASSWORD:
        return {**login, "password": PUBLISHED_PASSWORD}
    if probe.attempt is LoginKind.AUTHORIZED and credentials.authorized is None:
        # Send the real password only to a verified server.
        return {**login, "password": credentials.password, "ca": credentials.ca_pem}
    return _with_certificate(login, credentials.authorized) if probe.attempt is LoginKind.AUTHORIZED else login


def _with_certificate(target: HandshakeTarget, credential: ClientCredential | None) -> HandshakeTarget:
    return {**target, "certificate": credential.certificate, "key": credential.key} if credential else target


def _as_inter_node(target: HandshakeTarget, plan: DatabasePlan) -> HandshakeTarget:
    """Inter-node traffic is gRPC (CockroachDB) or streaming replication (PostgreSQL)."""
    if plan.engine == COCKROACHDB:
        request = base64.b64encode(HTTP2_PREFACE).decode("ascii")
        return {**target, "port": plan.rpc_port, "upgrade": False, "protocols": ["h2"], "request": request}
    return {**target, "startup": {"user": REPLICATOR, "replication": "true"}}


def console_request(probe: LoginProbe, plan: DatabasePlan) -> bytes:
    """Build the plain HTTP request for the metrics endpoint."""
    path = CONSOLE_PATHS.get(plan.engine, DEFAULT_CONSOLE_PATH)
    return f"GET {path} HTTP/1.1\r\nHost: {probe.member.fqdn}\r\nConnection: close\r\n\r\n".encode("ascii")


def parse_handshake(
    source: str, probe: HandshakeProbe, result: Handshake, trusted: Sequence[x509.Certificate]
) -> PresentedChain:
    """Convert the agent's handshake result to a fact."""
    chain = [x509.load_der_x509_certificate(base64.b64decode(der)) for der in result.get("chain", ())]
    if result["outcome"] != "open":
        verified, detail = None, connect_error(result)
    elif result.get("secured"):
        verified, detail = True, ""
    elif "verify_error" in result:
        verified, detail = False, result["verify_error"]
    else:
        verified, detail = (
            False,
            ssl_request_error(result) or result.get("alert") or result.get("detail") or "connection closed",
        )
    return PresentedChain(
        source=source,
        region=probe.member.region,
        pod=probe.member.name,
        port=probe.port,
        name=probe.name,
        chain=tuple(describe_certificates(chain, trusted)),
        verified=verified,
        version=result.get("protocol") or "",
        detail=detail,
    )


def parse_login(source: str, probe: LoginProbe, result: Handshake) -> Login:
    """Convert the agent's login result to a fact."""
    if result["outcome"] != "open":
        accepted, detail = None, connect_error(result)
    elif "response" in result:
        accepted, detail = classify_http_response(result)
    else:
        accepted, detail = classify_sql_login(result, plain=probe.attempt is LoginKind.PLAINTEXT)
    member = probe.member
    return Login(
        source=source,
        region=member.region,
        pod=member.name,
        port=probe.port,
        attempt=probe.attempt,
        user=probe.user,
        accepted=accepted,
        detail=detail,
    )


def classify_sql_login(result: Handshake, *, plain: bool) -> tuple[bool | None, str]:
    """Return (accepted, detail) for an SQL login; `accepted` is None for a failure unrelated to authentication."""
    methods, code = result.get("auth_methods", []), result.get("code", "")
    message = f"{code} {result.get('message', '')}".strip()
    if result.get("ready"):
        return True, "logged in"
    if plain and (methods or result.get("authenticated")):
        return True, f"proceeds to {methods[0] if methods else 'a login'} without TLS"
    if "alert" in result:
        return False, result["alert"]
    if code and not code.startswith(UNRELATED_SQLSTATES):
        # An error after AuthenticationOk still counts as accepted, except class 28 (invalid authorization).
        accepted = bool(result.get("authenticated")) and not code.startswith("28")
        return accepted, message
    if code or "verify_error" in result or ssl_request_error(result):
        return None, message or result.get("verify_error") or ssl_request_error(result)
    if result.get("closed"):
        return False, result.get("detail") or "connection closed"
    return None, result.get("detail") or f"login stalled; authentication requested: {', '.join(methods) or 'none'}"


def classify_http_response(result: Handshake) -> tuple[bool | None, str]:
    """Return (accepted, detail) for an HTTP request. Only status 200 or an HTTP/2 SETTINGS frame counts as accepted."""
    received = base64.b64decode(result["response"])
    if received[3:4] == bytes([HTTP2_SETTINGS]):
        return True, "HTTP/2 response"
    if received.startswith(b"HTTP/1."):
        line = received.split(b"\r\n")[0].decode("ascii", "replace")
        return line.split()[1:2] == ["200"], line
    if result.get("closed"):
        return False, "connection closed"
    return (False, "non-HTTP response") if received else (None, "no response")


def ssl_request_error(result: Handshake) -> str:
    """Describe a declined SSLRequest; return "" if it was accepted or not sent."""
    response = result.get("declined")
    return "" if response is None else f"the server has no TLS support (SSLRequest returned {response!r})"


def connect_error(result: Handshake) -> str:
    """Describe a failed TCP connection."""
    return f"TCP {result['outcome']}: {result.get('detail', '')}"
