"""The record of one SQL client operation, from invocation to completion."""

from dataclasses import dataclass
from enum import Enum


class OperationResult(str, Enum):
    """Jepsen's completion types: `:ok`, `:fail` (definitely no effect) and `:info` (indeterminate).

    An indeterminate operation may take effect at any time after its invocation, or never.
    """

    OK = "ok"
    FAILED = "failed"
    UNKNOWN = "unknown"


class OperationType(str, Enum):
    """The function that an operation invokes (Jepsen's `:f`)."""

    APPEND = "append"
    """Ledger: insert a unique element."""

    READ_LEDGER = "read-ledger"
    """Ledger: read all elements."""

    READ = "read"
    """Register: read the value."""

    WRITE = "write"
    """Register: set the value."""

    COMPARE_AND_SET = "compare-and-set"
    """Register: set the value if it equals the expected one."""


READS = frozenset({OperationType.READ_LEDGER, OperationType.READ})

TABLE_OPERATIONS = {
    "ledger": (OperationType.READ_LEDGER, OperationType.APPEND),
    "register": (OperationType.READ, OperationType.WRITE, OperationType.COMPARE_AND_SET),
}
"""The workload's tables, each with its read and then its writes."""

_TABLES = {op_type: table for table, op_types in TABLE_OPERATIONS.items() for op_type in op_types}

CANARY = "canary "
"""A canary query is a READ of the key CANARY + its name."""

MISMATCH = "mismatch"
"""The message of a compare-and-set that found another value. It failed, but is not an error."""

TIMED_OUT = "timed out; the connection was closed"
"""The message of a statement that the client abandoned at its deadline."""


@dataclass(frozen=True, slots=True)
class Operation:
    """An invocation and its completion.

    Attributes:
        number: unique in the history, in order of invocation.
        client: Jepsen's process. It runs one operation at a time and is retired after an indeterminate one.
        region: the client's region.
        key: the name of the register (a single value) or ledger (a set to which unique elements are appended).
        value: the arguments: APPEND (element,); WRITE (new,); COMPARE_AND_SET (old, new); otherwise ().
        output: READ_LEDGER the elements; READ (value,), or () if unset; otherwise ().
        invoked: the invocation time (s, monotonic clock of the runner).
        completed: the time of the response or timeout (s).
        code: the error's SQLSTATE, or "".
        message: the start of the error message.
        node: the database node that served the session; "" without a session.
        stale: whether this is a deliberately stale read.
        attempt: the attempt number, starting at 1.
        retry_of: the operation number of the first attempt, if this is a retry.
        node_region: the region of `node`; "" without a session or if unknown; None in older recordings.
    """

    number: int
    client: int
    region: str
    op_type: OperationType
    key: str
    value: tuple[int, ...]
    output: tuple[int, ...]
    invoked: float
    completed: float
    result: OperationResult
    code: str = ""
    message: str = ""
    node: str = ""
    stale: bool = False
    attempt: int = 1
    retry_of: int | None = None
    node_region: str | None = None

    @property
    def is_canary(self) -> bool:
        """Whether this is a query of the user's data."""
        return self.key.startswith(CANARY)

    @property
    def data(self) -> str:
        """The data that the operation accesses: the name of the workload's table, or "canary NAME"."""
        return self.key if self.is_canary else _TABLES[self.op_type]

    @property
    def declined(self) -> bool:
        """Whether the operation is a compare-and-set that found another value."""
        return self.result is OperationResult.FAILED and self.message == MISMATCH
