"""Classify a SQL operation as acknowledged, failed or indeterminate from its SQLSTATE.

Each operation is one autocommitted statement, so an error is indeterminate unless it is listed here. CockroachDB uses
the codes of the PostgreSQL manual, appendix A, and adds XXA00.
"""

import re
from dataclasses import dataclass

from meshproof.model.facts.operation import OperationResult


@dataclass(frozen=True)
class SqlFailure:
    """The error that ended an operation.

    Attributes:
        code: the SQLSTATE; "" for a lost connection or a client timeout.
        message: the text from the server or driver.
    """

    code: str
    message: str


DEFINITE_FAILURES = {
    "40001": "serialization_failure",
    "25006": "read_only_sql_transaction",
    "25P02": "in_failed_sql_transaction",
    "28000": "invalid_authorization_specification",
    "28P01": "invalid_password",
    "42501": "insufficient_privilege",
}
"""Errors after which the transaction definitely did not commit."""

DEFINITE_COMMITS = {"XXA00": "transaction_committed_with_schema_change_failure"}
"""Errors after which the transaction definitely committed."""

AMBIGUOUS = re.compile(r"result is ambiguous", re.I)
UNREPLICATED = re.compile(r"cancell?ing (the )?wait for synchronous replication|already committed locally", re.I)
"""PostgreSQL's warning for a commit that no synchronous standby has confirmed."""


def classify_result(error: SqlFailure | None, *, read: bool = False, notices: tuple[str, ...] = ()) -> OperationResult:
    """Return whether an SQL statement that was sent succeeded (OK), had no effect (FAILED) or may have (UNKNOWN).

    Args:
        error: None on success.
        read: whether the statement is read-only.
        notices: the server's warnings, including their details.
    """
    if read:
        return OperationResult.FAILED if error else OperationResult.OK
    if any(map(UNREPLICATED.search, notices)):
        return OperationResult.UNKNOWN
    if error is None:
        return OperationResult.OK
    if error.code == "40003" or AMBIGUOUS.search(error.message):
        return OperationResult.UNKNOWN
    if error.code in DEFINITE_FAILURES:
        return OperationResult.FAILED
    return OperationResult.OK if error.code in DEFINITE_COMMITS else OperationResult.UNKNOWN
