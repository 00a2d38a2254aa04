"""Generate ledger, bank, register and counter operations from SQL clients in every region."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from itertools import count, cycle, islice
from types import MappingProxyType
from typing import TYPE_CHECKING, TypeAlias

from analysis.history.operation import BANK_ACCOUNTS, Act, Operation, Result

if TYPE_CHECKING:
    from probes.database.interface import Session
    from scenarios.survival.history import History

    Connect: TypeAlias = Callable[[str], Session]
    """Opens a session from a region, or raises SessionError."""


@dataclass(frozen=True)
class Keys:
    """The keys of one experiment. They are exclusive to it, so its history contains every write to them."""

    ledger: str
    bank: str
    registers: tuple[str, ...]
    counters: tuple[str, ...]

    @classmethod
    def of(cls, name: str) -> Keys:
        """Derive the keys from an experiment's name."""
        registers = (f"register-{number}-{name}" for number in range(1, 5))
        counters = (f"counter-{number}-{name}" for number in range(1, 3))
        return cls(f"ledger-{name}", f"bank-{name}", tuple(registers), tuple(counters))

    @property
    def all(self) -> tuple[str, ...]:
        """All keys."""
        return (self.ledger, self.bank, *self.registers, *self.counters)

    @property
    def openings(self) -> tuple[tuple[Act, str], ...]:
        """The (operation type, key) reads to run before the workload starts."""
        return ((Act.READ_BANK, self.bank),)

    @property
    def finals(self) -> tuple[tuple[Act, str], ...]:
        """The (operation type, key) reads to run after recovery, one per key."""
        return (
            (Act.READ_LEDGER, self.ledger),
            (Act.READ_BANK, self.bank),
            *((Act.READ, register) for register in self.registers),
            *((Act.READ_COUNTER, counter) for counter in self.counters),
        )


WRITES: Mapping[Act, int] = MappingProxyType(
    {Act.APPEND: 40, Act.TRANSFER: 18, Act.WRITE: 16, Act.COMPARE_AND_SET: 13, Act.INCREMENT: 13}
)
LOOKS: Mapping[Act, int] = MappingProxyType({Act.READ: 50, Act.READ_COUNTER: 25, Act.READ_BANK: 17, Act.READ_LEDGER: 8})
"""Weights in percent. Ledger reads are rare because their results are large."""

TURNS = (WRITES, LOOKS, WRITES, LOOKS, WRITES)
"""Mostly writes, to detect data loss, but at most two in a row, so that a read outage cannot go unobserved."""

LARGEST_TRANSFER = 5


@dataclass(frozen=True)
class Pace:
    """The request rate. The defaults are low because the lab's database shares a small host.

    Attributes:
        clients: the number of clients per region.
        interval: the minimum time between two invocations by one client.
        retry: the delay after a failed connection attempt.
    """

    clients: int = 2
    interval: timedelta = timedelta(milliseconds=90)
    retry: timedelta = timedelta(milliseconds=300)


class Workload:
    """Client threads that keep their connections across experiments. `timeout` applies to each operation."""

    def __init__(self, connect: Connect, regions: Sequence[str], timeout: timedelta, rate: Pace) -> None:
        self._connect = connect
        self._places = [region for _ in range(rate.clients) for region in regions]
        self._give_up = timeout
        self._pace = rate
        self._changed = threading.Condition()
        self._task: _Task | None = None
        self._over = False
        self._busy = 0
        self._numbers = count(1)
        self._threads: list[threading.Thread] = []

    def work_on(self, keys: Keys, history: History) -> None:
        """Start or resume all clients on `keys`, recording their operations in `history`."""
        with self._changed:
            self._task = _Task(keys, history)
            self._changed.notify_all()
        if not self._threads:
            for seed, region in enumerate(self._places):
                thread = threading.Thread(target=self._live, args=(region, seed), name=f"client-{region}", daemon=True)
                self._threads.append(thread)
                thread.start()

    def rest(self) -> None:
        """Pause all clients and wait for in-flight operations."""
        with self._changed:
            self._task = None
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._busy)

    def stop(self) -> None:
        """Stop all clients and wait for their threads. Idempotent."""
        with self._changed:
            self._task, self._over = None, True
            self._changed.notify_all()
        for thread in self._threads:
            thread.join()

    def read(
        self, region: str, session: Session, history: History, queries: Iterable[tuple[Act, str]], within: timedelta
    ) -> list[Operation]:
        """Run (operation type, key) reads sequentially on `session` under a new client number."""
        client = next(self._numbers)
        reads = []
        for op_type, key in queries:
            invocation = history.invoke(client, region, op_type, key, nothing)
            reads.append(history.complete(invocation, session.run(op_type, key, (), within=within)))
        return reads

    def _live(self, region: str, seed: int) -> None:
        client = _Client(region, self._connect, self._numbers)
        while task := self._next_task():
            try:
                self._work(client, task, seed)
            finally:
                with self._changed:
                    self._busy -= 1
                    self._changed.notify_all()
        client.close()

    def _work(self, client: _Client, task: _Task, seed: int) -> None:
        generator = Choices(task.keys, seed)
        next_at = time.monotonic()
        while self._still(task, next_at):
            next_at = time.monotonic() + self._pace.interval.total_seconds()
            generator.learn(client.do(task.history, *generator(), within=self._give_up))
            if client.refused:
                next_at = time.monotonic() + self._pace.retry.total_seconds()

    def _next_task(self) -> _Task | None:
        """Block until a task is assigned; return None once the workload is stopped."""
        with self._changed:
            self._changed.wait_for(lambda: self._task is not None or self._over)
            self._busy += self._task is not None
            return self._task

    def _still(self, task: _Task, until: float) -> bool:
        """Wait until the monotonic time `until` or a change of task; return whether `task` is still current."""
        with self._changed:
            self._changed.wait_for(lambda: self._task is not task, max(0.0, until - time.monotonic()))
            return self._task is task


@dataclass(frozen=True, eq=False)
class _Task:
    keys: Keys
    history: History


class _Client:
    """A sequential client. As in Jepsen, it gets a new number and connection after an indeterminate operation.

    Attributes:
        connect_failed: whether the last operation failed to connect.
    """

    def __init__(self, region: str, connect: Connect, numbers: Iterator[int]) -> None:
        self._region = region
        self._connect = connect
        self._numbers = numbers
        self._number = next(numbers)
        self._session: Session | None = None
        self.refused = False

    def do(
        self, history: History, op_type: Act, key: str, value: Callable[[int], tuple[int, ...]], within: timedelta
    ) -> Operation:
        """Execute and record one operation."""
        from probes.database.interface import Answer, SessionError

        invocation = history.invoke(self._number, self._region, op_type, key, value)
        self.refused = False
        try:
            self._session = self._session or self._connect(self._region)
        except SessionError as error:  # a definite failure: no statement was sent
            self.refused = True
            return history.complete(invocation, Answer(Result.FAILED, code=error.code, message=str(error)))
        response = self._session.run(op_type, key, invocation.value, within=within)
        if response.broken or response.result is Result.UNKNOWN:
            self.close()
        if response.result is Result.UNKNOWN:
            self._number = next(self._numbers)
        return history.complete(invocation, response)

    def close(self) -> None:
        """Close the connection."""
        if self._session is not None:
            self._session.close()
            self._session = None


class Choices:
    """A seeded generator of one client's operations."""

    def __init__(self, keys: Keys, seed: int) -> None:
        self._keys = keys
        self._random = random.Random(seed)  # noqa: S311 - not a secret
        self._turns = islice(cycle(TURNS), seed % len(TURNS), None)
        self._seen: dict[str, int] = {}

    def __call__(self) -> tuple[Act, str, Callable[[int], tuple[int, ...]]]:
        """Return (operation type, key, a function that builds the arguments from the operation number)."""
        weights = next(self._turns)
        op_type = self._random.choices(tuple(weights), tuple(weights.values()))[0]
        if op_type in (Act.APPEND, Act.READ_LEDGER):
            return op_type, self._keys.ledger, (lambda number: (number,)) if op_type is Act.APPEND else nothing
        if op_type in (Act.TRANSFER, Act.READ_BANK):
            source, target = self._random.sample(range(BANK_ACCOUNTS), 2)
            amount = self._random.randint(1, LARGEST_TRANSFER)
            return (
                op_type,
                self._keys.bank,
                (lambda _: (source, target, amount)) if op_type is Act.TRANSFER else nothing,
            )
        if op_type in (Act.INCREMENT, Act.READ_COUNTER):
            return op_type, self._random.choice(self._keys.counters), nothing
        register = self._random.choice(self._keys.registers)
        if op_type is Act.READ:
            return op_type, register, nothing
        if op_type is Act.COMPARE_AND_SET and register in self._seen:
            old = self._seen[register]
            return op_type, register, lambda number: (old, number)
        return Act.WRITE, register, lambda number: (number,)

    def learn(self, operation: Operation) -> None:
        """Remember a register's last observed value for the next compare-and-set."""
        if operation.result is Result.OK and operation.op_type in (Act.READ, Act.WRITE, Act.COMPARE_AND_SET):
            values = operation.output if operation.op_type is Act.READ else operation.value
            if values:
                self._seen[operation.key] = values[-1]


def nothing(_number: int) -> tuple[int, ...]:
    """Return the empty arguments of a read or increment."""
    return ()
