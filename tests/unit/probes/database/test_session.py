"""Test workload operations and error classification against a real PostgreSQL server."""

import socket
import threading
import time
from contextlib import closing
from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.model.facts.operation import OperationResult, OperationType
from meshproof.probes.database.interface import SessionError
from meshproof.probes.database.session import CanarySession, SqlSession, login_parameters, open_connection
from meshproof.probes.database.workload import TABLES

pytestmark = pytest.mark.slow

HOST = "cockroachdb-0.cockroachdb.us-east-1.svc.cluster.local"
TIMEOUT = timedelta(seconds=20)


def connect(server, access, host=HOST, endpoint=None, timeout=20.0, **parameters):
    parameters = {**login_parameters(access), "dbname": "postgres", **parameters}
    return SqlSession(
        open_connection(parameters, host, endpoint or server.endpoint, time.monotonic() + timeout), "node-1"
    )


@pytest.fixture
def session(server, access):
    with closing(connect(server, access)) as session:
        session.query("DROP TABLE IF EXISTS ledger, register", within=TIMEOUT)
        for table in TABLES:
            session.query(table, within=TIMEOUT)
        run(session, OperationType.WRITE, "balance", 100)
        yield session


def run(session, act, key, *value, within=TIMEOUT):
    return session.run(act, key, value, within=within)


def test_the_log_has_statements_and_shapes_but_no_values(session, caplog):
    with caplog.at_level("DEBUG", "meshproof"):
        session.query("SELECT 'it''s' AS a, %s::text AS b, 4711 AS c", ("bound",), within=TIMEOUT)
    expected = "SQL on node-1 `SELECT ? AS a, %s::text AS b, ? AS c`: 1 row of (a str, b str, c int)"
    assert caplog.messages[-1].rpartition(" (")[0] == expected


def test_ledger_keeps_duplicates(session):
    for entry in (2, 1, 2):
        assert run(session, OperationType.APPEND, "ledger", entry).result is OperationResult.OK
    assert run(session, OperationType.READ_LEDGER, "ledger").values == (1, 2, 2)
    assert run(session, OperationType.READ_LEDGER, "another").values == ()


def test_register_compare_and_set(session):
    assert run(session, OperationType.READ, "register-1").values == ()
    assert run(session, OperationType.COMPARE_AND_SET, "register-1", 5, 6).message == "mismatch"
    assert run(session, OperationType.WRITE, "register-1", 5).result is OperationResult.OK
    assert run(session, OperationType.COMPARE_AND_SET, "register-1", 5, 6).result is OperationResult.OK
    assert run(session, OperationType.COMPARE_AND_SET, "register-1", 5, 7).result is OperationResult.FAILED
    assert run(session, OperationType.READ, "register-1").values == (6,)


def test_serialization_failure_has_no_effect(server, access, session):
    session.query("SET default_transaction_isolation = serializable", within=TIMEOUT)
    with closing(connect(server, access)) as other:
        other.query("BEGIN ISOLATION LEVEL SERIALIZABLE", within=TIMEOUT)
        other.query("UPDATE register SET value = 0", within=TIMEOUT)
        waiting = threading.Timer(0.5, other.query, ("COMMIT",), {"within": TIMEOUT})
        waiting.start()
        response = run(session, OperationType.COMPARE_AND_SET, "balance", 100, 10)
        waiting.join()
    assert (response.result, response.code, response.broken) == (OperationResult.FAILED, "40001", False)
    assert run(session, OperationType.READ, "balance").values == (0,)


@pytest.mark.parametrize(
    ("act", "value", "result"),
    [(OperationType.APPEND, (1,), OperationResult.UNKNOWN), (OperationType.READ_LEDGER, (), OperationResult.FAILED)],
)
def test_timeout_closes_connection(server, access, session, act, value, result):
    with closing(connect(server, access)) as other:
        other.query("BEGIN", within=TIMEOUT)
        other.query("LOCK TABLE ledger", within=TIMEOUT)
        response = run(session, act, "ledger", *value, within=timedelta(seconds=0.5))
        assert (response.result, response.code, response.broken) == (result, "", True)
        again = run(session, act, "ledger", *value)
        assert (again.result, again.broken) == (OperationResult.FAILED, True), "a closed session sends nothing"


def test_a_deadline_never_cancels_on_the_server(server, access, session):
    with closing(connect(server, access)) as other:
        other.query("BEGIN", within=TIMEOUT)
        other.query("LOCK TABLE ledger", within=TIMEOUT)
        assert (
            run(session, OperationType.APPEND, "ledger", 9, within=timedelta(seconds=0.5)).result
            is OperationResult.UNKNOWN
        )
        other.query("COMMIT", within=TIMEOUT)
        count = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        while other.query(count, within=TIMEOUT) != [(0,)]:
            pass
        with closing(connect(server, access)) as reader:
            assert run(reader, OperationType.READ_LEDGER, "ledger").values == (9,), (
                "the write committed after the timeout"
            )


def test_terminated_backend_makes_write_unknown(server, access, session):
    [(backend,)] = session.query("SELECT pg_backend_pid()", within=TIMEOUT)
    with closing(connect(server, access)) as other:
        other.query("SELECT pg_terminate_backend(%s, 10000)", (backend,), within=TIMEOUT)
    response = run(session, OperationType.APPEND, "ledger", 1)
    assert (response.result, response.code, response.broken) == (OperationResult.UNKNOWN, "57P01", True)


def test_read_only_error_is_definite_failure(server, access, session):
    with closing(connect(server, access, options="-c default_transaction_read_only=on")) as standby:
        response = run(standby, OperationType.APPEND, "ledger", 1)
    assert (response.result, response.code, response.broken) == (OperationResult.FAILED, "25006", False)


def test_writer_rejects_read_only_session(server, access):
    with pytest.raises(SessionError, match="read-only"):
        connect(server, access, target_session_attrs="read-write", options="-c default_transaction_read_only=on")


def test_rejects_hostname_mismatch(server, access):
    with pytest.raises(SessionError, match="does not match host name"):
        connect(server, access, host="cockroachdb-0.cockroachdb.us-east-2.svc.cluster.local")


def test_login_requires_certificate(server, access):
    with pytest.raises(SessionError, match="certificate"):
        connect(server, replace(access, certificate=None, key=None))


def test_connect_times_out(server, access):
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        pytest.raises(SessionError, match="no connection within"),
    ):
        connect(server, access, endpoint=silent.getsockname(), timeout=0.5)


@pytest.mark.parametrize(
    ("query", "code", "message"),
    [
        ("SELECT * FROM register WHERE name LIKE 'b%'", "", ""),
        ("SELECT 'infinity'::timestamp, '10000-01-01'::date", "", ""),  # psycopg cannot decode these
        ("SELECT name::int FROM register", "22P02", ""),
        ("SELECT 1 / (3 - n) FROM generate_series(1, 5) n", "22012", ""),
        ("WITH gone AS (DELETE FROM register RETURNING 1) SELECT * FROM gone", "25006", ""),
        ("SELECT 1; SELECT 2", "42601", ""),
        ("SELECT generate_series(1, 10000000000)", "", "result exceeds 64 KiB"),
        ("SELECT FROM generate_series(1, 10000)", "", "result exceeds 64 KiB"),
        ("SELECT repeat('x', 100000)", "", "result exceeds 64 KiB"),
    ],
)
def test_canary_keeps_no_data_and_limits_its_size(session, query, code, message):
    canary = CanarySession(session, query, TIMEOUT)
    for _ in range(1 if message else 2):
        response = run(canary, OperationType.READ, "")
        assert (response.values, response.code, response.message, response.broken) == ((), code, message, bool(message))
        assert (response.result is OperationResult.OK) is not bool(code or message)


def test_canary_reports_a_lost_session(session):
    response = run(
        CanarySession(session, "SELECT pg_terminate_backend(pg_backend_pid())", TIMEOUT), OperationType.READ, ""
    )
    assert (response.result, response.code, response.broken) == (OperationResult.FAILED, "57P01", True)


def test_canary_times_out(session):
    canary = CanarySession(session, "SELECT pg_sleep(5)", TIMEOUT)
    response = run(canary, OperationType.READ, "", within=timedelta(seconds=0.1))
    assert (response.message, response.broken) == ("timed out; the connection was closed", True)
