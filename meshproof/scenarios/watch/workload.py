"""Run the outage workload indefinitely. It moves to new keys periodically, so that each history is short."""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.history.anomaly import AnomalyKind
from meshproof.analysis.history.check import check_history
from meshproof.concurrency import map_concurrently
from meshproof.logs import ignore_errors
from meshproof.model.facts.operation import READS, Operation, OperationResult, OperationType
from meshproof.model.facts.outage import CheckedHistory
from meshproof.model.formatting import pluralize
from meshproof.model.plan import Plan
from meshproof.polling import poll
from meshproof.probes.database.interface import DatabaseAdapter, OperationResponse, SessionError, workload_timeout
from meshproof.scenarios.survival.history import HistoryRecorder
from meshproof.scenarios.survival.workload import SqlWorkload, WorkloadKeys, WorkloadRate, no_arguments

ROTATION_S = 60.0
"""The seconds between changes of keys. No operation takes so long, so none is in flight on older keys."""

MAX_UNCHECKED = 60
"""The histories that can wait for an unavailable database. An older one is checked without final reads."""

MAX_ANOMALIES = 20
"""The most anomalies that are reported of each kind."""

RATE = WorkloadRate(interval=timedelta(milliseconds=400))


class _History(HistoryRecorder):
    """The log of SQL operations on one set of keys. `listener` gets each completed operation, without its output."""

    def __init__(self, folder: Path, name: str, listener: Callable[[Operation], None]) -> None:
        self.path = folder / f"{name}.jsonl"
        self.keys = WorkloadKeys.of(name)
        self.listener: Callable[[Operation], None] | None = listener
        super().__init__(self.path)

    def complete(self, invocation: Operation, response: OperationResponse, node_region: str = "") -> Operation:
        operation = super().complete(invocation, response, node_region)
        if listener := self.listener:
            listener(replace(operation, output=()))
        return operation


class RotatingWorkload:
    """SQL clients in each region that regularly switch to new keys, and a checker of each key set's history.

    A checked history stays on disk only if it has an anomaly.

    Attributes:
        completed: the SQL operations, appended as they complete. The caller removes them.
        checked: the combined result of the histories that have been checked so far.
    """

    def __init__(self, plan: Plan, database: DatabaseAdapter, folder: Path) -> None:
        self.database = database
        self._folder = folder
        self._regions = [region.name for region in plan.regions]
        self._timeout = workload_timeout(plan, database.engine)
        self.clients = SqlWorkload(database, self._regions, database_of(plan).canaries, self._timeout, RATE)
        self.completed: list[Operation] = []
        self.checked = CheckedHistory()
        self._numbers = count(1)
        self._unchecked: deque[_History] = deque()
        self._ledgers: dict[str, int] = {}  # the acknowledged elements as a bit set: about 100 bytes per minute
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._rotate_until_stopped, name="history", daemon=True)

    def start(self) -> None:
        """Start the SQL clients and the thread that checks their histories. The workload's tables must exist."""
        self._rotate()
        self._thread.start()

    def stop(self) -> None:
        """Stop the clients and the checker. Idempotent."""
        self._stopped.set()
        if self._thread.is_alive():
            self._thread.join()
        self.clients.stop()

    def finish(self) -> tuple[Operation, ...]:
        """After `stop`, check the remaining histories for lost writes, and return the newest one's final reads.

        The ledgers (append-only lists) of the histories that were checked earlier are also read again for lost writes.
        """
        earlier = list(self._ledgers)
        readable = self._regions
        finals: list[Operation] = []
        while self._unchecked:
            read = partial(self._read_until_timeout, self._unchecked[0])
            finals = []
            for _ in range(2):  # two rounds distinguish divergent regions from a late commit
                results = dict(map_concurrently(read, readable))
                readable = [region for region in readable if results[region]]
                finals += (final for region in readable for final in results[region])
            self._check_oldest(finals)
        for region in readable:
            self._reread(earlier, region)
        if earlier:
            self._report(AnomalyKind.UNDECIDED, f"{pluralize(len(earlier), 'ledger')} could not be read at the end")
        return tuple(finals)

    def _rotate(self) -> None:
        history = _History(self._folder, f"part-{next(self._numbers)}", self.completed.append)
        self._unchecked.append(history)
        self.clients.start(history.keys, history)

    def _rotate_until_stopped(self) -> None:
        while not self._stopped.wait(ROTATION_S):
            while len(self._unchecked) > 1:
                attempts = (self._read(self._unchecked[0], region) for region in self._regions)
                finals: Sequence[Operation] = next(filter(None, attempts), ())
                if not finals and len(self._unchecked) <= MAX_UNCHECKED:
                    break
                self._check_oldest(finals)
            self._rotate()

    def _read_until_timeout(self, history: _History, region: str) -> list[Operation]:
        return poll(partial(self._read, history, region), within=self._timeout)

    def _read(self, history: _History, region: str) -> list[Operation]:
        """Read every key of `history` from a region, and return the reads; [] if any fails."""
        history.listener = None
        requests = [(*query, no_arguments) for query in history.keys.finals]
        reads: list[Operation] = []
        with (
            ignore_errors(f"final reads from {region}", SessionError),
            closing(self.database.connect(region, within=self._timeout)) as session,
        ):
            reads = self.clients.run(region, session, history, requests, self._timeout)
        return reads if all(read.result is OperationResult.OK for read in reads) else []

    def _check_oldest(self, finals: Sequence[Operation]) -> None:
        history = self._unchecked.popleft()
        history.close()
        final_numbers = {final.number for final in finals}
        operations = [op for op in history.operations() if not op.is_canary and op.number not in final_numbers]
        anomalies = check_history(operations, finals)
        for anomaly in anomalies:
            self._report(anomaly.kind, anomaly.explanation)
        if not anomalies:
            history.path.unlink()
        writes = [op for op in operations if op.result is OperationResult.OK and op.op_type not in READS]
        self._ledgers[history.keys.ledger] = sum(1 << op.value[0] for op in writes if op.key == history.keys.ledger)
        self.checked = replace(
            self.checked,
            acknowledged=self.checked.acknowledged + len(writes),
            indeterminate=self.checked.indeterminate + sum(op.result is OperationResult.UNKNOWN for op in operations),
        )

    def _reread(self, ledgers: list[str], region: str) -> None:
        """Read ledgers (append-only lists) again from `region`, and report acknowledged writes that are now missing.

        `ledgers` has their keys. Each key is removed from that list once it has been read.
        """
        if not ledgers:
            return
        with (
            ignore_errors(f"rereading the ledgers from {region}", SessionError),
            closing(self.database.connect(region, within=self._timeout)) as session,
        ):
            while ledgers:
                response = session.run(OperationType.READ_LEDGER, ledgers[-1], (), within=self._timeout)
                if response.result is not OperationResult.OK:
                    return
                key = ledgers.pop()
                acknowledged = self._ledgers[key]
                present = sum(acknowledged >> element & 1 for element in set(response.values))
                if lost := acknowledged.bit_count() - present:
                    elements = pluralize(lost, "acknowledged element")
                    self._report(AnomalyKind.LOST_WRITE, f"{key}: the last read in {region} omits {elements}")

    def _report(self, kind: AnomalyKind, explanation: str) -> None:
        anomalies = self.checked.anomalies
        if sum(name == kind.value for name, _ in anomalies) < MAX_ANOMALIES:
            self.checked = replace(self.checked, anomalies=(*anomalies, (kind.value, explanation)))
