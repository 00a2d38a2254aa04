"""Run SQL over the PostgreSQL wire protocol with verified TLS and client-side deadlines, for both engines.

An expired deadline closes the socket and never sends a cancel request: PostgreSQL reports a commit whose wait for
synchronous replication was cancelled as successful, although it may not be replicated.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeVar

import psycopg
from psycopg import generators, waiting
from psycopg.abc import PQGen
from psycopg.conninfo import make_conninfo
from psycopg.pq import TransactionStatus

from analysis.core.fleet import DatabaseAccess
from analysis.history.operation import READS, Act, Result
from analysis.history.outcome import Phase, Problem, result_of
from kube.redaction import register
from probes.database.interface import Answer, DatabaseError, SessionError
from probes.database.workload import BEGIN, COMMIT, ROLLBACK, Rows, Script, Statement, script

T = TypeVar("T")

LOOK_EVERY = 0.5
"""Seconds between checks for Ctrl-C while waiting for the server."""

LONGEST_MESSAGE = 300
DOOR = re.compile(r"connection (?:failed|is bad): connection to server at .*?, port \d+ failed: ")
NAME = "meshproof"


def login(access: DatabaseAccess) -> dict[str, str]:
    """Return the libpq parameters for server verification and client authentication. Keys are passed by path."""
    parameters = {
        "user": access.user,
        "sslmode": "verify-full",
        "sslrootcert": access.authority,
        "application_name": NAME,
    }
    if access.certificate and access.key:
        parameters |= {"sslcert": access.certificate, "sslkey": access.key}
    else:
        parameters["sslcertmode"] = "disable"  # otherwise libpq searches ~/.postgresql
    if access.password:
        parameters["password"] = register(Path(access.password).read_text(encoding="utf-8").strip())
    return parameters


class Connection(psycopg.Connection[tuple[Any, ...]]):
    """A connection whose statements must finish by `deadline` (`time.monotonic()`)."""

    end: float = 0.0

    def wait(self, gen: PQGen[T], interval: float = LOOK_EVERY, timeout: float | None = None) -> T:
        """Wait until the deadline. Unlike psycopg, do not cancel the statement on KeyboardInterrupt."""
        remaining = max(0.0, self.end - time.monotonic())
        return waiting.wait(gen, self.pgconn.socket, interval=min(interval, LOOK_EVERY), timeout=remaining)


def open_connection(parameters: Mapping[str, str], host: str, endpoint: tuple[str, int], deadline: float) -> Connection:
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
        connecting = generators.connect(conninfo)
        pgconn = waiting.wait_conn(connecting, interval=LOOK_EVERY, timeout=max(0.0, deadline - started))
    except psycopg.Error as error:
        if time.monotonic() >= deadline:
            raise SessionError(f"{host}: no connection within {deadline - started:.1f} s") from error
        raise SessionError(f"{host}: {_words(error)}", error.sqlstate or "") from error
    connection = Connection(pgconn)
    connection.end = deadline
    connection.autocommit = True
    connection.prepare_threshold = None
    return connection


class SqlSession:
    """A `DatabaseSession` over psycopg. Not thread-safe. `node` is the gateway node's name, or "" if unknown."""

    def __init__(self, connection: Connection, node: str = "") -> None:
        self.node = node
        self._connection = connection
        self._notices: list[str] = []
        connection.add_notice_handler(self._note)

    def run(self, act: Act, key: str, value: tuple[int, ...], *, within: timedelta) -> Answer:
        """Run one workload operation. Errors are returned, not raised."""
        if self._connection.closed:
            return Answer(Result.FAILED, message="the session is closed", node=self.node, broken=True)
        self._notices.clear()
        self._connection.end = time.monotonic() + within.total_seconds()
        sql = script(act, key, value)
        read = act in READS
        return self._transaction(sql, read) if len(sql.statements) > 1 else self._statement(sql, read)

    def query(self, text: str, values: tuple[Any, ...] = (), *, within: timedelta) -> Rows:
        """Run a statement and return its rows, if any.

        Raises:
            DatabaseError: the statement failed or timed out.
        """
        self._connection.end = time.monotonic() + within.total_seconds()
        try:
            cursor = self._connection.execute(text, values or None)
            return cursor.fetchall() if cursor.description else []
        except psycopg.Error as error:
            raise self._refusal(error) from error

    def records(self, text: str, *, within: timedelta) -> list[dict[str, Any]]:
        """Like `query`, but key each row by column name, because columns differ between releases."""
        self._connection.end = time.monotonic() + within.total_seconds()
        try:
            cursor = self._connection.execute(text)
            names = [column.name for column in cursor.description or ()]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()] if names else []
        except psycopg.Error as error:
            raise self._refusal(error) from error

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def _note(self, notice: psycopg.errors.Diagnostic) -> None:
        self._notices += filter(None, (notice.message_primary, notice.message_detail))

    def _statement(self, sql: Script, read: bool) -> Answer:
        [statement] = sql.statements
        try:
            row_count, rows = self._execute(statement)
        except psycopg.Error as error:
            return self._ended(Phase.COMMIT, self._problem(error), read)
        if statement.unless_touched and not row_count:
            return Answer(Result.FAILED, message=statement.unless_touched, node=self.node)
        return self._ended(Phase.COMMIT, None, read, sql.answer(rows))

    def _transaction(self, sql: Script, read: bool) -> Answer:
        rows: Rows = []
        try:
            self._connection.execute(BEGIN)
            for statement in sql.statements:
                row_count, rows = self._execute(statement)
                if statement.unless_touched and not row_count:
                    self._roll_back()
                    broken = self._connection.closed
                    return Answer(Result.FAILED, message=statement.unless_touched, node=self.node, broken=broken)
        except psycopg.Error as error:
            problem = self._problem(error)
            self._roll_back()
            return self._ended(Phase.BEFORE_COMMIT, problem, read)
        try:
            status = self._connection.execute(COMMIT).statusmessage
        except psycopg.Error as error:
            problem = self._problem(error)
            self._roll_back()
            return self._ended(Phase.COMMIT, problem, read)
        if status != COMMIT:
            return self._ended(Phase.BEFORE_COMMIT, Problem("25P02", f"COMMIT returned {status}"), read)
        return self._ended(Phase.COMMIT, None, read, sql.answer(rows))

    def _execute(self, statement: Statement) -> tuple[int, Rows]:
        cursor = self._connection.execute(statement.text, statement.values)
        return cursor.rowcount, cursor.fetchall() if cursor.description else []

    def _roll_back(self) -> None:
        """Roll back any open transaction; close the connection if that fails."""
        if self._connection.closed or self._connection.info.transaction_status is TransactionStatus.IDLE:
            return
        try:
            self._connection.execute(ROLLBACK)
        except psycopg.Error:
            self._connection.close()

    def _problem(self, error: psycopg.Error) -> Problem:
        """Classify an error, and close the connection if it timed out or broke."""
        timed_out = not error.sqlstate and time.monotonic() >= self._connection.end
        if timed_out or self._connection.broken:
            self._connection.close()
        if timed_out:
            return Problem("", "timed out; the connection was closed")
        return Problem(error.sqlstate or "", _words(error))

    def _refusal(self, error: psycopg.Error) -> DatabaseError:
        problem = self._problem(error)
        return DatabaseError(problem.message, problem.code)

    def _ended(self, phase: Phase, problem: Problem | None, read: bool, answer: tuple[int, ...] = ()) -> Answer:
        result = result_of(phase, problem, read=read, notices=tuple(self._notices))
        error = problem or (Problem("", self._notices[0]) if result is Result.UNKNOWN else Problem("", ""))
        return Answer(
            result,
            answer if result is Result.OK else (),
            error.code,
            error.message,
            self.node,
            self._connection.closed,
        )


def _words(error: psycopg.Error) -> str:
    """Return the first line of an error without the local tunnel address, which would only confuse."""
    message = error.diag.message_primary or str(error) or type(error).__name__
    return DOOR.sub("", message.strip().splitlines()[0])[:LONGEST_MESSAGE]
