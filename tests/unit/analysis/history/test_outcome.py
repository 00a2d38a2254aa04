"""Classification of SQL errors as definite or indeterminate."""

import pytest

from meshproof.analysis.history.outcome import SqlFailure, classify_result
from meshproof.model.facts.operation import OperationResult

OK, FAILED, UNKNOWN = OperationResult.OK, OperationResult.FAILED, OperationResult.UNKNOWN

# SQLSTATE, message, result of a write
ERRORS = [
    ("40001", "restart transaction: TransactionRetryWithProtoRefreshError", FAILED),
    ("40003", "result is ambiguous: error=rpc error", UNKNOWN),
    ("40001", "restart transaction: result is ambiguous", UNKNOWN),
    ("57014", "query execution canceled", UNKNOWN),
    ("57P01", "terminating connection due to administrator command", UNKNOWN),
    ("57P01", "terminating connection due to unexpected postmaster exit", UNKNOWN),
    ("57P02", "terminating connection because of crash of another server process", UNKNOWN),
    ("58C00", "key range id:71 is unavailable", UNKNOWN),
    ("58C01", "internal connection failure", UNKNOWN),
    ("XXUUU", "replica unavailable: (n1,s1):1 unable to serve request to r71", UNKNOWN),
    ("XXUUU", "result is ambiguous: error=replica unavailable", UNKNOWN),
    ("XXUUU", "context deadline exceeded", UNKNOWN),
    ("XXUUU", "rpc error: code = Unavailable", UNKNOWN),
    ("XXA00", "transaction committed but schema change aborted", OK),
    ("XX000", "internal error", UNKNOWN),
    ("25006", "cannot execute INSERT in a read-only transaction", FAILED),
    ("25P02", "current transaction is aborted", FAILED),
    ("53200", "memory budget exceeded", UNKNOWN),
    ("08006", "connection failure", UNKNOWN),
    ("08003", "connection does not exist", UNKNOWN),
    ("08007", "transaction resolution unknown", UNKNOWN),
    ("28000", "no pg_hba.conf entry", FAILED),
    ("28P01", "password authentication failed", FAILED),
    ("42501", "permission denied", FAILED),
    ("23505", "duplicate key value violates unique constraint", UNKNOWN),
    ("99999", "unknown error", UNKNOWN),
    ("", "server closed the connection unexpectedly", UNKNOWN),
    ("", "SSL error: unexpected eof while reading", UNKNOWN),
    ("", "no answer within 3 s", UNKNOWN),
]


@pytest.mark.parametrize(("code", "message", "result"), ERRORS)
def test_only_write_errors_can_be_indeterminate(code, message, result):
    assert classify_result(SqlFailure(code, message)) is result
    assert classify_result(SqlFailure(code, message), read=True) is FAILED


def test_commit_without_error_is_ok():
    assert classify_result(None) is OK
    assert classify_result(None, notices=("there is no transaction in progress",)) is OK


@pytest.mark.parametrize(
    "notice",
    [
        "canceling wait for synchronous replication due to user request",
        "canceling the wait for synchronous replication and terminating connection due to administrator command",
        "The transaction has already committed locally, but might not have been replicated to the standby.",
    ],
)
def test_unreplicated_commit_is_indeterminate(notice):
    assert classify_result(None, notices=(notice,)) is UNKNOWN
    assert classify_result(SqlFailure("57P01", "terminating connection"), notices=(notice,)) is UNKNOWN
    assert classify_result(None, notices=(notice,), read=True) is OK
