"""Attempt TLS handshakes and logins at every database pod from every region.

One probe pod per region makes the attempts that must fail in a single agent run. A control login precedes and follows
them. The runner makes it through a tunnel, because whoever may exec into a probe pod could read credentials there.
"""

import base64
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from meshproof.analysis.formation.members import client_regions, database_of
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import register
from meshproof.model.facts import COCKROACHDB, DatabasePort, Gap, Login, LoginKind, PresentedChain, Tls
from meshproof.model.fleet import DatabaseAccess
from meshproof.model.plan import DatabasePlan, Plan
from meshproof.probes.agent.authentication import attempt_login
from meshproof.probes.database.interface import DatabaseError, Dialer
from meshproof.probes.database.tunnel import Tunnels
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
CONTROL_TIMEOUT = timedelta(seconds=10)
"""Longer, because a control login also crosses the API server."""

EXEC_TIMEOUT = timedelta(seconds=45)
PARTS = ("presented", "logins")

NODE = "node"
"""The common name of a node's certificate."""

REPLICATOR = "replicator"
"""The stand-in's replication user."""

DEMO_USERS = ("craig", "cockroach")
PUBLISHED_PASSWORD = "cockroach"  # noqa: S105 - from public tutorials
FIND_USERS = "SELECT rolname FROM pg_catalog.pg_roles WHERE rolname IN (%s, %s)"
"""Any user may read this view, in both engines."""

LOGIN_DATABASE = "postgres"
"""Exists by default in both engines."""

CONSOLE_PATHS = {COCKROACHDB: "/_status/vars"}
DEFAULT_CONSOLE_PATH = "/metrics"
"""Paths that need TLS but no login. `/health` is unsuitable: CockroachDB also serves it over plain HTTP."""

UNRELATED_SQLSTATES = ("53", "57P03", "58", "XX")
"""SQLSTATE prefixes unrelated to authentication: insufficient resources, starting up, system and internal errors."""


@dataclass(frozen=True)
class LoginCredentials:
    """Valid and forged credentials. They must never appear in an argv, log, fact or report.

    Attributes:
        key_files: the paths of the user's certificate and key on the runner; None for a login by password.
    """

    user: str
    key_files: tuple[str, str] | None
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
Route: TypeAlias = tuple[str, MemberPod]
"""The region of a client, and the pod at which it logs in."""


def observe_authentication(
    clusters: Clusters,
    probe_set: ProbeSet,
    facts: Tls,
    members: Sequence[MemberPod],
    trusted: Sequence[x509.Certificate],
    console_cas: Sequence[x509.Certificate] = (),
) -> Tls:
    """Add the handshakes and logins of every region to `facts`. Probe errors become gaps."""
    design, access = clusters.fleet.plan, clusters.fleet.database
    plan = database_of(design)
    addressable = [member for member in members if member.address is not None]
    gaps = list(facts.gaps)
    gaps += (
        Gap(member.region, f"{member.namespace}/{member.name}", "the pod has no address", PARTS)
        for member in members
        if member.address is None
    )
    if not addressable:
        return replace(facts, gaps=tuple(gaps))
    try:
        credentials = load_credentials(access or DatabaseAccess(user=NODE, ca_file=""), trusted)
    except OSError as error:
        return replace(facts, gaps=(*gaps, Gap.of("", "credentials of the database", error, PARTS)))
    sources = {pod.region: pod for pod in reversed(probe_set.clients())}
    gaps += [
        Gap.of(region, "database login probes", probe_set.absence(region), PARTS)
        for region in clusters.regions
        if region not in sources
    ]
    probes = {region: list(plan_handshakes(design, region, addressable)) for region in sources}
    # A rejected login proves nothing without the control login, so none is attempted without `database.access`.
    routes = choose_routes(design, sorted(sources), addressable) if access else []
    with closing(Tunnels(clusters, probe_set)) as tunnels:
        before = _control_logins(tunnels, plan, routes, credentials)
        working = [route for route, controls in before.items() if controls[0].accepted]
        demo_users = _find_demo_users(tunnels, plan, access, working, gaps) if access else None
        for source, member in routes:
            probes[source] += plan_rejected_logins(plan, member, credentials.user, demo_users or ())
        results = list(_run_in_pods(clusters, sources, probes, credentials, gaps))
        after = _control_logins(tunnels, plan, working, credentials)
    presented = []
    logins = [login for controls in before.values() for login in controls]
    for source, probe, result in results:
        if isinstance(probe, HandshakeProbe):
            presented.append(parse_handshake(source, probe, result, (*trusted, *console_cas)))
        else:
            logins.append(parse_login(source, probe, result))
    logins += (login for controls in after.values() for login in controls)
    return replace(facts, presented=tuple(presented), logins=tuple(logins), demo_users=demo_users, gaps=tuple(gaps))


def _run_in_pods(
    clusters: Clusters,
    sources: Mapping[str, ProbePod],
    probes: Mapping[str, Sequence[AuthProbe]],
    credentials: LoginCredentials,
    gaps: list[Gap],
) -> Iterator[tuple[str, AuthProbe, Handshake]]:
    """Yield each probe with its source region and its result."""
    plan = database_of(clusters.fleet.plan)

    def work(cluster: Cluster, pod: ProbePod) -> HandshakesResult:
        targets = [build_target(probe, plan, credentials) for probe in probes[pod.region]]
        return run_operation(cluster, pod, ops.authenticate(timeout=TIMEOUT_S, targets=targets), within=EXEC_TIMEOUT)

    for pod, response in clusters.each(sources.values(), lambda pod: pod.region, work):
        if isinstance(response, ProbeError):
            gaps.append(Gap.of(pod.region, "database login probes", response, PARTS))
            continue
        for probe, result in zip(probes[pod.region], response["targets"], strict=True):
            yield pod.region, probe, result


def _control_logins(
    tunnels: Tunnels, plan: DatabasePlan, routes: Sequence[Route], credentials: LoginCredentials
) -> dict[Route, list[Login]]:
    """Log in from the runner on each route. The first login of a route is that on the SQL port."""
    ports = [DatabasePort.SQL]
    if plan.engine == COCKROACHDB and credentials.key_files:  # TLS on the RPC port accepts any certificate of the CA
        ports.append(DatabasePort.RPC)

    def log_in(route: Route) -> list[Login]:
        source, member = route
        probes = (LoginProbe(member, port, LoginKind.AUTHORIZED, credentials.user) for port in ports)
        targets = ((probe, build_target(probe, plan, credentials)) for probe in probes)
        return [_log_in_through(tunnels, source, probe, target) for probe, target in targets]

    if routes:
        tunnels.start()
    return dict(map_concurrently(log_in, routes))


def _log_in_through(dialer: Dialer, source: str, probe: LoginProbe, target: HandshakeTarget) -> Login:
    address, port = dialer.forward(source, target["address"], target["port"])
    seconds = CONTROL_TIMEOUT.total_seconds()
    result = attempt_login({**target, "address": address, "port": port}, seconds, time.monotonic() + seconds)
    login = parse_login(source, probe, result)
    error = dialer.last_error(source, target["address"], target["port"])
    if error and not login.accepted:  # the runner sees only that the tunnel closed the connection
        return replace(login, accepted=None, detail=error)
    return login


def _find_demo_users(
    dialer: Dialer, plan: DatabasePlan, access: DatabaseAccess, routes: Sequence[Route], gaps: list[Gap]
) -> tuple[str, ...] | None:
    """Return those of `DEMO_USERS` that exist, from the first pod that answers; None, with a gap, if none does."""
    from meshproof.probes.database import session  # psycopg is slow to load, and every process imports the observers

    parameters = session.login_parameters(access) | {"dbname": LOGIN_DATABASE}
    failure: object = "no control login succeeded"
    for source, member in routes:
        endpoint = dialer.forward(source, str(member.address), plan.sql_port)
        deadline = time.monotonic() + CONTROL_TIMEOUT.total_seconds()
        try:
            connection = session.open_connection(parameters, member.fqdn, endpoint, deadline)
            with closing(session.SqlSession(connection)) as sql:
                return tuple(sorted(name for (name,) in sql.query(FIND_USERS, DEMO_USERS, within=CONTROL_TIMEOUT)))
        except DatabaseError as error:
            failure = error
    gaps.append(Gap.of("", "the database's users", failure, ("demo_users",)))
    return None


def load_credentials(access: DatabaseAccess, trusted: Sequence[x509.Certificate]) -> LoginCredentials:
    """Load the declared credentials and forge untrusted ones. Raises OSError if a file is unreadable."""
    password = Path(access.password).read_text(encoding="utf-8") if access.password else ""
    return LoginCredentials(
        access.user,
        (access.certificate, access.key) if access.certificate and access.key else None,
        register(password.rstrip("\n")),
        forged_credential(trusted[0], access.user),
        forged_credential(trusted[0], NODE),
        "".join(ca.public_bytes(Encoding.PEM).decode("ascii") for ca in trusted),
    )


def plan_handshakes(design: Plan, source: str, members: Sequence[MemberPod]) -> Iterator[AuthProbe]:
    """Yield the handshakes and plain HTTP requests of a region, where policy admits its clients."""
    plan = database_of(design)
    for member in members:
        sql_clients = client_regions(design, member.region, plan.sql_port)
        console_clients = client_regions(design, member.region, plan.console_port)
        if source in _preferably_remote(sql_clients, member):
            yield HandshakeProbe(member, DatabasePort.SQL, member.fqdn)
        if source in _preferably_remote(console_clients, member):
            yield HandshakeProbe(member, DatabasePort.CONSOLE, member.fqdn)
        if source in sql_clients and source != member.region:
            # A certificate that is valid for the source region's name could impersonate that region's nodes.
            yield HandshakeProbe(member, DatabasePort.SQL, plan.pod_fqdn(source, f"{plan.service_in(source)}-0"))
        if source in console_clients:
            yield LoginProbe(member, DatabasePort.CONSOLE, LoginKind.PLAINTEXT, "")


def choose_routes(design: Plan, sources: Sequence[str], members: Sequence[MemberPod]) -> list[Route]:
    """Give each pod one region whose clients policy admits, because every failed login shows in the database's log.

    The regions take turns: a pod's flags apply to all clients, and CockroachDB's rules for a client to all pods.
    """
    routes = []
    for turn, member in enumerate(members, start=1):
        clients = client_regions(design, member.region, database_of(design).sql_port)
        if admitted := [region for region in sources if region in clients]:
            routes.append((admitted[turn % len(admitted)], member))
    return routes


def plan_rejected_logins(
    plan: DatabasePlan, member: MemberPod, user: str, demo_users: Sequence[str]
) -> Iterator[LoginProbe]:
    """Yield the logins that a pod must reject. None of them has a real credential."""
    for attempt in (LoginKind.PLAINTEXT, LoginKind.WITHOUT_CREDENTIALS, LoginKind.FOREIGN_CERTIFICATE):
        yield LoginProbe(member, DatabasePort.SQL, attempt, user)
    for demo_user in demo_users:
        yield LoginProbe(member, DatabasePort.SQL, LoginKind.PUBLISHED_PASSWORD, demo_user)
    if plan.engine == COCKROACHDB:
        yield LoginProbe(member, DatabasePort.RPC, LoginKind.FOREIGN_NODE, NODE)
    else:
        yield LoginProbe(member, DatabasePort.SQL, LoginKind.FOREIGN_NODE, REPLICATOR)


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
        return _with_key_files(_as_inter_node(target, plan), credentials)
    if probe.attempt is LoginKind.FOREIGN_CERTIFICATE:
        return _with_certificate(login, credentials.forged_user)
    if probe.attempt is LoginKind.PUBLISHED_PASSWORD:
        return {**login, "password": PUBLISHED_PASSWORD}
    if probe.attempt is LoginKind.AUTHORIZED and credentials.key_files is None:
        # Send the real password only to a verified server.
        return {**login, "password": credentials.password, "ca": credentials.ca_pem}
    return _with_key_files(login, credentials) if probe.attempt is LoginKind.AUTHORIZED else login


def _with_certificate(target: HandshakeTarget, credential: ClientCredential) -> HandshakeTarget:
    return {**target, "certificate": credential.certificate, "key": credential.key}


def _with_key_files(target: HandshakeTarget, credentials: LoginCredentials) -> HandshakeTarget:
    return {**target, "key_files": credentials.key_files} if credentials.key_files else target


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
    elif result.get("stalled"):  # a path that loses large packets does this too
        verified, detail = None, "the TLS handshake timed out"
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
