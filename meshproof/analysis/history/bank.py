"""Check the bank workload for atomic and durable transfers.

As in Jepsen's bank test, every read must show the initial total and no negative balance. The balances must also result
from the acknowledged transfers plus a subset of the concurrent and indeterminate ones.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import permutations
from operator import attrgetter

from meshproof.analysis.history.anomaly import Anomaly, AnomalyKind, build_anomaly, format_operations
from meshproof.analysis.history.final_reads import have_converged
from meshproof.analysis.history.retries import RetryChain, group_retries
from meshproof.analysis.history.transfers import MAX_STATES, Transfer, apply_transfers, is_reachable
from meshproof.model.facts.operation import BANK_ACCOUNTS, BANK_BALANCE, Operation, OperationResult, OperationType

INITIAL_BALANCES = (BANK_BALANCE,) * BANK_ACCOUNTS

_MAX_INTERIM_STATES = 2_000
"""The state limit for non-final reads. It is low because a history may have thousands of them."""

_MAX_CANDIDATES = 500
"""The number of most recent transfers that are tried as the lost or aborted one."""


def check_bank(
    key: str, operations: Sequence[Operation], finals: Sequence[Operation], initial: tuple[int, ...] = INITIAL_BALANCES
) -> list[Anomaly]:
    """Return the anomalies in the TRANSFER and READ_BANK operations and the final reads of one bank."""
    return list(_BankChecker(key, operations, finals, initial).anomalies())


@dataclass(frozen=True)
class _ExpectedState:
    """The balances after all transfers that precede a read, and the transfers that it may also observe."""

    balances: tuple[int, ...]
    optional: tuple[RetryChain, ...]


class _BankChecker:
    def __init__(
        self, key: str, operations: Sequence[Operation], finals: Sequence[Operation], initial: tuple[int, ...]
    ) -> None:
        self.key = key
        self.initial = initial
        self.chains = group_retries(
            operation for operation in operations if operation.op_type is OperationType.TRANSFER
        )
        self.finals = [read for read in finals if _is_ok_read(read) and not read.stale]
        self.reads = [read for read in operations if _is_ok_read(read)]

    def anomalies(self) -> Iterator[Anomaly]:
        all_reads = [*self.reads, *self.finals]
        wrong_totals = [read for read in all_reads if self._has_wrong_total(read) and (read.output or not read.stale)]
        excluded = {read.number for read in wrong_totals}
        if wrong_totals:
            yield build_anomaly(
                AnomalyKind.WRONG_TOTAL,
                wrong_totals,
                f"{self.key}: {format_operations(wrong_totals)} read {len(wrong_totals[0].output)} balances "
                f"totalling {sum(wrong_totals[0].output)}, expected {len(self.initial)} totalling {sum(self.initial)}",
            )
        if negative := [read for read in all_reads if any(balance < 0 for balance in read.output)]:
            yield build_anomaly(
                AnomalyKind.NEGATIVE_BALANCE,
                negative,
                f"{self.key}: {format_operations(negative)} read a negative balance of {min(negative[0].output)}",
            )
        current = sorted(
            (read for read in all_reads if not read.stale and read.number not in excluded), key=attrgetter("invoked")
        )
        yield from self._unexplained(current)
        if self.finals:
            yield from self._divergence()
        elif any(chain.result is OperationResult.OK for chain in self.chains):
            yield build_anomaly(
                AnomalyKind.UNDECIDED, [], f"{self.key}: no final read confirms the acknowledged transfers"
            )

    def _has_wrong_total(self, read: Operation) -> bool:
        return len(read.output) != len(self.initial) or sum(read.output) != sum(self.initial)

    def _unexplained(self, reads: Sequence[Operation]) -> Iterator[Anomaly]:
        final_numbers = {read.number for read in self.finals}
        reported: set[AnomalyKind] = set()
        for read, expected in self._expected_states(reads):
            final = read.number in final_numbers
            limit = MAX_STATES if final else _MAX_INTERIM_STATES
            explained = is_reachable(expected.balances, read.output, _transfers(expected.optional), limit)
            if explained is None and final and AnomalyKind.UNDECIDED not in reported:
                reported.add(AnomalyKind.UNDECIDED)
                yield build_anomaly(
                    AnomalyKind.UNDECIDED,
                    [read],
                    f"{self.key}: search limit reached for the final read in {read.region} "
                    f"({len(expected.optional)} indeterminate transfers)",
                )
            if explained is False:
                violation = self._classify(read, expected, final)
                if violation.kind not in reported:  # later reads would repeat it
                    reported.add(violation.kind)
                    yield violation

    def _expected_states(self, reads: Sequence[Operation]) -> Iterator[tuple[Operation, _ExpectedState]]:
        """Yield each read with its expected state. `reads` must be sorted by invocation."""
        pending = sorted((chain for chain in self.chains if chain.result is not OperationResult.FAILED), key=_INVOKED)
        active: list[RetryChain] = []
        balances, index = self.initial, 0
        for read in reads:
            while index < len(pending) and pending[index].invoked <= read.completed:
                active.append(pending[index])
                index += 1
            committed = [chain for chain in active if chain.completed < read.invoked]
            if committed:
                balances = apply_transfers(balances, _transfers(committed))
                active = [chain for chain in active if chain.completed >= read.invoked]
            yield read, _ExpectedState(balances, tuple(chain for chain in active if chain.invoked <= read.completed))

    def _classify(self, read: Operation, expected: _ExpectedState, final: bool) -> Anomaly:
        """Classify an invalid read by the first hypothesis that yields its balances."""
        before = [chain for chain in self.chains if chain.invoked <= read.completed]
        optional = _transfers(expected.optional)
        prefix = f"{self.key}: the balances read in {read.region} (operation {read.number})"
        repeated = [chain for chain in before if len(chain.effective) > 1]
        duplicates = [_transfer(chain) for chain in repeated for _ in chain.effective[1:]]
        if duplicates and is_reachable(expected.balances, read.output, optional + duplicates, _MAX_INTERIM_STATES):
            attempts = [attempt for chain in repeated for attempt in chain.effective]
            return build_anomaly(
                AnomalyKind.APPLIED_TWICE,
                [*attempts, read],
                f"{prefix} include both an indeterminate transfer and its retry ({format_operations(attempts)})",
            )
        failed = [chain for chain in before if chain.result is OperationResult.FAILED]
        for chain in reversed(failed[-_MAX_CANDIDATES:]):
            if is_reachable(expected.balances, read.output, [*optional, _transfer(chain)], _MAX_INTERIM_STATES):
                return build_anomaly(
                    AnomalyKind.ABORTED_READ,
                    [*chain.attempts, read],
                    f"{prefix} include a failed transfer ({format_operations(chain.attempts)})",
                )
        acknowledged = [chain for chain in before if chain.completed < read.invoked]
        for chain in sorted(acknowledged, key=_COMPLETED, reverse=True)[:_MAX_CANDIDATES]:
            source, target, amount = _transfer(chain)
            reverted = apply_transfers(expected.balances, [(target, source, amount)])
            if is_reachable(reverted, read.output, optional, _MAX_INTERIM_STATES):
                return build_anomaly(
                    AnomalyKind.LOST_WRITE if final else AnomalyKind.STALE_READ,
                    [*chain.attempts, read],
                    f"{prefix} omit an acknowledged transfer, such as {format_operations(chain.attempts)}",
                )
        return build_anomaly(
            AnomalyKind.UNEXPLAINED_BALANCES,
            [read],
            f"{prefix} do not result from the {len(acknowledged)} acknowledged transfers plus any subset of the "
            f"{len(expected.optional)} concurrent or indeterminate ones",
        )

    def _divergence(self) -> Iterator[Anomaly]:
        """Report final reads whose difference no late commit of an indeterminate transfer explains."""
        unknown = _transfers([chain for chain in self.chains if chain.result is OperationResult.UNKNOWN])
        both_directions = [*unknown, *map(_reverse, unknown)]
        differing = {
            (first.output, second.output, first.completed < second.invoked): (first, second)
            for first, second in permutations(self.finals, 2)
            if first.output != second.output
        }
        for (before, after, sequential), (first, second) in differing.items():
            if (
                len(before) != len(after)
                or is_reachable(before, after, unknown if sequential else both_directions) is False
            ):
                yield build_anomaly(
                    AnomalyKind.DIVERGENT,
                    [first, second],
                    f"{self.key}: the final balances differ ({first.region} {before}, {second.region} {after})",
                )
                return
        if differing and not have_converged(self.finals):
            yield build_anomaly(
                AnomalyKind.UNDECIDED,
                self.finals,
                f"{self.key}: the final reads differ by indeterminate transfers, which may have committed between them",
            )


_INVOKED, _COMPLETED = attrgetter("invoked"), attrgetter("completed")


def _is_ok_read(operation: Operation) -> bool:
    return operation.op_type is OperationType.READ_BANK and operation.result is OperationResult.OK


def _transfer(chain: RetryChain) -> Transfer:
    source, target, amount = chain.value
    return source, target, amount


def _transfers(retry_chains: Sequence[RetryChain]) -> list[Transfer]:
    return [_transfer(chain) for chain in retry_chains]


def _reverse(transfer: Transfer) -> Transfer:
    source, target, amount = transfer
    return target, source, amount
