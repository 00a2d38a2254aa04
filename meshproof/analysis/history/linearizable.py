"""Search for a linearization of a register's history.

This is Wing and Gong's algorithm in the just-in-time form of Lowe, "Testing for linearizability" (2017). It tracks all
possible configurations event by event. An indeterminate write stays pending until no remaining operation can observe
it.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

from meshproof.model.facts.operation import Operation, OperationResult, OperationType

RegisterValue: TypeAlias = int | None
"""A register's value; None before the first write."""

Configuration: TypeAlias = tuple[RegisterValue, frozenset[int]]
"""A value and the numbers of the pending operations that are already linearized."""

MAX_CONFIGURATIONS = 20_000
"""The limit on simultaneous configurations (about 20 MB)."""

MAX_STEPS = 2_000_000
"""The limit on configurations visited per history (a few seconds)."""


class SearchLimitError(Exception):
    """The search exceeded its memory or step limit."""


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
    """Return `(value,)` if the operation requires the register to hold that value, otherwise `()`."""
    if operation.op_type is OperationType.READ:
        return (operation.output[0] if operation.output else None,)
    return (operation.value[0],) if operation.op_type is OperationType.COMPARE_AND_SET else ()


def _events(operations: Sequence[Operation]) -> list[tuple[float, bool, int]]:
    """Return sorted (time, is_completion, number). Invocations win ties, so tied operations are concurrent."""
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
    """Return the configurations in which operation `number` is linearized, and the count of those visited."""
    reads = [
        (other, operation.output[0] if operation.output else None)
        for other, operation in pending.items()
        if operation.op_type is OperationType.READ
    ]
    writes = [(other, operation) for other, operation in pending.items() if operation.op_type is not OperationType.READ]

    def apply_reads(value: RegisterValue, linearized: frozenset[int]) -> Configuration:
        """Linearize all matching reads eagerly, which is safe because reads do not change the value."""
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
