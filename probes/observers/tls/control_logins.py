"""Log in with `database.access`, as the control for the logins that must fail.

The runner makes these connections through a tunnel, because whoever may exec into a probe pod could read credentials
there. TLS ends at the runner, so the pod relays only encrypted bytes.
"""

import socket
import ssl
import time
from collections.abc import Collection, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta

from meshproof.analysis.formation.connections import login_database
from meshproof.concurrency import map_concurrently
from meshproof.model.facts import COCKROACHDB, DatabasePort, Login, LoginKind
from meshproof.model.fleet import DatabaseAccess
from meshproof.model.plan import DatabasePlan
from meshproof.polling import repeat_if_cut_short
from meshproof.probes.database.interface import DatabaseError, Dialer
from meshproof.probes.observers.database_pods import MemberPod
from meshproof.probes.observers.tls.certificates import HTTP2_PREFACE, HTTP2_SETTINGS
lazy from meshproof.probes.database import session
lazy from meshproof.probes.database.session import SqlSession

TIMEOUT = timedelta(seconds=10)

BUSY_SQLSTATES = ("53", "57P03")
"""Insufficient resources, such as too many connections; and "cannot connect now"."""

FIND_USERS = "SELECT rolname FROM pg_catalog.pg_roles WHERE rolname IN ({})"
"""The query for which users exist. The view needs no privilege in PostgreSQL, and CockroachDB has it too."""

type Route = tuple[str, MemberPod]
"""The region of a client, and the pod at which it logs in."""


@dataclass(frozen=True)
class ControlClient:
    """A client that logs in with the real credentials, as the positive control for logins that must fail."""

    dialer: Dialer
    plan: DatabasePlan
    access: DatabaseAccess

    def log_in(self, routes: Sequence[Route], closed_rpc: Collection[Route] = ()) -> dict[Route, list[Login]]:
        """Log in on each (region, pod) route: to the SQL port and, unless in `closed_rpc`, CockroachDB's RPC port."""

        def attempts(route: Route) -> list[Login]:
            ports = [DatabasePort.SQL]
            if self.plan.engine == COCKROACHDB and self.access.certificate and route not in closed_rpc:
                ports.append(DatabasePort.RPC)  # TLS on that port accepts any certificate of the CA
            return [self._attempt(route, port) for port in ports]

        return dict(map_concurrently(attempts, routes))

    def find_users(self, routes: Sequence[Route], names: Sequence[str]) -> tuple[str, ...]:
        """Return the SQL users among `names` that exist in the database. Raises DatabaseError or OSError."""
        statement = FIND_USERS.format(", ".join("%s" for _ in names))
        failure = DatabaseError("no control login succeeded")
        for route in routes:
            try:
                with closing(self._open_session(*route)) as session:
                    return tuple(sorted(name for (name,) in session.query(statement, tuple(names), within=TIMEOUT)))
            except DatabaseError as error:
                failure = error
        raise failure

    def _attempt(self, route: Route, port: DatabasePort) -> Login:
        source, member = route
        number = self.plan.sql_port if port is DatabasePort.SQL else self.plan.rpc_port

        def connect() -> tuple[str, bool]:
            """Return the failure or "", and whether a busy server may have caused it."""
            try:
                if port is DatabasePort.SQL:
                    self._open_session(source, member).close()
                else:
                    self._start_http2(source, member)
            except (DatabaseError, OSError) as error:
                # Of a connection that failed in the pod, the runner sees only that the tunnel closed it.
                in_pod = self.dialer.last_error(source, str(member.address), number)
                return in_pod or str(error) or repr(error), "reset" in in_pod if in_pod else not _is_rejection(error)
            return "", False

        failure, _ = repeat_if_cut_short(connect, lambda result: result[1])
        accepted, detail = not failure, failure or "logged in"
        return Login(source, member.region, member.name, port, LoginKind.AUTHORIZED, self.access.user, accepted, detail)

    def _open_session(self, source: str, member: MemberPod) -> SqlSession:
        parameters = session.login_parameters(self.access) | {"dbname": login_database(self.plan)}
        if "password" not in parameters:  # nothing secret is sent, and other requirements judge the certificate
            del parameters["sslrootcert"]
            parameters["sslmode"] = "require"
        endpoint = self.dialer.forward(source, str(member.address), self.plan.sql_port)
        deadline = time.monotonic() + TIMEOUT.total_seconds()
        return session.SqlSession(session.open_connection(parameters, member.fqdn, endpoint, deadline))

    def _start_http2(self, source: str, member: MemberPod) -> None:
        """Raise OSError unless the RPC port answers the connection preface with its SETTINGS frame."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        context.load_cert_chain(str(self.access.certificate), self.access.key, password=lambda: b"")  # never prompt
        endpoint = self.dialer.forward(source, str(member.address), self.plan.rpc_port)
        with (
            socket.create_connection(endpoint, TIMEOUT.total_seconds()) as plain,
            context.wrap_socket(plain, server_hostname=member.fqdn) as secured,
        ):
            secured.sendall(HTTP2_PREFACE)
            if secured.recv(64)[3:4] != bytes([HTTP2_SETTINGS]):
                raise ConnectionError("no HTTP/2 response")


def _is_rejection(error: DatabaseError | OSError) -> bool:
    """Return whether the server decided against a login, by an SQLSTATE or a TLS alert."""
    if isinstance(error, DatabaseError):
        return bool(error.code) and not error.code.startswith(BUSY_SQLSTATES)
    return isinstance(error, ssl.SSLError) and "ALERT" in str(error)
