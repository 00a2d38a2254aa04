"""The consistency anomalies that the history checkers report."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from meshproof.model.facts.operation import Operation
from meshproof.model.formatting import format_list


class AnomalyKind(str, Enum):
    """The kinds of consistency violation. Each is certain, whether or not writes with an unknown result took effect."""

    LOST_WRITE = "lost write"
    """An acknowledged write is missing from a final read."""

    DIRTY_READ = "dirty read"
    """An unacknowledged write was read, but is missing from a final read."""

    ABORTED_READ = "aborted read"
    """A read observed a failed write (Adya's G1a)."""

    UNEXPECTED_VALUE = "unexpected value"
    """A read returned a value that no client had written yet."""

    DUPLICATE = "duplicate"
    """An element that was appended once appears more than once."""

    APPLIED_TWICE = "applied twice"
    """An indeterminate write and its retry both took effect."""

    DIVERGENT = "divergent regions"
    """The final reads of two regions differ, and no indeterminate write explains it."""

    STALE_READ = "stale read"
    """A read missed a write that was acknowledged or read before its invocation."""

    LOST_UPDATE = "lost update"
    """Two acknowledged updates are based on the same version."""

    NOT_LINEARIZABLE = "not linearizable"
    """No total order that respects real time is consistent with all results."""

    UNDECIDED = "undecided"
    """Not an anomaly: final reads are missing or ambiguous, or a search limit was reached (`:valid? :unknown`)."""


@dataclass(frozen=True)
class Anomaly:
    """A consistency violation, or an undecided check.

    Attributes:
        operations: the operation numbers of the smallest counterexample found.
        times: their first invocation and last completion (s, monotonic); None without operations.
    """

    kind: AnomalyKind
    operations: tuple[int, ...]
    explanation: str
    times: tuple[float, float] | None


def build_anomaly(kind: AnomalyKind, operations: Sequence[Operation], explanation: str) -> Anomaly:
    """Return an anomaly with `operations` as its counterexample."""
    if not operations:
        return Anomaly(kind, (), explanation, times=None)
    span = min(operation.invoked for operation in operations), max(operation.completed for operation in operations)
    return Anomaly(kind, tuple(operation.number for operation in operations), explanation, span)


def format_operations(operations: Sequence[Operation]) -> str:
    """Format operation numbers: "operation 7", "operations 7, 8, 9 and 12 more"."""
    if len(operations) == 1:
        return f"operation {operations[0].number}"
    return f"operations {format_list(operation.number for operation in operations)}"
