"""Run SQL over the PostgreSQL wire protocol with verified TLS and client-side deadlines, for both engines.

An expired deadline closes the socket and never sends a cancel request: PostgreSQL reports a commit whose wait for
synchronous replication was cancelled as successful, although it may not be replicated.
"""

import re
import time
from collections.abc import Mapping
from datetime import timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import psycopg
from psycopg import generators, waiting
from psycopg.abc import PQGen, PQGenConn
from psycopg.conninfo import make_conninfo
from psycopg.pq import ConnStatus, DiagnosticField, ExecStatus, PGconn, PollingStatus, abc

from meshproof.analysis.formation.refusals import THROTTLED
from meshproof.analysis.history.outcome import SqlFailure, classify_result
from meshproof.kube.redaction import register
from meshproof.logs import timed
from meshproof.model.facts.operation import MISMATCH, READS, TIMED_OUT, OperationResult, OperationType
from meshproof.model.fleet import DatabaseAccess
from meshproof.model.formatting import pluralize
from meshproof.probes.database.interface import DatabaseError, OperationResponse, SessionError
from meshproof.probes.database.workload import READ_ONLY, STATEMENTS, Rows, bind

INTERRUPT_INTERVAL_S = 0.5
"""Seconds between checks for Ctrl-C while waiting for the server."""

SERIALIZATION_FAILURE, MAX_ATTEMPTS = "40001", 4
"""The SQLSTATE with which the server rolls a statement back and asks for a repetition, and the limit of attempts."""

MAX_MESSAGE_LENGTH = 300
ADDRESS_PREFIX = re.compile(r"connection to server at .*?, port \d+ failed: ")
APPLICATION_NAME = "meshproof"
MAX_CANARY_KIB = 64
ROW_KEY = re.compile(r"(?<=[/{-])((?:Table|Tenant)/\d*).*", re.DOTALL)
"""A key of CockroachDB, or a span such as /Table/1{20/2/"a"-21}, and all that follows: its end is not marked."""

_LOGIN_ERRORS = {
    "28P01": r"password authentication failed|no password supplied|password is expired",
    "28000": r"authentication (failed|rejected)|hba\S* entry|login privilege|permitted to log in|role .* does not exist"
    r"|valid client certificate|alert (bad certificate|unknown ca|certificate)",
    "42501": r"permission denied|does not have \w+ privilege",
    "53300": r"too many (clients|connections)|connection slots",
    "XXC02": THROTTLED,
    "57P03": r"database system is|not accepting clients",
    "08004": r"\b(FATAL|ERROR): ",
}
"""The SQLSTATE of a failed login by its message, because libpq reports none. The last is any other rejection."""

_LITERAL = re.compile(r"'(?:[^']|'')*'|\b\d+\b")
_DDL = ("CREATE", "ALTER", "DROP")


def login_parameters(access: DatabaseAccess) -> dict[str, str]:
    """Return the libpq parameters for server verification and client authentication. Keys are passed by path."""
    parameters = {
        "user": access.user,
        "sslmode": "verify-full",
        "sslrootcert": access.ca_file,
        "application_name": APPLICATION_NAME,
    }
    if access.certificate and access.key:
        parameters |= {"sslcert": access.certificate, "sslkey": access.key}
    else:
        parameters["sslcertmode"] = "disable"  # otherwise libpq searches ~/.postgresql
    if access.password:
        parameters["password"] = register(Path(access.password).read_text(encoding="utf-8").strip())
    return parameters


class DeadlineConnection(psycopg.Connection[tuple[Any, ...]]):
    """A connection whose statements must finish by `deadline` (`time.monotonic()`)."""

    deadline: float = 0.0

    def wait[T](self, gen: PQGen[T], interval: float = INTERRUPT_INTERVAL_S, timeout: float | None = None) -> T:
        """Run a psycopg operation until it ends or `deadline` passes. Unlike in psycopg, Ctrl-C sends no cancel."""
        remaining = max(0.0, self.deadline - time.monotonic())
        return waiting.wait(gen, self.pgconn.socket, interval=min(interval, INTERRUPT_INTERVAL_S), timeout=remaining)


def open_connection(
    parameters: Mapping[str, str], host: str, endpoint: tuple[str, int], deadline: float
) -> DeadlineConnection:
    """Open an autocommit connection through a forwarded port.

    Args:
        parameters: libpq parameters for the database and the login.
        host: the name to verify in the server's certificate.
        endpoint: the (address, port) to connect to.
        deadline: a `time.monotonic()` value.

    Raises:
        SessionError: the connection failed or timed out.
    """
    started = time.monotonic()
    address, port = endpoint
    conninfo = make_conninfo(**parameters, host=host, hostaddr=address, port=port)
    try:
        connecting = _connect(conninfo)
        with timed(f"SQL connect to {host}"):
            pgconn = waiting.wait_conn(connecting, interval=INTERRUPT_INTERVAL_S, timeout=max(0.0, deadline - started))
    except psycopg.Error as error:
        if time.monotonic() >= deadline:
            raise SessionError(f"{host}: no connection within {deadline - started:.1f} s", timed_out=True) from error
        message = _error_message(error)
        code = next((code for code, pattern in _LOGIN_ERRORS.items() if re.search(pattern, message)), "")
        where = host if ip_address(address).is_loopback else f"{host} at {address}:{port}"
        raise SessionError(f"{where}: {message}", code) from error
    connection = DeadlineConnection(pgconn)
    connection.deadline = deadline
    connection.autocommit = True
    connection.prepare_threshold = None
    return connection


def _connect(conninfo: str) -> PQGenConn[abc.PGconn]:
    """Connect as libpq's manual prescribes, by waiting until the socket is writable before the first poll.

    psycopg 3.3 polls at once. libpq then assumes that the TCP connection is established, and reports a connect that
    fails later as "server closed the connection unexpectedly".
    """
    pgconn, status = PGconn.connect_start(conninfo.encode()), int(PollingStatus.WRITING)
    while pgconn.status != ConnStatus.BAD and status != PollingStatus.FAILED:
        if status == PollingStatus.OK:
            pgconn.nonblocking = 1
            return pgconn
        if (yield pgconn.socket, waiting.Wait.R if status == PollingStatus.READING else waiting.Wait.W):
            status = pgconn.connect_poll()
    message = pgconn.get_error_message()
    pgconn.finish()
    raise psycopg.OperationalError(_without_keys(message).partition("\n")[0])


class SqlSession:
    """A `DatabaseSession` over psycopg. Not thread-safe.

    Attributes:
        notices: the notice messages that the server has sent since the last operation began.
        setup_errors: the errors of the statements that configure and identify the session, by statement.
    """

    def __init__(self, connection: DeadlineConnection, node: str = "", node_region: str = "") -> None:
        self.node = node
        self.node_region = node_region
        self._connection = connection
        self.notices: list[str] = []
        self.setup_errors: dict[str, DatabaseError] = {}
        connection.add_notice_handler(self._record_notice)

    @property
    def closed(self) -> bool:
        """Whether the connection was closed, as after a timeout."""
        return self._connection.closed

    def run(self, act: OperationType, key: str, value: tuple[int, ...], *, within: timedelta) -> OperationResponse:
        """Run one workload operation. Errors are returned, not raised."""
        if self._connection.closed:
            return OperationResponse(
                OperationResult.FAILED, message="the session is closed", node=self.node, broken=True
            )
        self.notices.clear()
        self._connection.deadline = time.monotonic() + within.total_seconds()
        try:
            cursor = self._connection.execute(STATEMENTS[act], bind(act, key, value))
        except psycopg.Error as error:
            return self._build_response(self._classify_error(error), act in READS)
        if act is OperationType.COMPARE_AND_SET and not cursor.rowcount:
            return OperationResponse(OperationResult.FAILED, message=MISMATCH, node=self.node)
        return self._build_response(None, act in READS, tuple(int(row[0]) for row in cursor) if act in READS else ())

    def query(self, text: str, values: tuple[Any, ...] = (), *, within: timedelta) -> Rows:
        """Run a statement and return its rows, if any. It is repeated after a serialization failure.

        Raises:
            DatabaseError: the statement failed or timed out.
        """
        return self._execute(text, values, within)[1]

    def records(self, text: str, *, within: timedelta) -> list[dict[str, Any]]:
        """Run a statement as `query` does, and key each row by column name: columns differ between releases."""
        names, rows = self._execute(text, (), within)
        return [dict(zip(names, row, strict=True)) for row in rows]

    def _execute(self, text: str, values: tuple[Any, ...], within: timedelta) -> tuple[list[str], Rows]:
        self._connection.deadline = time.monotonic() + within.total_seconds()
        for _ in range(MAX_ATTEMPTS - 1):
            try:
                return self._execute_once(text, values)
            except DatabaseError as error:
                if error.code != SERIALIZATION_FAILURE or self.closed:
                    raise
        return self._execute_once(text, values)

    def _execute_once(self, text: str, values: tuple[Any, ...]) -> tuple[list[str], Rows]:
        statement = " ".join(_LITERAL.sub("?", text).split())
        with timed(f"SQL on {self.node or 'a new session'} `{statement}`", change=statement.startswith(_DDL)) as entry:
            try:
                cursor = self._connection.execute(text, values or None)
                names = [column.name for column in cursor.description or ()]
                rows = cursor.fetchall() if names else []
            except psycopg.Error as error:
                problem = self._classify_error(error)
                timed_out = not problem.code and time.monotonic() >= self._connection.deadline
                # A traceback would show the details.
                raise DatabaseError(problem.message, problem.code, timed_out=timed_out) from None
            entry.result = _describe_rows(names, rows)
        return names, rows

    def discard(self, text: str, *, within: timedelta) -> OperationResponse:
        """Run the query `text`, discard its rows, and return whether it succeeded and its SQLSTATE.

        Rows and the server's error texts are dropped because they may hold the user's data. A result of more than
        `MAX_CANARY_KIB`, a timeout or a broken connection is a failure that closes the session.
        """
        connection, code, size = self._connection, "", 0
        connection.deadline = time.monotonic() + within.total_seconds()
        self.notices.clear()
        try:
            connection.pgconn.send_query_params(text.encode(), None)
            connection.pgconn.set_single_row_mode()
            connection.wait(generators.send(connection.pgconn))
            while (row := connection.wait(generators.fetch(connection.pgconn))) is not None:
                size += 8 + sum(len(row.get_value(0, column) or b"") for column in range(row.nfields * row.ntuples))
                if size > MAX_CANARY_KIB << 10:
                    raise psycopg.DataError(f"result exceeds {MAX_CANARY_KIB} KiB")
                if row.status == ExecStatus.FATAL_ERROR and not code:
                    code = (row.error_field(DiagnosticField.SQLSTATE) or b"08006").decode()
        except psycopg.Error as error:
            message = "" if code else self._classify_error(error).message
            self.close()
            return OperationResponse(OperationResult.FAILED, (), code, message, self.node, broken=True)
        result = OperationResult.FAILED if code else OperationResult.OK
        return OperationResponse(result, (), code, "", self.node, connection.closed)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def _record_notice(self, notice: psycopg.errors.Diagnostic) -> None:
        self.notices += map(_without_keys, filter(None, (notice.message_primary, notice.message_detail)))

    def _classify_error(self, error: psycopg.Error) -> SqlFailure:
        """Classify an error, and close the connection if it timed out or broke."""
        timed_out = not error.sqlstate and time.monotonic() >= self._connection.deadline
        if timed_out or self._connection.broken:
            self._connection.close()
        if timed_out:
            return SqlFailure("", TIMED_OUT)
        return SqlFailure(error.sqlstate or "", _error_message(error))

    def _build_response(
        self, problem: SqlFailure | None, read: bool, values: tuple[int, ...] = ()
    ) -> OperationResponse:
        result = classify_result(problem, read=read, notices=tuple(self.notices))
        error = problem or (
            SqlFailure("", self.notices[0]) if result is OperationResult.UNKNOWN else SqlFailure("", "")
        )
        return OperationResponse(
            result,
            values if result is OperationResult.OK else (),
            error.code,
            error.message,
            self.node,
            self._connection.closed,
        )


class CanarySession:
    """A read-only `DatabaseSession` in which every operation runs the same user-defined (canary) query.

    Raises:
        SessionError: the session could not be made read-only.
    """

    def __init__(self, session: SqlSession, query: str, within: timedelta) -> None:
        self.node, self.node_region = session.node, session.node_region
        self._session, self._query = session, query
        # Without a limit on the server, each abandoned query would keep running there.
        limit = f"SET statement_timeout = '{within.total_seconds():g}s'"
        try:
            for statement in (READ_ONLY, limit):
                session.query(statement, within=within)
        except DatabaseError as error:
            session.close()
            raise SessionError(str(error), error.code) from error

    def run(self, act: OperationType, key: str, value: tuple[int, ...], *, within: timedelta) -> OperationResponse:
        """Run the canary's query and return whether it succeeded. `act`, `key` and `value` are ignored."""
        return self._session.discard(self._query, within=within)

    def close(self) -> None:
        """Close the connection."""
        self._session.close()


def _describe_rows(names: list[str], rows: Rows) -> str:
    """Describe a SQL result for the log by its row count, column names and types, without values; "ok" if empty.

    The types are logged because columns and their types differ between database releases.
    """
    if not rows:
        return "ok"
    columns = ", ".join(f"{name} {type(value).__name__}" for name, value in zip(names, rows[0], strict=True))
    return f"{pluralize(len(rows), 'row')} of ({columns})"


def _error_message(error: psycopg.Error) -> str:
    """Return the first line of an error without the local tunnel address, which would only confuse."""
    message = error.diag.message_primary or str(error) or type(error).__name__
    return ADDRESS_PREFIX.sub("", _without_keys(message).strip().splitlines()[0])[:MAX_MESSAGE_LENGTH]


def _without_keys(message: str) -> str:
    """Remove range keys from an error message, because they are values from the user's rows."""
    return ROW_KEY.sub(r"\1...", message)
