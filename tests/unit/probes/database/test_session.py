"""Test workload operations and error classification against a real PostgreSQL server."""

import socket
import threading
import time
from contextlib import closing
from dataclasses import replace
from datetime import timedelta

import pytest

from analysis.history.operation import Act, Result
from probes.database.interface import SessionError
from probes.database.session import SqlSession, login, open_connection
from probes.database.workload import TABLES, openings

HOST = "cockroachdb-0.cockroachdb.us-east-1.svc.cluster.local"
TIMEOUT = timedelta(seconds=20)


def connect(server, access, host=HOST, endpoint=None, timeout=20.0, **parameters):
    parameters = {**login(access), "dbname": "postgres", **parameters}
    return SqlSession(
        open_connection(parameters, host, endpoint or server.endpoint, time.monotonic() + timeout), "node-1"
    )


@pytest.fixture
def session(server, access):
    with closing(connect(server, access)) as session:
        session.query("DROP TABLE IF EXISTS ledger, bank, register, counter", within=TIMEOUT)
        for table in TABLES:
            session.query(table, within=TIMEOUT)
        for statement in openings(["bank", "ledger", "register-1"]):
            session.query(statement.text, statement.values, within=TIMEOUT)
        yield session


def run(session, act, key, *value, within=TIMEOUT):
    return session.run(act, key, value, within=within)


def test_ledger_keeps_duplicates(session):
    for entry in (2, 1, 2):
        assert run(session, Act.APPEND, "ledger", entry).result is Result.OK
    assert run(session, Act.READ_LEDGER, "ledger").answer == (1, 2, 2)
    assert run(session, Act.READ_LEDGER, "another").answer == ()


def test_transfer_is_atomic(session):
    assert run(session, Act.TRANSFER, "bank", 0, 1, 60).result is Result.OK
    refused = run(session, Act.TRANSFER, "bank", 0, 1, 60)
    assert (refused.result, refused.message, refused.broken) == (Result.FAILED, "insufficient", False)
    assert run(session, Act.READ_BANK, "bank").answer == (40, 160, 100, 100, 100, 100, 100, 100)


def test_register_compare_and_set(session):
    assert run(session, Act.READ, "register-1").answer == ()
    assert run(session, Act.COMPARE_AND_SET, "register-1", 5, 6).message == "mismatch"
    assert run(session, Act.WRITE, "register-1", 5).result is Result.OK
    assert run(session, Act.COMPARE_AND_SET, "register-1", 5, 6).result is Result.OK
    assert run(session, Act.COMPARE_AND_SET, "register-1", 5, 7).result is Result.FAILED
    assert run(session, Act.READ, "register-1").answer == (6,)


def test_increment_returns_new_value(session):
    assert [run(session, Act.INCREMENT, "counter-1").answer for _ in range(3)] == [(1,), (2,), (3,)]
    assert run(session, Act.READ_COUNTER, "counter-1").answer == (3,)


def test_serialization_failure_has_no_effect(server, access, session):
    with closing(connect(server, access)) as other:
        other.query("BEGIN ISOLATION LEVEL SERIALIZABLE", within=TIMEOUT)
        other.query("UPDATE bank SET balance = 0 WHERE account = 0", within=TIMEOUT)
        waiting = threading.Timer(0.5, other.query, ("COMMIT",), {"within": TIMEOUT})
        waiting.start()
        response = run(session, Act.TRANSFER, "bank", 0, 1, 10)
        waiting.join()
    assert (response.result, response.code, response.broken) == (Result.FAILED, "40001", False)
    assert run(session, Act.READ_BANK, "bank").answer[:2] == (0, 100)


@pytest.mark.parametrize(
    ("act", "value", "result"),
    [(Act.APPEND, (1,), Result.UNKNOWN), (Act.READ_LEDGER, (), Result.FAILED)],
)
def test_timeout_closes_connection(server, access, session, act, value, result):
    with closing(connect(server, access)) as other:
        other.query("BEGIN", within=TIMEOUT)
        other.query("LOCK TABLE ledger", within=TIMEOUT)
        response = run(session, act, "ledger", *value, within=timedelta(seconds=0.5))
        assert (response.result, response.code, response.broken) == (result, "", True)
        again = run(session, act, "ledger", *value)
        assert (again.result, again.broken) == (Result.FAILED, True), "a closed session sends nothing"


def test_a_deadline_never_cancels_on_the_server(server, access, session):
    with closing(connect(server, access)) as other:
        other.query("BEGIN", within=TIMEOUT)
        other.query("LOCK TABLE ledger", within=TIMEOUT)
        assert run(session, Act.APPEND, "ledger", 9, within=timedelta(seconds=0.5)).result is Result.UNKNOWN
        other.query("COMMIT", within=TIMEOUT)
        count = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        while other.query(count, within=TIMEOUT) != [(0,)]:
            pass
        with closing(connect(server, access)) as reader:
            assert run(reader, Act.READ_LEDGER, "ledger").answer == (9,), "the write committed after the timeout"


def test_terminated_backend_makes_write_unknown(server, access, session):
    [(backend,)] = session.query("SELECT pg_backend_pid()", within=TIMEOUT)
    with closing(connect(server, access)) as other:
        other.query("SELECT pg_terminate_backend(%s, 10000)", (backend,), within=TIMEOUT)
    response = run(session, Act.APPEND, "ledger", 1)
    assert (response.result, response.code, response.broken) == (Result.UNKNOWN, "57P01", True)


def test_read_only_error_is_definite_failure(server, access, session):
    with closing(connect(server, access, options="-c default_transaction_read_only=on")) as standby:
        response = run(standby, Act.APPEND, "ledger", 1)
    assert (response.result, response.code, response.broken) == (Result.FAILED, "25006", False)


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
