"""Classify a SQL operation as acknowledged, failed or indeterminate from its SQLSTATE and transaction phase.

An error before COMMIT is a definite failure. An error on COMMIT or an autocommitted statement is indeterminate unless
it is listed here. CockroachDB uses the codes of the PostgreSQL manual, appendix A, and adds XXA00.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum

from meshproof.model.facts.operation import OperationResult


class TransactionPhase(str, Enum):
    """The phase in which an operation ended."""

    CONNECTING = "connecting"
    """No statement was sent."""

    BEFORE_COMMIT = "before commit"
    """COMMIT was not sent, so the transaction rolls back."""

    COMMIT = "commit"
    """COMMIT or an autocommitted statement was sent."""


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


def classify_result(
    phase: TransactionPhase,
    error: SqlFailure | None = None,
    *,
    read: bool = False,
    notices: tuple[str, ...] = (),
) -> OperationResult:
    """Return the result of a completed operation.

    Args:
        phase: the phase in which it ended.
        error: None on success.
        read: whether it is read-only.
        notices: the server's warnings, including their details.

    Raises:
        ValueError: it ended before the commit without an error.
    """
    if error is None and phase is not TransactionPhase.COMMIT:
        raise ValueError(f"operation ended in phase {phase.value!r} without an error")
    if read or phase is TransactionPhase.CONNECTING:
        return OperationResult.FAILED if error else OperationResult.OK
    if any(map(UNREPLICATED.search, notices)):
        return OperationResult.UNKNOWN
    if error is None:
        return OperationResult.OK
    if error.code == "40003" or AMBIGUOUS.search(error.message):
        return OperationResult.UNKNOWN
    if phase is TransactionPhase.BEFORE_COMMIT or error.code in DEFINITE_FAILURES:
        return OperationResult.FAILED
    return OperationResult.OK if error.code in DEFINITE_COMMITS else OperationResult.UNKNOWN
