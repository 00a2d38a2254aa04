"""Check the counter workload for monotonicity and for lost or duplicated increments.

As in Jepsen's counter checker, each value must lie between the number of increments acknowledged before the operation's
invocation and the number attempted before its completion.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter

from meshproof.analysis.history.anomaly import Anomaly, AnomalyKind, build_anomaly, format_operations
from meshproof.analysis.history.retries import RetryChain, group_retries
from meshproof.model.facts.operation import Operation, OperationResult, OperationType


def check_counter(key: str, operations: Sequence[Operation], finals: Sequence[Operation]) -> list[Anomaly]:
    """Return the first anomaly of each kind in the operations and final reads of one counter."""
    increments = [operation for operation in operations if operation.op_type is OperationType.INCREMENT]
    successful = [operation for operation in [*operations, *finals] if operation.result is OperationResult.OK]
    successful.sort(key=attrgetter("invoked"))
    first_by_kind: dict[AnomalyKind, Anomaly] = {}
    for violation in (
        *_duplicate_values(key, increments),
        *_non_monotonic(key, successful),
        *_out_of_bounds(key, group_retries(increments), successful, {final.number for final in finals}),
    ):
        first_by_kind.setdefault(violation.kind, violation)
    return list(first_by_kind.values())


def _duplicate_values(key: str, increments: Sequence[Operation]) -> Iterator[Anomaly]:
    by_value: defaultdict[int, list[Operation]] = defaultdict(list)
    for increment in increments:
        if increment.result is OperationResult.OK and increment.output:
            by_value[increment.output[0]].append(increment)
    for value, duplicates in by_value.items():
        if len(duplicates) > 1:
            message = f"{key}: {format_operations(duplicates)} each incremented the counter to {value}"
            yield build_anomaly(AnomalyKind.LOST_UPDATE, duplicates, message)


def _non_monotonic(key: str, successful: Sequence[Operation]) -> Iterator[Anomaly]:
    """Report values that contradict a value returned before the operation's invocation."""
    by_completion = sorted((operation for operation in successful if not operation.stale), key=attrgetter("completed"))
    highest: Operation | None = None
    index = 0
    for operation in successful:
        while index < len(by_completion) and by_completion[index].completed < operation.invoked:
            if highest is None or _value(by_completion[index]) > _value(highest):
                highest = by_completion[index]
            index += 1
        if highest is None or operation.stale:
            continue
        lower_bound = _value(highest) + (operation.op_type is OperationType.INCREMENT)
        if _value(operation) < lower_bound:
            message = (
                f"{key}: operation {operation.number} in {operation.region} returned {_value(operation)}, "
                f"{operation.invoked - highest.completed:.3f} s after operation {highest.number} "
                f"returned {_value(highest)}"
            )
            yield build_anomaly(AnomalyKind.NON_MONOTONIC, [highest, operation], message)


def _out_of_bounds(
    key: str, increments: Sequence[RetryChain], successful: Sequence[Operation], finals: set[int]
) -> Iterator[Anomaly]:
    effective = [chain for chain in increments if chain.result is not OperationResult.FAILED]
    acknowledged = sorted(chain.completed for chain in effective if chain.result is OperationResult.OK)
    invocations = sorted(chain.invoked for chain in effective)
    by_completion = sorted(successful, key=attrgetter("completed"))
    upper_bounds = {}
    attempted = 0
    for operation in by_completion:
        while attempted < len(invocations) and invocations[attempted] <= operation.completed:
            attempted += 1
        upper_bounds[operation.number] = attempted
    committed = 0
    for operation in successful:
        while committed < len(acknowledged) and acknowledged[committed] < operation.invoked:
            committed += 1
        value = _value(operation)
        prefix = f"{key}: operation {operation.number} in {operation.region} returned {value}"
        lower_bound = committed + (operation.op_type is OperationType.INCREMENT)
        if value < lower_bound and not operation.stale:
            kind = AnomalyKind.LOST_WRITE if operation.number in finals else AnomalyKind.LOST_UPDATE
            message = f"{prefix} after {committed} acknowledged increments"
            yield build_anomaly(kind, [operation], message)
        if value > upper_bounds[operation.number]:
            yield _classify_excess(prefix, operation, increments, upper_bounds[operation.number])


def _classify_excess(prefix: str, operation: Operation, increments: Sequence[RetryChain], upper_bound: int) -> Anomaly:
    before = [chain for chain in increments if chain.attempts[0].invoked <= operation.completed]
    repeated = [attempt for chain in before if len(chain.effective) > 1 for attempt in chain.effective]
    retries = sum(len(chain.effective) - 1 for chain in before if chain.effective)
    failed = [a for chain in before for a in chain.attempts if a.result is OperationResult.FAILED]
    excess = _value(operation) - upper_bound
    if excess <= retries:
        message = f"{prefix}, {excess} too high: an indeterminate increment was retried ({format_operations(repeated)})"
        return build_anomaly(AnomalyKind.APPLIED_TWICE, [*repeated, operation], message)
    if excess <= retries + len(failed):
        message = f"{prefix}, {excess} too high: failed increments took effect ({format_operations(failed)})"
        return build_anomaly(AnomalyKind.ABORTED_READ, [*failed, operation], message)
    return build_anomaly(
        AnomalyKind.UNEXPECTED_VALUE, [operation], f"{prefix} after only {upper_bound} attempted increments"
    )


def _value(operation: Operation) -> int:
    return operation.output[0] if operation.output else 0
