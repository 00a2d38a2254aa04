"""Attempt TLS handshakes and logins at every database pod from every region.

One probe pod per region makes the attempts that must fail in a single agent run. A control login precedes and follows
them.
"""

import base64
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from meshproof.analysis.formation.connections import client_regions, login_database, may_connect
from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import COCKROACHDB, DatabasePort, Gap, Login, LoginKind, PresentedChain, Tls
from meshproof.model.plan import DatabasePlan, Plan
from meshproof.probes.database.interface import DatabaseError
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
from meshproof.probes.observers.tls.control_logins import ControlClient, Route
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

PUBLISHED_PASSWORDS = {
    "roach": "Q7gc8rEdS",  # the guides for Kubernetes, which also make it an admin
    "max": "roach",  # the secure local cluster, GRANT, REVOKE and CREATE SCHEMA
    "abbey": "lincoln",  # GRANT and REVOKE
    "carl": "An0ther$tr0nGpassW0rD",  # ALTER USER
    "with_password": "$tr0nGpassW0rD",  # CREATE USER
    "can_login": "$tr0nGpassW0rD",  # CREATE ROLE
    "hypothetical_user": "hypothetical-plain-text-password-123",  # SCRAM authentication
    "cool_user": "password",  # the same page, as a hash
    "crdb_user": "password",  # migration with MOLT
    "ory": "securepass",  # the integration with Ory
    "craig": "cockroach",  # this and the next are from older tutorials
    "cockroach": "cockroach",
}
"""By user, the password that a guide prints. The pages are those of CockroachDB's manuals for v24.3 to v26.3."""

CONSOLE_PATHS = {COCKROACHDB: "/_status/vars"}
DEFAULT_CONSOLE_PATH = "/metrics"
"""Paths that need TLS but no login. `/health` is unsuitable: CockroachDB also serves it over plain HTTP."""

UNRELATED_SQLSTATES = ("53", "57P03", "58", "XX")
"""SQLSTATE prefixes unrelated to authentication: insufficient resources, starting up, system and internal errors."""


@dataclass(frozen=True)
class LoginCredentials:
    """The inputs for logins that must be rejected: the SQL user's name, forged certificates and the planned CAs."""

    user: str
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


type AuthProbe = HandshakeProbe | LoginProbe
type _Result = tuple[str, AuthProbe, Handshake]
"""A probe, with its source region and the agent's result."""


def observe_authentication(
    clusters: Clusters,
    probe_set: ProbeSet,
    facts: Tls,
    members: Sequence[MemberPod],
    trusted: Sequence[x509.Certificate],
    console_cas: Sequence[x509.Certificate] = (),
) -> Tls:
    """Attempt TLS handshakes and logins at the database pods from every region, and return `facts` with the results."""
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
    credentials = forge_credentials(access.user if access else NODE, trusted)
    sources = {pod.region: pod for pod in reversed(probe_set.clients())}
    gaps += [
        Gap.of(region, "database login probes", probe_set.absence(region), PARTS)
        for region in clusters.regions
        if region not in sources
    ]
    probes = {region: list(plan_handshakes(design, region, addressable)) for region in sources}
    run_in_pods = partial(_run_in_pods, clusters, sources, credentials, gaps)
    if access is None:  # a rejected login proves nothing without the control login, so none is attempted
        return _with_results(facts, run_in_pods(probes), (*trusted, *console_cas), gaps)
    routes = choose_routes(design, sorted(sources), addressable)
    closed_rpc = [(source, pod) for source, pod in routes if not may_connect(design, source, pod.region, plan.rpc_port)]
    with closing(Tunnels(clusters, probe_set)) as tunnels:
        tunnels.start()
        control = ControlClient(tunnels, plan, access)
        before = control.log_in(routes, closed_rpc)
        working = [route for route, logins in before.items() if logins[0].accepted]
        demo_users = _find_demo_users(control, working, gaps)
        for source, member in routes:
            for probe in plan_rejected_logins(plan, member, access.user, demo_users or ()):
                if probe.port is not DatabasePort.RPC or (source, member) not in closed_rpc:
                    probes[source].append(probe)
        results = run_in_pods(probes)
        after = control.log_in(working, closed_rpc)
    controls = tuple(login for logins in (*before.values(), *after.values()) for login in logins)
    facts = replace(facts, logins=controls, demo_users=demo_users, sought_users=tuple(PUBLISHED_PASSWORDS))
    return _with_results(facts, results, (*trusted, *console_cas), gaps)


def _find_demo_users(control: ControlClient, routes: Sequence[Route], gaps: list[Gap]) -> tuple[str, ...] | None:
    try:
        return control.find_users(routes, tuple(PUBLISHED_PASSWORDS))
    except (DatabaseError, OSError) as error:
        gaps.append(Gap.of("", "the database's users", error, ("demo_users",)))
        return None


def _with_results(
    facts: Tls, results: Iterable[_Result], trusted: Sequence[x509.Certificate], gaps: Iterable[Gap]
) -> Tls:
    presented, logins = [], list(facts.logins)
    for source, probe, result in results:
        if isinstance(probe, HandshakeProbe):
            presented.append(parse_handshake(source, probe, result, trusted))
        else:
            logins.append(parse_login(source, probe, result))
    return replace(facts, presented=tuple(presented), logins=tuple(logins), gaps=tuple(gaps))


def _run_in_pods(
    clusters: Clusters,
    sources: Mapping[str, ProbePod],
    credentials: LoginCredentials,
    gaps: list[Gap],
    probes: Mapping[str, Sequence[AuthProbe]],
) -> list[_Result]:
    plan = database_of(clusters.fleet.plan)

    def work(cluster: Cluster, pod: ProbePod) -> HandshakesResult:
        targets = [build_target(probe, plan, credentials) for probe in probes[pod.region]]
        return run_operation(cluster, pod, ops.authenticate(timeout=TIMEOUT_S, targets=targets), within=EXEC_TIMEOUT)

    results: list[_Result] = []
    for pod, response in clusters.each(sources.values(), lambda pod: pod.region, work):
        if isinstance(response, ProbeError):
            gaps.append(Gap.of(pod.region, "database login probes", response, PARTS))
            continue
        for probe, result in zip(probes[pod.region], response["targets"], strict=True):
            results.append((pod.region, probe, result))
    return results


def forge_credentials(user: str, trusted: Sequence[x509.Certificate]) -> LoginCredentials:
    """Forge certificates for the SQL user and for a node, from a CA that only has the name of the planned one."""
    return LoginCredentials(
        user,
        forged_credential(trusted[0], user),
        forged_credential(trusted[0], NODE),
        "".join(ca.public_bytes(Encoding.PEM).decode("ascii") for ca in trusted),
    )


def plan_handshakes(design: Plan, source: str, members: Sequence[MemberPod]) -> Iterator[AuthProbe]:
    """Yield the TLS handshakes and plain HTTP requests to send from the region `source` to database pods.

    A pod's port is included only if clients in that region are allowed to connect to it.
    """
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
    """Return (client region, database pod) pairs for login tests: one allowed region per pod, to limit log noise.

    Every failed login shows in the database's log. Rotating the regions over the pods is enough, because a pod's
    command-line flags apply to all clients, and CockroachDB's authentication rules for a client apply on all pods.
    """
    plan, routes = database_of(design), []
    for turn, member in enumerate(members, start=1):
        with_sql = [region for region in sources if may_connect(design, region, member.region, plan.sql_port)]
        with_rpc = [region for region in with_sql if may_connect(design, region, member.region, plan.rpc_port)]
        if admitted := with_rpc or with_sql:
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
    """Return the agent's parameters (address, port, TLS options, credentials) for a handshake or login probe."""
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
    login: HandshakeTarget = {**target, "startup": {"user": probe.user, "database": login_database(plan)}}
    if probe.attempt is LoginKind.PLAINTEXT:
        return {**login, "plain": True, "upgrade": False}
    if probe.attempt is LoginKind.FOREIGN_NODE:
        return _with_certificate(_as_inter_node(target, plan), credentials.forged_node)
    if probe.attempt is LoginKind.FOREIGN_CERTIFICATE:
        return _with_certificate(login, credentials.forged_user)
    if probe.attempt is LoginKind.PUBLISHED_PASSWORD:
        return {**login, "password": PUBLISHED_PASSWORDS[probe.user]}
    return login


def _with_certificate(target: HandshakeTarget, credential: ClientCredential) -> HandshakeTarget:
    return {**target, "certificate": credential.certificate, "key": credential.key}


def _as_inter_node(target: HandshakeTarget, plan: DatabasePlan) -> HandshakeTarget:
    """Return the target as an inter-node connection: gRPC (CockroachDB) or streaming replication (PostgreSQL)."""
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
