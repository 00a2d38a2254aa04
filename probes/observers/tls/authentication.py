"""Attempt TLS handshakes and logins at every database pod from every region.

One probe pod per region makes all attempts in a single agent run. At each database pod, a control login with the
credentials of `database.access` precedes and follows the attempts that must fail.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from analysis.core.fleet import DatabaseAccess
from analysis.core.plan import DatabasePlan
from analysis.facts import COCKROACHDB, Attempt, DatabaseDoor, Gap, Login, Presented
from analysis.formation.members import database_of
from kube.cluster import Cluster
from kube.errors import ProbeError
from kube.redaction import register
from probes.observers.formation.members import Member
from probes.observers.tls.certificates import describe, forged_credential
from probes.observers.tls.handshakes import HTTP2_PREFACE, HTTP2_SETTINGS, ClientCredential
from probes.runtime.agent_client import ask_probe
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet

TIMEOUT_S = 5.0
WITHIN = timedelta(seconds=45)
PARTS = ("presented", "logins")

NODE = "node"
"""The common name of a node's certificate."""

REPLICATOR = "replicator"
"""The stand-in's replication user."""

DEMONSTRATION_USERS = ("craig", "cockroach")
PUBLISHED_PASSWORD = "cockroach"  # noqa: S105 - from public tutorials
LOGIN_DATABASE = "postgres"
"""Exists by default in both engines."""

CONSOLE_PATHS = {COCKROACHDB: "/_status/vars"}
OTHER_CONSOLE_PATH = "/metrics"
"""Paths that need TLS but no login. `/health` is unsuitable: CockroachDB also serves it over plain HTTP."""

NOT_YET = ("53", "57P03", "58", "XX")
"""SQLSTATE prefixes unrelated to authentication: insufficient resources, starting up, system and internal errors."""

Answer: TypeAlias = dict[str, Any]


@dataclass(frozen=True)
class Credentials:
    """Valid and forged credentials. They must never appear in an argv, log, fact or report."""

    user: str
    authorized: ClientCredential | None
    password: str
    forged_user: ClientCredential
    forged_node: ClientCredential
    authority: str


@dataclass(frozen=True)
class Handshake:
    """A handshake in which the server's certificate is verified for a name."""

    member: Member
    door: DatabaseDoor
    name: str


@dataclass(frozen=True)
class Entry:
    """A login to attempt, or a plain HTTP request on the console port."""

    member: Member
    door: DatabaseDoor
    attempt: Attempt
    user: str


Trial: TypeAlias = Handshake | Entry


def observe_entrances(
    mesh: Mesh, probe_set: ProbeSet, members: Sequence[Member], trusted: Sequence[x509.Certificate]
) -> tuple[tuple[Presented, ...], tuple[Login, ...], tuple[Gap, ...]]:
    """Run all handshakes and logins from every region. Probe errors become gaps."""
    plan, access = database_of(mesh.fleet.plan), mesh.fleet.database
    addressable = [member for member in members if member.address is not None]
    gaps = [
        Gap(member.region, f"{member.namespace}/{member.name}", "the pod has no address", PARTS)
        for member in members
        if member.address is None
    ]
    if not addressable:
        return (), (), tuple(gaps)
    try:
        credentials = load_credentials(access or DatabaseAccess(user=NODE, authority=""), trusted)
    except OSError as error:
        return (), (), (*gaps, Gap("", "credentials of the database", str(error), PARTS))
    sources = {pod.region: pod for pod in reversed(probe_set.on_pods())}
    gaps += [
        Gap(region, "database login probes", "no probe pod is running", PARTS)
        for region in mesh.regions
        if region not in sources
    ]
    probes = {region: list(plan_trials(mesh, plan, region, addressable, credentials)) for region in sources}
    if access is None:  # a rejected login proves nothing without the control login, so none is attempted
        probes = {
            region: [probe for probe in planned if isinstance(probe, Handshake) or probe.door is DatabaseDoor.CONSOLE]
            for region, planned in probes.items()
        }

    def work(cluster: Cluster, pod: ProbePod) -> dict[str, Any]:
        targets = [target_of(probe, plan, credentials) for probe in probes[pod.region]]
        return ask_probe(cluster, pod, {"op": "authenticate", "timeout": TIMEOUT_S, "targets": targets}, within=WITHIN)

    presented: list[Presented] = []
    logins: list[Login] = []
    for pod, response in mesh.each(sources.values(), lambda pod: pod.region, work):
        if isinstance(response, ProbeError):
            gaps.append(Gap(pod.region, "database login probes", str(response), PARTS))
            continue
        for probe, result in zip(probes[pod.region], response["targets"], strict=True):
            if isinstance(probe, Handshake):
                presented.append(read_handshake(pod.region, probe, result, trusted))
            else:
                logins.append(read_entry(pod.region, probe, result))
    return tuple(presented), tuple(logins), tuple(gaps)


def load_credentials(access: DatabaseAccess, trusted: Sequence[x509.Certificate]) -> Credentials:
    """Load the declared credentials and forge untrusted ones. Raises OSError if a file is unreadable."""

    def text(file: str | None) -> str:
        return Path(file).read_text(encoding="utf-8") if file else ""

    authorized = ClientCredential(text(access.certificate), text(access.key)) if access.certificate else None
    return Credentials(
        access.user,
        authorized,
        register(text(access.password).rstrip("\n")),
        forged_credential(trusted[0], access.user),
        forged_credential(trusted[0], NODE),
        "".join(ca.public_bytes(Encoding.PEM).decode("ascii") for ca in trusted),
    )


def plan_trials(
    mesh: Mesh, plan: DatabasePlan, source: str, members: Sequence[Member], credentials: Credentials
) -> Iterator[Trial]:
    """Yield the probes to run from a region, with a control login first and last at each pod."""
    for member in members:
        yield Entry(member, DatabaseDoor.SQL, Attempt.AUTHORIZED, credentials.user)
        if member.region != source:
            yield Handshake(member, DatabaseDoor.SQL, member.full_name)
            yield Handshake(member, DatabaseDoor.CONSOLE, member.full_name)
            # A certificate that is valid for the source region's name could impersonate that region's nodes.
            yield Handshake(member, DatabaseDoor.SQL, plan.pod_name(source, f"{plan.service}-0"))
        yield Entry(member, DatabaseDoor.CONSOLE, Attempt.PLAINTEXT, "")
        for attempt in (Attempt.PLAINTEXT, Attempt.WITHOUT_CREDENTIALS, Attempt.FOREIGN_CERTIFICATE):
            yield Entry(member, DatabaseDoor.SQL, attempt, credentials.user)
        for user in DEMONSTRATION_USERS:
            yield Entry(member, DatabaseDoor.SQL, Attempt.PUBLISHED_PASSWORD, user)
        yield Entry(member, DatabaseDoor.SQL, Attempt.FOREIGN_NODE, NODE if plan.engine == COCKROACHDB else REPLICATOR)
        yield Entry(member, DatabaseDoor.SQL, Attempt.AUTHORIZED, credentials.user)


def target_of(probe: Trial, plan: DatabasePlan, credentials: Credentials) -> dict[str, Any]:
    """Encode a probe as a target of the agent's request."""
    sql = probe.door is DatabaseDoor.SQL
    target: dict[str, Any] = {
        "address": str(probe.member.address),
        "port": plan.sql_port if sql else plan.console_port,
        "name": probe.member.full_name,
        "upgrade": sql,
        "protocols": [] if sql else ["h2", "http/1.1"],
    }
    if isinstance(probe, Handshake):
        return target | {"name": probe.name, "ca": credentials.authority}
    startup = {"user": probe.user, "database": LOGIN_DATABASE}
    if probe.attempt is Attempt.PLAINTEXT:
        payload = {"startup": startup} if sql else {"request": base64.b64encode(console_request(probe, plan)).decode()}
        return target | {"plain": True, "upgrade": False, **payload}
    if probe.attempt is Attempt.FOREIGN_NODE:
        return target | shown(credentials.forged_node) | node_language(plan)
    if probe.attempt is Attempt.FOREIGN_CERTIFICATE:
        return target | shown(credentials.forged_user) | {"startup": startup}
    if probe.attempt is Attempt.PUBLISHED_PASSWORD:
        return target | {"startup": startup, "password": PUBLISHED_PASSWORD}
    if probe.attempt is Attempt.AUTHORIZED and credentials.authorized is None:
        # Send the real password only to a verified server.
        return target | {"startup": startup, "password": credentials.password, "ca": credentials.authority}
    return (
        target | (shown(credentials.authorized) if probe.attempt is Attempt.AUTHORIZED else {}) | {"startup": startup}
    )


def shown(credential: ClientCredential | None) -> dict[str, Any]:
    """Return the target fields for a client certificate."""
    return {"certificate": credential.certificate, "key": credential.key} if credential else {}


def node_language(plan: DatabasePlan) -> dict[str, Any]:
    """Return the target fields for inter-node traffic: gRPC (CockroachDB) or streaming replication (PostgreSQL)."""
    if plan.engine == COCKROACHDB:
        request = base64.b64encode(HTTP2_PREFACE).decode("ascii")
        return {"upgrade": False, "protocols": ["h2"], "request": request}
    return {"startup": {"user": REPLICATOR, "replication": "true"}}


def console_request(probe: Entry, plan: DatabasePlan) -> bytes:
    """Build the plain HTTP request for the metrics endpoint."""
    path = CONSOLE_PATHS.get(plan.engine, OTHER_CONSOLE_PATH)
    return f"GET {path} HTTP/1.1\r\nHost: {probe.member.full_name}\r\nConnection: close\r\n\r\n".encode("ascii")


def read_handshake(source: str, probe: Handshake, answer: Answer, trusted: Sequence[x509.Certificate]) -> Presented:
    """Convert the agent's handshake result to a fact."""
    chain = [x509.load_der_x509_certificate(base64.b64decode(der)) for der in answer.get("chain", ())]
    if answer["outcome"] != "open":
        verified, detail = None, unreached(answer)
    elif answer.get("secured"):
        verified, detail = True, ""
    elif "verify_error" in answer:
        verified, detail = False, answer["verify_error"]
    else:
        verified, detail = False, declined(answer) or answer.get("alert") or answer.get("detail") or "connection closed"
    return Presented(
        source,
        probe.member.region,
        probe.member.name,
        probe.door,
        probe.name,
        tuple(describe(chain, trusted)),
        verified,
        answer.get("protocol", ""),
        detail,
    )


def read_entry(source: str, probe: Entry, answer: Answer) -> Login:
    """Convert the agent's login result to a fact."""
    if answer["outcome"] != "open":
        accepted, detail = None, unreached(answer)
    elif "response" in answer:
        accepted, detail = read_words(answer)
    else:
        accepted, detail = read_login(answer, plain=probe.attempt is Attempt.PLAINTEXT)
    member = probe.member
    return Login(source, member.region, member.name, probe.door, probe.attempt, probe.user, accepted, detail)


def read_login(answer: Answer, *, plain: bool) -> tuple[bool | None, str]:
    """Return (accepted, detail) for an SQL login; `accepted` is None for a failure unrelated to authentication."""
    methods, code = answer.get("auth_methods", []), answer.get("code", "")
    message = f"{code} {answer.get('message', '')}".strip()
    if answer.get("ready"):
        return True, "logged in"
    if plain and (methods or answer.get("authenticated")):
        return True, f"proceeds to {methods[0] if methods else 'a login'} without TLS"
    if "alert" in answer:
        return False, answer["alert"]
    if code and not code.startswith(NOT_YET):
        # An error after AuthenticationOk still counts as accepted, except class 28 (invalid authorization).
        accepted = bool(answer.get("authenticated")) and not code.startswith("28")
        return accepted, message
    if code or "verify_error" in answer or declined(answer):
        return None, message or answer.get("verify_error") or declined(answer)
    if answer.get("closed"):
        return False, answer.get("detail") or "connection closed"
    return None, answer.get("detail") or f"login stalled; authentication requested: {', '.join(methods) or 'none'}"


def read_words(answer: Answer) -> tuple[bool | None, str]:
    """Return (accepted, detail) for an HTTP request. Only status 200 or an HTTP/2 SETTINGS frame counts as accepted."""
    received = base64.b64decode(answer["response"])
    if received[3:4] == bytes([HTTP2_SETTINGS]):
        return True, "HTTP/2 response"
    if received.startswith(b"HTTP/1."):
        line = received.split(b"\r\n")[0].decode("ascii", "replace")
        return line.split()[1:2] == ["200"], line
    if answer.get("closed"):
        return False, "connection closed"
    return (False, "non-HTTP response") if received else (None, "no response")


def declined(answer: Answer) -> str:
    """Describe a declined SSLRequest; return "" if it was accepted or not sent."""
    response = answer.get("declined")
    return "" if response is None else f"the server has no TLS support (SSLRequest returned {response!r})"


def unreached(answer: Answer) -> str:
    """Describe a failed TCP connection."""
    return f"TCP {answer['outcome']}: {answer.get('detail', '')}"
