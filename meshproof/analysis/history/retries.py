"""Group a write and its retries into one logical operation."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from meshproof.model.facts.operation import Operation, OperationResult


@dataclass(frozen=True, slots=True)
class RetryChain:
    """All attempts of one write, in order of invocation.

    Attributes:
        result: OK if an attempt was acknowledged, else UNKNOWN if one is indeterminate, else FAILED.
        invoked: the invocation time of the first attempt that may have taken effect (s).
        completed: the time of the first acknowledgement (s); infinity without one.
    """

    attempts: tuple[Operation, ...]
    result: OperationResult
    invoked: float
    completed: float

    @property
    def effective(self) -> tuple[Operation, ...]:
        """The attempts that may have taken effect. More than one indicates an unsafe retry."""
        return tuple(attempt for attempt in self.attempts if attempt.result is not OperationResult.FAILED)

    @property
    def value(self) -> tuple[int, ...]:
        """The arguments, which all attempts share."""
        return self.attempts[0].value


def group_retries(operations: Iterable[Operation]) -> list[RetryChain]:
    """Group writes of one type by their first attempt."""
    attempts: defaultdict[int, list[Operation]] = defaultdict(list)
    for operation in operations:
        attempts[operation.number if operation.retry_of is None else operation.retry_of].append(operation)
    return [_chain(group) for group in attempts.values()]


def _chain(attempts: list[Operation]) -> RetryChain:
    if len(attempts) > 1:
        attempts.sort(key=lambda attempt: attempt.invoked)
    effective = [attempt for attempt in attempts if attempt.result is not OperationResult.FAILED]
    acknowledged = [attempt.completed for attempt in effective if attempt.result is OperationResult.OK]
    result = OperationResult.OK if acknowledged else OperationResult.UNKNOWN if effective else OperationResult.FAILED
    first = (effective or attempts)[0].invoked
    return RetryChain(tuple(attempts), result, first, min(acknowledged, default=float("inf")))
