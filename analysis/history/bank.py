"""Check the bank workload for atomic and durable transfers.

As in Jepsen's bank test, every read must show the initial total and no negative balance. The balances must also result
from the acknowledged transfers plus a subset of the concurrent and indeterminate ones.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import permutations
from operator import attrgetter

from analysis.history.anomaly import Anomaly, Kind, anomaly, numbers
from analysis.history.final_reads import agree_at_last
from analysis.history.operation import BANK_ACCOUNTS, BANK_BALANCE, Act, Operation, Result
from analysis.history.retries import Chain, chains
from analysis.history.transfers import SEARCHED, Transfer, apply, reachable

OPENING = (BANK_BALANCE,) * BANK_ACCOUNTS

_MEANWHILE = 2_000
"""The state limit for non-final reads. It is low because a history may have thousands of them."""

_SUSPECTS = 500
"""The number of most recent transfers that are tried as the lost or aborted one."""


def check_bank(
    key: str, operations: Sequence[Operation], finals: Sequence[Operation], opening: tuple[int, ...] = OPENING
) -> list[Anomaly]:
    """Return the anomalies in the TRANSFER and READ_BANK operations and the final reads of one bank."""
    return list(_Bank(key, operations, finals, opening).anomalies())


@dataclass(frozen=True)
class _Basis:
    """The balances after all transfers that precede a read, and the transfers that it may also observe."""

    balances: tuple[int, ...]
    optional: tuple[Chain, ...]


class _Bank:
    def __init__(
        self, key: str, operations: Sequence[Operation], finals: Sequence[Operation], opening: tuple[int, ...]
    ) -> None:
        self.key = key
        self.opening = opening
        self.chains = chains(operation for operation in operations if operation.op_type is Act.TRANSFER)
        self.finals = [read for read in finals if _answered(read) and not read.stale]
        self.reads = [read for read in operations if _answered(read)]

    def anomalies(self) -> Iterator[Anomaly]:
        all_reads = [*self.reads, *self.finals]
        wrong_totals = [read for read in all_reads if self._is_torn(read) and (read.output or not read.stale)]
        excluded = {read.number for read in wrong_totals}
        if wrong_totals:
            yield anomaly(
                Kind.TORN,
                wrong_totals,
                f"{self.key}: {numbers(wrong_totals)} read {len(wrong_totals[0].output)} balances "
                f"totalling {sum(wrong_totals[0].output)}, expected {len(self.opening)} totalling {sum(self.opening)}",
            )
        if negative := [read for read in all_reads if any(balance < 0 for balance in read.output)]:
            yield anomaly(
                Kind.NEGATIVE,
                negative,
                f"{self.key}: {numbers(negative)} read a negative balance of {min(negative[0].output)}",
            )
        current = sorted(
            (read for read in all_reads if not read.stale and read.number not in excluded), key=attrgetter("invoked")
        )
        yield from self._unexplained(current)
        if self.finals:
            yield from self._differing()
        elif any(chain.result is Result.OK for chain in self.chains):
            yield anomaly(Kind.NOT_DECIDED, [], f"{self.key}: no final read confirms the acknowledged transfers")

    def _is_torn(self, read: Operation) -> bool:
        return len(read.output) != len(self.opening) or sum(read.output) != sum(self.opening)

    def _unexplained(self, reads: Sequence[Operation]) -> Iterator[Anomaly]:
        final_numbers = {read.number for read in self.finals}
        reported: set[Kind] = set()
        for read, expected in self._bases(reads):
            final = read.number in final_numbers
            limit = SEARCHED if final else _MEANWHILE
            explained = reachable(expected.balances, read.output, _once(expected.optional), limit)
            if explained is None and final and Kind.NOT_DECIDED not in reported:
                reported.add(Kind.NOT_DECIDED)
                yield anomaly(
                    Kind.NOT_DECIDED,
                    [read],
                    f"{self.key}: search limit reached for the final read in {read.region} "
                    f"({len(expected.optional)} indeterminate transfers)",
                )
            if explained is False:
                violation = self._explain(read, expected, final)
                if violation.kind not in reported:  # later reads would repeat it
                    reported.add(violation.kind)
                    yield violation

    def _bases(self, reads: Sequence[Operation]) -> Iterator[tuple[Operation, _Basis]]:
        """Yield each read with its expected state. `reads` must be sorted by invocation."""
        pending = sorted((chain for chain in self.chains if chain.result is not Result.FAILED), key=_INVOKED)
        active: list[Chain] = []
        balances, index = self.opening, 0
        for read in reads:
            while index < len(pending) and pending[index].invoked <= read.completed:
                active.append(pending[index])
                index += 1
            committed = [chain for chain in active if chain.completed < read.invoked]
            if committed:
                balances = apply(balances, _once(committed))
                active = [chain for chain in active if chain.completed >= read.invoked]
            yield read, _Basis(balances, tuple(chain for chain in active if chain.invoked <= read.completed))

    def _explain(self, read: Operation, expected: _Basis, final: bool) -> Anomaly:
        """Classify an invalid read by the first hypothesis that yields its balances."""
        before = [chain for chain in self.chains if chain.invoked <= read.completed]
        optional = _once(expected.optional)
        prefix = f"{self.key}: the balances read in {read.region} (operation {read.number})"
        repeated = [chain for chain in before if len(chain.effective) > 1]
        duplicates = [_transfer(chain) for chain in repeated for _ in chain.effective[1:]]
        if duplicates and reachable(expected.balances, read.output, optional + duplicates, _MEANWHILE):
            attempts = [attempt for chain in repeated for attempt in chain.effective]
            return anomaly(
                Kind.APPLIED_TWICE,
                [*attempts, read],
                f"{prefix} include both an indeterminate transfer and its retry ({numbers(attempts)})",
            )
        failed = [chain for chain in before if chain.result is Result.FAILED]
        for chain in reversed(failed[-_SUSPECTS:]):
            if reachable(expected.balances, read.output, [*optional, _transfer(chain)], _MEANWHILE):
                return anomaly(
                    Kind.REVIVED,
                    [*chain.attempts, read],
                    f"{prefix} include a failed transfer ({numbers(chain.attempts)})",
                )
        acknowledged = [chain for chain in before if chain.completed < read.invoked]
        for chain in sorted(acknowledged, key=_COMPLETED, reverse=True)[:_SUSPECTS]:
            source, target, amount = _transfer(chain)
            reverted = apply(expected.balances, [(target, source, amount)])
            if reachable(reverted, read.output, optional, _MEANWHILE):
                return anomaly(
                    Kind.LOST if final else Kind.STALE_READ,
                    [*chain.attempts, read],
                    f"{prefix} omit an acknowledged transfer, such as {numbers(chain.attempts)}",
                )
        return anomaly(
            Kind.UNREACHABLE,
            [read],
            f"{prefix} do not result from the {len(acknowledged)} acknowledged transfers plus any subset of the "
            f"{len(expected.optional)} concurrent or indeterminate ones",
        )

    def _differing(self) -> Iterator[Anomaly]:
        """Report final reads whose difference no late commit of an indeterminate transfer explains."""
        unknown = _once([chain for chain in self.chains if chain.result is Result.UNKNOWN])
        both_directions = [*unknown, *map(_back, unknown)]
        differing = {
            (first.output, second.output, first.completed < second.invoked): (first, second)
            for first, second in permutations(self.finals, 2)
            if first.output != second.output
        }
        for (before, after, sequential), (first, second) in differing.items():
            if (
                len(before) != len(after)
                or reachable(before, after, unknown if sequential else both_directions) is False
            ):
                yield anomaly(
                    Kind.DIVERGENT,
                    [first, second],
                    f"{self.key}: the final balances differ ({first.region} {before}, {second.region} {after})",
                )
                return
        if differing and not agree_at_last(self.finals):
            yield anomaly(
                Kind.NOT_DECIDED,
                self.finals,
                f"{self.key}: the final reads differ by indeterminate transfers, which may have committed between them",
            )


_INVOKED, _COMPLETED = attrgetter("invoked"), attrgetter("completed")


def _answered(operation: Operation) -> bool:
    return operation.op_type is Act.READ_BANK and operation.result is Result.OK


def _transfer(chain: Chain) -> Transfer:
    source, target, amount = chain.value
    return source, target, amount


def _once(retry_chains: Sequence[Chain]) -> list[Transfer]:
    return [_transfer(chain) for chain in retry_chains]


def _back(transfer: Transfer) -> Transfer:
    source, target, amount = transfer
    return target, source, amount
