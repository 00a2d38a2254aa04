"""Classification of SQL errors as definite or indeterminate."""

import pytest

from meshproof.analysis.history.outcome import SqlFailure, TransactionPhase, classify_result
from meshproof.model.facts.operation import OperationResult

OK, FAILED, UNKNOWN = OperationResult.OK, OperationResult.FAILED, OperationResult.UNKNOWN

# SQLSTATE, message, result at commit, result before commit
ERRORS = [
    ("40001", "restart transaction: TransactionRetryWithProtoRefreshError", FAILED, FAILED),
    ("40003", "result is ambiguous: error=rpc error", UNKNOWN, UNKNOWN),
    ("40001", "restart transaction: result is ambiguous", UNKNOWN, UNKNOWN),
    ("57014", "query execution canceled", UNKNOWN, FAILED),
    ("57P01", "terminating connection due to administrator command", UNKNOWN, FAILED),
    ("57P01", "terminating connection due to unexpected postmaster exit", UNKNOWN, FAILED),
    ("57P02", "terminating connection because of crash of another server process", UNKNOWN, FAILED),
    ("58C00", "key range id:71 is unavailable", UNKNOWN, FAILED),
    ("58C01", "internal connection failure", UNKNOWN, FAILED),
    ("XXUUU", "replica unavailable: (n1,s1):1 unable to serve request to r71", UNKNOWN, FAILED),
    ("XXUUU", "result is ambiguous: error=replica unavailable", UNKNOWN, UNKNOWN),
    ("XXUUU", "context deadline exceeded", UNKNOWN, FAILED),
    ("XXUUU", "rpc error: code = Unavailable", UNKNOWN, FAILED),
    ("XXA00", "transaction committed but schema change aborted", OK, FAILED),
    ("XX000", "internal error", UNKNOWN, FAILED),
    ("25006", "cannot execute INSERT in a read-only transaction", FAILED, FAILED),
    ("25P02", "current transaction is aborted", FAILED, FAILED),
    ("53200", "memory budget exceeded", UNKNOWN, FAILED),
    ("08006", "connection failure", UNKNOWN, FAILED),
    ("08003", "connection does not exist", UNKNOWN, FAILED),
    ("08007", "transaction resolution unknown", UNKNOWN, FAILED),
    ("28000", "no pg_hba.conf entry", FAILED, FAILED),
    ("28P01", "password authentication failed", FAILED, FAILED),
    ("42501", "permission denied", FAILED, FAILED),
    ("23505", "duplicate key value violates unique constraint", UNKNOWN, FAILED),
    ("99999", "unknown error", UNKNOWN, FAILED),
    ("", "server closed the connection unexpectedly", UNKNOWN, FAILED),
    ("", "SSL error: unexpected eof while reading", UNKNOWN, FAILED),
    ("", "no answer within 3 s", UNKNOWN, FAILED),
]


@pytest.mark.parametrize(("code", "message", "at_commit", "before"), ERRORS)
def test_write_error(code, message, at_commit, before):
    error = SqlFailure(code, message)
    assert classify_result(TransactionPhase.COMMIT, error) is at_commit
    assert classify_result(TransactionPhase.BEFORE_COMMIT, error) is before


@pytest.mark.parametrize(("code", "message", "_at_commit", "_before"), ERRORS)
@pytest.mark.parametrize("phase", list(TransactionPhase))
def test_read_error_is_definite(phase, code, message, _at_commit, _before):
    assert classify_result(phase, SqlFailure(code, message), read=True) is FAILED


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("", "connection refused"),
        ("", "connection timeout expired"),
        ("", "session is read-only"),
        ("57P03", "the database system is starting up"),
        ("57P01", "server is shutting down"),
        ("53300", "sorry, too many clients already"),
        ("08004", "server rejected the connection"),
        ("08P01", "node is running secure mode, SSL connection required"),
    ],
)
def test_connect_error_is_definite(code, message):
    assert classify_result(TransactionPhase.CONNECTING, SqlFailure(code, message)) is FAILED


def test_commit_without_error_is_ok():
    assert classify_result(TransactionPhase.COMMIT) is OK
    assert classify_result(TransactionPhase.COMMIT, notices=("there is no transaction in progress",)) is OK


@pytest.mark.parametrize(
    "notice",
    [
        "canceling wait for synchronous replication due to user request",
        "canceling the wait for synchronous replication and terminating connection due to administrator command",
        "The transaction has already committed locally, but might not have been replicated to the standby.",
    ],
)
def test_unreplicated_commit_is_indeterminate(notice):
    assert classify_result(TransactionPhase.COMMIT, notices=(notice,)) is UNKNOWN
    assert (
        classify_result(TransactionPhase.COMMIT, SqlFailure("57P01", "terminating connection"), notices=(notice,))
        is UNKNOWN
    )
    assert classify_result(TransactionPhase.COMMIT, notices=(notice,), read=True) is OK
