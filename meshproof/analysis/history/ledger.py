"""Check the append-only ledger workload for lost, duplicated and unexpected elements.

The ledger corresponds to Jepsen's set workload. A read must contain every element that was acknowledged or read before
its invocation. It may contain concurrent and indeterminate appends, but no failed or future ones.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter

from meshproof.analysis.history.anomaly import Anomaly, AnomalyKind, build_anomaly, format_operations
from meshproof.model.facts.operation import Operation, OperationResult, OperationType
from meshproof.model.formatting import pluralize


def check_ledger(key: str, operations: Sequence[Operation], finals: Sequence[Operation]) -> list[Anomaly]:
    """Return the consistency anomalies of one ledger: a set to which clients only append unique elements.

    `operations` are its APPEND and READ_LEDGER operations, and `finals` are its reads after the workload has stopped.
    """
    return list(_LedgerChecker(key, operations, finals).anomalies())


class _LedgerChecker:
    def __init__(self, key: str, operations: Sequence[Operation], finals: Sequence[Operation]) -> None:
        self.key = key
        self.appends = [operation for operation in operations if operation.op_type is OperationType.APPEND]
        self.finals = [read for read in finals if _is_ok_read(read) and not read.stale]
        interim_reads = [operation for operation in operations if _is_ok_read(operation)]
        self.stale = [read for read in interim_reads if read.stale]
        self.reads = sorted(
            [*(read for read in interim_reads if not read.stale), *self.finals], key=attrgetter("invoked")
        )
        self.acknowledged = {operation.value[0] for operation in self.appends if operation.result is OperationResult.OK}
        self.attempted = {
            operation.value[0] for operation in self.appends if operation.result is not OperationResult.FAILED
        }
        self.failed = {operation.value[0] for operation in self.appends} - self.attempted
        self.final_elements = set(self.finals[-1].output) if self.finals else set()

    def anomalies(self) -> Iterator[Anomaly]:
        if not self.finals:
            if self.acknowledged:
                yield build_anomaly(
                    AnomalyKind.UNDECIDED,
                    [],
                    f"{self.key}: no final read confirms the {len(self.acknowledged)} acknowledged elements",
                )
        elif any(read.output != self.finals[0].output for read in self.finals):
            yield from self._divergence({frozenset(read.output) for read in self.finals})
        yield from self._missing()
        yield from self._unexpected()
        yield from self._duplicates()

    def _missing(self) -> Iterator[Anomaly]:
        """Yield anomalies for the ledger elements that a read omits, although they were acknowledged or read before."""
        acknowledgements = sorted(
            (operation for operation in self.appends if operation.result is OperationResult.OK),
            key=attrgetter("completed"),
        )
        completed_reads = sorted(self.reads, key=attrgetter("completed"))
        required: set[int] = set()
        next_append = next_read = 0
        reported: set[int] = set()  # an element is reported only at the first read that omits it
        final_numbers = {read.number for read in self.finals}
        for read in self.reads:
            while next_append < len(acknowledgements) and acknowledgements[next_append].completed < read.invoked:
                required.update(acknowledgements[next_append].value)
                next_append += 1
            while next_read < len(completed_reads) and completed_reads[next_read].completed < read.invoked:
                required.update(self.attempted.intersection(completed_reads[next_read].output))
                next_read += 1
            missing = required.difference(read.output)
            if read.number not in final_numbers:
                # Permanently lost elements are reported at the final read.
                missing = {element for element in missing if not self.finals or element in self.final_elements}
            missing -= reported
            reported |= missing
            yield from self._classify_missing(read, missing, is_final=read.number in final_numbers)

    def _classify_missing(self, read: Operation, missing: set[int], is_final: bool) -> Iterator[Anomaly]:
        lost = missing & self.acknowledged if is_final else set()
        dirty = missing - self.acknowledged if is_final else set()
        for kind, elements, noun in (
            (AnomalyKind.LOST_WRITE, lost, "acknowledged element"),
            (AnomalyKind.DIRTY_READ, dirty, "previously read element"),
            (AnomalyKind.STALE_READ, missing - lost - dirty, "previously acknowledged or read element"),
        ):
            if elements:
                label = "final read" if is_final else f"read {read.number}"
                appends = self._appends_of(elements)
                yield build_anomaly(
                    kind,
                    [*appends, read],
                    f"{self.key}: {label} in {read.region} omits "
                    f"{pluralize(len(elements), noun)} ({format_operations(appends)})",
                )

    def _unexpected(self) -> Iterator[Anomaly]:
        """Yield anomalies for the ledger elements that were read although their append failed or had not begun."""
        by_invocation = sorted(
            (operation for operation in self.appends if operation.result is not OperationResult.FAILED),
            key=attrgetter("invoked"),
        )
        started: set[int] = set()
        next_start = 0
        reported: set[int] = set()
        for read in sorted([*self.reads, *self.stale], key=attrgetter("completed")):
            while next_start < len(by_invocation) and by_invocation[next_start].invoked <= read.completed:
                started.update(by_invocation[next_start].value)
                next_start += 1
            extra = set(read.output) - started - reported
            reported |= extra
            if aborted := extra & self.failed:
                appends = self._appends_of(aborted)
                yield build_anomaly(
                    AnomalyKind.ABORTED_READ,
                    [*appends, read],
                    f"{self.key}: a read in {read.region} returned {pluralize(len(aborted), 'element')} whose append "
                    f"failed ({format_operations(appends)}); the error was "
                    "indefinite, or the database applied an aborted write",
                )
            if early := extra & self.attempted:
                appends = self._appends_of(early)
                yield build_anomaly(
                    AnomalyKind.UNEXPECTED_VALUE,
                    [read, *appends],
                    f"{self.key}: {format_operations(appends)} was read before it was invoked",
                )
            if unwritten := extra - self.failed - self.attempted:
                yield build_anomaly(
                    AnomalyKind.UNEXPECTED_VALUE,
                    [read],
                    f"{self.key}: a read in {read.region} returned "
                    f"{pluralize(len(unwritten), 'element')} that no client "
                    f"appended ({', '.join(map(str, sorted(unwritten)[:3]))})",
                )

    def _duplicates(self) -> Iterator[Anomaly]:
        """Report each duplicated element at the first read that returns it."""
        reported: set[int] = set()
        for read in [*self.reads, *self.stale]:
            if len(set(read.output)) == len(read.output):
                continue
            duplicated = {element for element, times in Counter(read.output).items() if times > 1} - reported
            reported |= duplicated
            attempts: defaultdict[int, list[Operation]] = defaultdict(list)
            for operation in self._appends_of(duplicated):
                if operation.result is not OperationResult.FAILED:
                    attempts[operation.value[0]].append(operation)
            retried = [operation for appends in attempts.values() if len(appends) > 1 for operation in appends]
            if retried:
                yield build_anomaly(
                    AnomalyKind.APPLIED_TWICE,
                    [*retried, read],
                    f"{self.key}: an indeterminate append and its retry "
                    f"both took effect ({format_operations(retried)})",
                )
            if unretried := [operation for appends in attempts.values() if len(appends) == 1 for operation in appends]:
                yield build_anomaly(
                    AnomalyKind.DUPLICATE,
                    [*unretried, read],
                    f"{self.key}: {format_operations(unretried)} was written once but appears twice",
                )

    def _divergence(self, contents: set[frozenset[int]]) -> Iterator[Anomaly]:
        """Report final reads that differ between regions."""
        # Only the last reads must agree: an indeterminate append can commit between two.
        last = {read.region: read.output for read in sorted(self.finals, key=attrgetter("invoked"))}
        if len(contents) == 1 or len(set(last.values())) == 1:
            return
        difference = frozenset.union(*contents) - frozenset.intersection(*contents)
        if difference <= self.attempted - self.acknowledged and not self._has_vanished(difference):
            yield build_anomaly(
                AnomalyKind.UNDECIDED,
                [*self._appends_of(difference), *self.finals],
                f"{self.key}: the final reads differ by {pluralize(len(difference), 'indeterminate append')}, "
                "which may have committed between them",
            )
        else:
            sizes = ", ".join(f"{read.region} {len(set(read.output))}" for read in self.finals)
            yield build_anomaly(
                AnomalyKind.DIVERGENT,
                self.finals,
                f"{self.key}: the final reads differ by {pluralize(len(difference), 'element')} (sizes: {sizes})",
            )

    def _has_vanished(self, difference: Iterable[int]) -> bool:
        """Return whether a ledger element in `difference` was read after recovery, but missing in a later read."""
        return any(
            earlier.completed < later.invoked and element in set(earlier.output) - set(later.output)
            for element in difference
            for earlier in self.finals
            for later in self.finals
        )

    def _appends_of(self, elements: Iterable[int]) -> list[Operation]:
        wanted = set(elements)
        return [operation for operation in self.appends if operation.value[0] in wanted] if wanted else []


def _is_ok_read(operation: Operation) -> bool:
    return operation.op_type is OperationType.READ_LEDGER and operation.result is OperationResult.OK
