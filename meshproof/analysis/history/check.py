"""Check a history for consistency anomalies, key by key.

The checkers are sound: an anomaly holds whether or not indeterminate operations took effect. Deliberately stale reads
are exempt from recency checks.
"""

from collections.abc import Callable, Sequence

from meshproof.analysis.history.anomaly import Anomaly
from meshproof.analysis.history.ledger import check_ledger
from meshproof.analysis.history.register import check_register
from meshproof.model.facts.operation import Operation, OperationType
from meshproof.model.formatting import grouped

type Checker = Callable[[str, Sequence[Operation], Sequence[Operation]], list[Anomaly]]

_CHECKERS: dict[OperationType, Checker] = {
    OperationType.APPEND: check_ledger,
    OperationType.READ_LEDGER: check_ledger,
    OperationType.READ: check_register,
    OperationType.WRITE: check_register,
    OperationType.COMPARE_AND_SET: check_register,
}


def check_history(operations: Sequence[Operation], finals: Sequence[Operation]) -> tuple[Anomaly, ...]:
    """Return all anomalies and undecided checks, sorted by time. Those without a time come first.

    Args:
        operations: the history of all clients, in any order. It must include every write to its keys.
        finals: the reads of every key from every region after recovery, with the workload stopped.

    Raises:
        ValueError: two operations have the same number.
    """
    if len({operation.number for part in (operations, finals) for operation in part}) < len(operations) + len(finals):
        raise ValueError("operations of a history and its final reads must have different numbers")
    operations_by_key, finals_by_key = _by_key(operations), _by_key(finals)
    anomalies = [
        anomaly
        for checker, key in dict.fromkeys([*operations_by_key, *finals_by_key])
        for anomaly in checker(key, operations_by_key.get((checker, key), ()), finals_by_key.get((checker, key), ()))
    ]
    return tuple(sorted(anomalies, key=lambda anomaly: anomaly.times or ()))


def _by_key(operations: Sequence[Operation]) -> dict[tuple[Checker, str], list[Operation]]:
    return grouped(((_CHECKERS[operation.op_type], operation.key), operation) for operation in operations)
