"""Check the compare-and-set register workload for linearizability, and shrink the counterexample.

The search for a linearization is Wing and Gong's algorithm in the just-in-time form of Lowe, "Testing for
linearizability" (2017). It tracks all possible configurations event by event. An indeterminate write stays pending
until no remaining operation can observe it.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter

from meshproof.analysis.history.anomaly import Anomaly, AnomalyKind, build_anomaly
from meshproof.model.facts.operation import Operation, OperationResult, OperationType
from meshproof.model.formatting import format_list

type RegisterValue = int | None
"""A register's value; None before the first write."""

type Configuration = tuple[RegisterValue, frozenset[int]]
"""A value and the numbers of the pending operations that are already linearized."""

MAX_CONFIGURATIONS = 20_000
"""The limit on simultaneous configurations (about 20 MB)."""

MAX_STEPS = 2_000_000
"""The limit on configurations visited per history (a few seconds)."""

_MAX_SHRINK_WINDOW = 60
"""The largest window that is shrunk one operation at a time."""


class SearchLimitError(Exception):
    """The search for a linearization of a history exceeded its memory or step limit."""


def first_nonlinearizable(
    operations: Sequence[Operation], initial_values: Iterable[RegisterValue] = (None,)
) -> Operation | None:
    """Return the first operation, by completion, that cannot be linearized, or None.

    Args:
        operations: successful non-stale reads, and acknowledged or indeterminate writes.
        initial_values: the possible initial values of the register.

    Raises:
        SearchLimitError: the history has too many concurrent operations.
    """
    by_number = {operation.number: operation for operation in operations}
    configurations: set[Configuration] = {(value, frozenset()) for value in initial_values}
    pending: dict[int, Operation] = {}
    observers = Counter(value for operation in operations for value in observed_value(operation))
    steps = 0
    for _, is_completion, number in _events(operations):
        operation = by_number[number]
        if not is_completion:
            if operation.result is OperationResult.OK or observers[operation.value[-1]]:
                pending[number] = operation
            continue
        configurations, visited = _linearize(configurations, number, pending)
        steps += visited
        if not configurations:
            return operation
        if steps > MAX_STEPS:
            raise SearchLimitError
        del pending[number]
        observers.subtract(observed_value(operation))
        unobservable = [
            n
            for n, write in pending.items()
            if write.result is not OperationResult.OK and not observers[write.value[-1]]
        ]
        for other in unobservable:
            observers.subtract(observed_value(pending.pop(other)))
        if unobservable:
            configurations = {(value, linearized.difference(unobservable)) for value, linearized in configurations}
    return None


def observed_value(operation: Operation) -> tuple[RegisterValue, ...]:
    """Return `(value,)` with the value that a read returned or a compare-and-set expects; `()` for a plain write."""
    if operation.op_type is OperationType.READ:
        return (operation.output[0] if operation.output else None,)
    return (operation.value[0],) if operation.op_type is OperationType.COMPARE_AND_SET else ()


def _events(operations: Sequence[Operation]) -> list[tuple[float, bool, int]]:
    """Return (time, is_completion, operation number) of all invocations and successful completions, sorted by time.

    At equal times invocations come first, so that such operations are concurrent.
    """
    invocations = [(operation.invoked, False, operation.number) for operation in operations]
    completions = [
        (operation.completed, True, operation.number)
        for operation in operations
        if operation.result is OperationResult.OK
    ]
    return sorted(invocations + completions)


def _linearize(
    configurations: set[Configuration], number: int, pending: Mapping[int, Operation]
) -> tuple[set[Configuration], int]:
    """Advance the linearizability search until the operation `number` has taken effect.

    A search state is (register value, the `pending` operations already applied). Return (the states that can be
    reached from `configurations` and in which that operation has taken effect, the number of states visited).
    """
    reads = [
        (other, operation.output[0] if operation.output else None)
        for other, operation in pending.items()
        if operation.op_type is OperationType.READ
    ]
    writes = [(other, operation) for other, operation in pending.items() if operation.op_type is not OperationType.READ]

    def apply_reads(value: RegisterValue, linearized: frozenset[int]) -> Configuration:
        """Return the search state with all pending reads of `value` linearized, which is safe: reads change nothing."""
        matching = [other for other, output in reads if output == value and other not in linearized]
        return (value, linearized.union(matching)) if matching else (value, linearized)

    reached = {apply_reads(*configuration) for configuration in configurations}
    stack = list(reached)
    successors: set[Configuration] = set()
    while stack:
        value, linearized = stack.pop()
        if number in linearized:
            successors.add((value, linearized - {number}))
            continue
        for other, write in writes:
            if other not in linearized and (write.op_type is OperationType.WRITE or write.value[0] == value):
                configuration = apply_reads(write.value[-1], linearized | {other})
                if configuration not in reached:
                    reached.add(configuration)
                    stack.append(configuration)
        if len(reached) > MAX_CONFIGURATIONS:
            raise SearchLimitError
    return successors, len(reached)


def check_register(key: str, operations: Sequence[Operation], finals: Sequence[Operation]) -> list[Anomaly]:
    """Check one register's operations and final reads for linearizability. Return at most the first anomaly."""
    relevant = sorted(filter(_is_relevant, [*operations, *finals]), key=attrgetter("invoked"))
    try:
        invalid = first_nonlinearizable(relevant)
        counterexample = None if invalid is None else _shrink(relevant, invalid)
    except SearchLimitError:
        message = f"{key}: search limit reached; too many of the {len(relevant)} operations are concurrent"
        return [build_anomaly(AnomalyKind.UNDECIDED, relevant, message)]
    if invalid is None or counterexample is None:
        return []
    return [_classify(key, invalid, counterexample, operations, is_final=any(invalid is final for final in finals))]


def _is_relevant(operation: Operation) -> bool:
    if operation.op_type is OperationType.READ:
        return operation.result is OperationResult.OK and not operation.stale
    return operation.result is not OperationResult.FAILED


def _shrink(operations: Sequence[Operation], invalid: Operation) -> list[Operation]:
    """Reduce a history that is not linearizable at the operation `invalid` to a small counterexample.

    The counterexample holds whatever the results of the omitted operations. Bisect for the latest time window that is
    not linearizable from any initial value, then drop operations as long as that stays so.
    """
    truncated = [_relax(operation, operation.completed <= invalid.completed) for operation in operations]
    history = [operation for operation in truncated if operation and operation.invoked <= invalid.completed]
    starts = sorted({operation.completed for operation in history if operation.completed < invalid.invoked})
    smallest, initial_values = history, _UNSET
    low, high = 0, len(starts) - 1
    while low <= high:
        middle = (low + high) // 2
        window = _since(starts[middle], history)
        if first_nonlinearizable(window, _initial_values(window)) is None:
            high = middle - 1
        else:
            smallest, initial_values, low = window, _initial_values(window), middle + 1
    if len(smallest) <= _MAX_SHRINK_WINDOW:
        for operation in [
            operation for operation in smallest if operation.result is OperationResult.OK and operation is not invalid
        ]:
            candidate = _replaced(smallest, operation, _relax(operation, False))
            if first_nonlinearizable(candidate, initial_values) is not None:
                smallest = candidate
    return [operation for operation in smallest if operation.result is OperationResult.OK]


def _since(start: float, operations: Sequence[Operation]) -> list[Operation]:
    """Return the operations that can take effect after the time `start`.

    Those in progress at `start` may have taken effect already, so such writes become indeterminate and reads are
    dropped.
    """
    later = [
        _relax(operation, operation.invoked > start)
        for operation in operations
        if operation.completed > start or operation.result is not OperationResult.OK
    ]
    return [operation for operation in later if operation]


def _relax(operation: Operation, required: bool) -> Operation | None:
    """Return an operation in a form that need not take effect: a write with an unknown result, or None for a read.

    An operation that is `required`, or that did not succeed, is returned unchanged.
    """
    if required or operation.result is not OperationResult.OK:
        return operation
    return None if operation.op_type is OperationType.READ else replace(operation, result=OperationResult.UNKNOWN)


def _replaced(operations: Sequence[Operation], old: Operation, new: Operation | None) -> list[Operation]:
    changed = [new if operation is old else operation for operation in operations]
    return [operation for operation in changed if operation]


_UNSET: tuple[RegisterValue, ...] = (None,)


def _initial_values(operations: Sequence[Operation]) -> tuple[RegisterValue, ...]:
    """Return the initial register values to try: each value that an operation observes, and one that none observes."""
    values = {value for operation in operations for value in observed_value(operation)}
    unobserved = max((value for value in values if value is not None), default=0) + 1
    return (*values, unobserved)


def _classify(
    key: str, invalid: Operation, counterexample: Sequence[Operation], history: Sequence[Operation], is_final: bool
) -> Anomaly:
    (value,) = observed_value(invalid)
    others = [operation for operation in counterexample if operation.number != invalid.number]
    before = f", after {format_list([_describe(other) for other in others], limit=4)}" if others else ""
    prefix = f"{key}: {_describe(invalid)}{before}"
    writers = [
        operation
        for operation in history
        if operation.value and operation.value[-1] == value and operation.invoked <= invalid.completed
    ]
    if value is not None and not any(writer.result is not OperationResult.FAILED for writer in writers):
        if writers:
            message = f"{prefix}, but the write of {value} failed (operation {writers[0].number})"
            return build_anomaly(AnomalyKind.ABORTED_READ, [*writers, invalid], message)
        return build_anomaly(AnomalyKind.UNEXPECTED_VALUE, [invalid], f"{prefix}, a value that no client had written")
    if invalid.op_type is OperationType.COMPARE_AND_SET:
        return build_anomaly(
            AnomalyKind.LOST_UPDATE, counterexample, f"{prefix}: compare-and-set succeeded on an overwritten value"
        )
    if any(other.completed < invalid.invoked for other in others):
        kind = AnomalyKind.LOST_WRITE if is_final else AnomalyKind.STALE_READ
        message = "an acknowledged write is lost" if is_final else "the read missed an earlier write"
        return build_anomaly(kind, counterexample, f"{prefix}: {message}")
    return build_anomaly(
        AnomalyKind.NOT_LINEARIZABLE, counterexample, f"{prefix}: these operations have no linearization"
    )


_FORMATTERS: dict[OperationType, Callable[[Operation], str]] = {
    OperationType.READ: lambda read: f"read {read.output[0] if read.output else 'nothing'}",
    OperationType.WRITE: lambda write: f"wrote {write.value[0]}",
    OperationType.COMPARE_AND_SET: lambda swap: f"changed {swap.value[0]} to {swap.value[1]}",
}


def _describe(operation: Operation) -> str:
    action = _FORMATTERS[operation.op_type](operation)
    interval = f"{operation.invoked:.3f}-{operation.completed:.3f} s"
    return f"operation {operation.number} in {operation.region} {action} ({interval})"
