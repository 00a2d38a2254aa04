"""Measure stalls and idle periods in the history of SQL clients."""

from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise

from meshproof.model.facts.operation import Operation, OperationResult


def longest_stall(operations: Sequence[Operation], since: float, until: float) -> float:
    """Return the longest interval (s) in which operations were pending or failing and none succeeded.

    A stall starts at the last success or the next invocation, whichever is later, so idle time does not count. A fast
    failure does not end it.

    Args:
        operations: the reads or the writes of one region, sorted by completion.
        since: the start of the window (s, monotonic).
        until: the end of the window, which truncates an ongoing stall.
    """
    successes = [op.completed for op in operations if op.result is OperationResult.OK and since < op.completed < until]
    first_invoked = list(accumulate((op.invoked for op in reversed(operations)), min, initial=until))[::-1]
    longest, index = 0.0, 0
    for last, success in pairwise((since, *successes, until)):
        while index < len(operations) and operations[index].completed <= last:
            index += 1
        longest = max(longest, success - max(last, first_invoked[index]))
    return longest


def longest_idle(operations: Iterable[Operation], since: float, until: float) -> float:
    """Return the longest interval (s) in the window with no operation in flight. It could hide a stall."""
    longest, covered = 0.0, since
    for operation in sorted(operations, key=lambda operation: operation.invoked):
        if operation.completed > since and operation.invoked < until:
            longest = max(longest, operation.invoked - covered)
            covered = max(covered, operation.completed)
    return max(longest, until - covered)
