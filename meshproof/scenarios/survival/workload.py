"""Run ledger and register operations, and the user's canary queries, from every region.

Each table has its own client in each region, so that a table that blocks does not delay the others.
"""

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from itertools import count, cycle, islice

from meshproof.model.errors import MeshproofError
from meshproof.model.facts.operation import CANARY, TABLE_OPERATIONS, Operation, OperationResult, OperationType
from meshproof.model.plan import Canary
from meshproof.probes.database.interface import DatabaseAdapter, DatabaseSession, OperationResponse, SessionError
from meshproof.scenarios.survival.history import HistoryRecorder

type Request = tuple[OperationType, str, Callable[[int], tuple[int, ...]]]
"""(operation type, key, a function that builds the arguments from the operation number)."""


@dataclass(frozen=True)
class WorkloadKeys:
    """The database keys of one experiment: a ledger (an append-only list) and registers (single values).

    No other experiment uses these keys, so this experiment's history contains every write to them.
    """

    ledger: str
    registers: tuple[str, ...]

    @classmethod
    def of(cls, name: str) -> WorkloadKeys:
        """Return the keys of the experiment `name`: one ledger (an append-only list) and four registers (values)."""
        return cls(f"ledger-{name}", tuple(f"register-{number}-{name}" for number in range(1, 5)))

    @property
    def finals(self) -> tuple[tuple[OperationType, str], ...]:
        """The (operation type, key) reads to run after recovery, one per key."""
        return ((OperationType.READ_LEDGER, self.ledger), *((OperationType.READ, key) for key in self.registers))


SCHEDULE = ("write", "read", "write", "read", "conditional write")
"""Mostly writes, to detect data loss, but at most two in a row, so that a read outage cannot go unobserved.

A conditional write is followed by one that cannot be declined, which would look like downtime.
"""


@dataclass(frozen=True)
class WorkloadRate:
    """The request rate. The defaults are low because the lab's database shares a small host.

    Attributes:
        interval: the minimum time between two invocations by one client.
        canary_interval: the minimum time between two runs of a canary query.
        retry: the delay after a failed connection attempt.
    """

    interval: timedelta = timedelta(milliseconds=180)
    canary_interval: timedelta = timedelta(seconds=1)
    retry: timedelta = timedelta(milliseconds=500)


class SqlWorkload:
    """The SQL clients that run during outages, one thread each. `timeout` limits each connect and operation."""

    def __init__(
        self,
        database: DatabaseAdapter,
        regions: Sequence[str],
        canaries: Sequence[Canary],
        timeout: timedelta,
        rate: WorkloadRate,
    ) -> None:
        self._database = database
        self._clients = [(region, data) for data in (*TABLE_OPERATIONS, *canaries) for region in regions]
        self._timeout = timeout
        self._rate = rate
        self._changed = threading.Condition()
        self._task: _Task | None = None
        self._stopped = False
        self._busy = 0
        self._numbers = count(1)
        self._threads: list[threading.Thread] = []
        self._generation = 0
        self.local = False
        """Whether new sessions of the workload must be with a node of the client's own region."""

    def start(self, keys: WorkloadKeys, history: HistoryRecorder) -> None:
        """Start or resume all clients on `keys` with new sessions, recording their operations in `history`."""
        with self._changed:
            self._task = _Task(keys, history)
            self._changed.notify_all()
        if not self._threads:
            for seed, (region, data) in enumerate(self._clients):
                thread = threading.Thread(
                    target=self._run_client, args=(region, data, seed), name=f"client-{region}", daemon=True
                )
                self._threads.append(thread)
                thread.start()

    def reconnect(self) -> None:
        """Make every client open a new session for its next operation."""
        self._generation += 1

    def pause(self) -> None:
        """Pause all clients and wait for in-flight operations."""
        with self._changed:
            self._task = None
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._busy)

    def stop(self) -> None:
        """Stop all clients and wait for their threads. Idempotent."""
        with self._changed:
            self._task, self._stopped = None, True
            self._changed.notify_all()
        for thread in self._threads:
            thread.join()

    def run(
        self,
        region: str,
        session: DatabaseSession,
        history: HistoryRecorder,
        requests: Iterable[Request],
        within: timedelta,
    ) -> list[Operation]:
        """Run `requests` in order on `session` as a new client; record and return the completed operations."""
        client = next(self._numbers)
        operations = []
        for op_type, key, value in requests:
            invocation = history.invoke(client, region, op_type, key, value)
            response = session.run(op_type, key, invocation.value, within=within)
            operations.append(history.complete(invocation, response, session.node_region))
        return operations

    def _connect(self, region: str, data: str | Canary) -> DatabaseSession:
        if isinstance(data, Canary):
            return self._database.connect_canary(region, data, within=self._timeout)
        return self._database.connect(region, within=self._timeout, local=self.local)

    def _run_client(self, region: str, data: str | Canary, seed: int) -> None:
        client = _Client(region, partial(self._connect, region, data), self._numbers)
        while task := self._next_task():
            try:
                self._run_task(client, task, OperationGenerator(task.keys, data, seed))
            except (MeshproofError, OSError) as error:
                # Only a bug in a thread makes the result inconclusive. The client's silence would count as downtime.
                raise RuntimeError(f"a client in {region} did not handle an error: {error}") from error
            finally:
                client.close()
                with self._changed:
                    self._busy -= 1
                    self._changed.notify_all()

    def _run_task(self, client: _Client, task: _Task, generator: OperationGenerator) -> None:
        interval = self._rate.canary_interval if isinstance(generator.data, Canary) else self._rate.interval
        next_at, generation = time.monotonic(), self._generation
        while self._wait_for_tick(task, next_at):
            next_at = time.monotonic() + interval.total_seconds()
            if generation != self._generation:
                generation = self._generation
                client.close()
            generator.update(client.execute(task.history, *generator(), within=self._timeout))
            if client.connect_failed:
                next_at = time.monotonic() + max(interval, self._rate.retry).total_seconds()

    def _next_task(self) -> _Task | None:
        """Block until a task is assigned; return None once the workload is stopped."""
        with self._changed:
            self._changed.wait_for(lambda: self._task is not None or self._stopped)
            self._busy += self._task is not None
            return self._task

    def _wait_for_tick(self, task: _Task, until: float) -> bool:
        """Wait until the monotonic time `until` or a change of task; return whether `task` is still current."""
        with self._changed:
            self._changed.wait_for(lambda: self._task is not task, max(0.0, until - time.monotonic()))
            return self._task is task


@dataclass(frozen=True, eq=False)
class _Task:
    keys: WorkloadKeys
    history: HistoryRecorder


class _Client:
    """A sequential SQL client. As in Jepsen, it reconnects under a new client number after an unknown result.

    Attributes:
        connect_failed: whether the last operation failed to connect.
    """

    def __init__(self, region: str, connect: Callable[[], DatabaseSession], numbers: Iterator[int]) -> None:
        self._region = region
        self._connect = connect
        self._numbers = numbers
        self._number = next(numbers)
        self._session: DatabaseSession | None = None
        self.connect_failed = False

    def execute(
        self,
        history: HistoryRecorder,
        op_type: OperationType,
        key: str,
        value: Callable[[int], tuple[int, ...]],
        within: timedelta,
    ) -> Operation:
        """Run one SQL operation, record it in `history`, and return it with its result.

        `value` makes the operation's arguments from its unique number.
        """
        invocation = history.invoke(self._number, self._region, op_type, key, value)
        self.connect_failed = False
        try:
            self._session = self._session or self._connect()
        except SessionError as error:  # a definite failure: no statement was sent
            self.connect_failed = True
            return history.complete(
                invocation, OperationResponse(OperationResult.FAILED, code=error.code, message=str(error))
            )
        node_region = self._session.node_region
        response = self._session.run(op_type, key, invocation.value, within=within)
        if response.broken or response.result is OperationResult.UNKNOWN:
            self.close()
        if response.result is OperationResult.UNKNOWN:
            self._number = next(self._numbers)
        return history.complete(invocation, response, node_region)

    def close(self) -> None:
        """Close the connection."""
        if self._session is not None:
            self._session.close()
            self._session = None


class OperationGenerator:
    """A seeded generator of one client's operations on `data`: a table of the workload, or a canary."""

    def __init__(self, keys: WorkloadKeys, data: str | Canary, seed: int) -> None:
        self.data = data
        self._keys = keys
        self._random = random.Random(seed)  # noqa: S311 - not a secret
        self._schedule = islice(cycle(SCHEDULE), seed % len(SCHEDULE), None)
        self._last_values: dict[str, int] = {}

    def __call__(self) -> Request:
        """Return the client's next request: (operation type, key, function that builds the arguments)."""
        if isinstance(self.data, Canary):
            return OperationType.READ, CANARY + self.data.name, no_arguments
        read, *writes = TABLE_OPERATIONS[self.data]
        op_type = {"read": read, "write": writes[0], "conditional write": writes[-1]}[next(self._schedule)]
        if op_type is OperationType.APPEND:
            return op_type, self._keys.ledger, lambda number: (number,)
        if op_type is OperationType.READ_LEDGER:
            return op_type, self._keys.ledger, no_arguments
        register = self._random.choice(self._keys.registers)
        if op_type is OperationType.READ:
            return op_type, register, no_arguments
        if op_type is OperationType.COMPARE_AND_SET and register in self._last_values:
            old = self._last_values[register]
            return op_type, register, lambda number: (old, number)
        return OperationType.WRITE, register, lambda number: (number,)

    def update(self, operation: Operation) -> None:
        """Remember a register's last observed value for the next compare-and-set."""
        if operation.result is OperationResult.OK and operation.op_type in (
            OperationType.READ,
            OperationType.WRITE,
            OperationType.COMPARE_AND_SET,
        ):
            values = operation.output if operation.op_type is OperationType.READ else operation.value
            if values:
                self._last_values[operation.key] = values[-1]


def no_arguments(_number: int) -> tuple[int, ...]:
    """Return the empty arguments of a read."""
    return ()
