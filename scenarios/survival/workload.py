"""The workload: clients in every region, each with one connection and one operation at a time."""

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
    """A session for a client in that region; raises SessionError when none comes about."""


@dataclass(frozen=True)
class Keys:
    """What the clients of one experiment work on, and nobody else: its history tells all that was ever done to them."""

    ledger: str
    bank: str
    registers: tuple[str, ...]
    counters: tuple[str, ...]

    @classmethod
    def of(cls, name: str) -> Keys:
        """The keys of the experiment of that name."""
        registers = (f"register-{number}-{name}" for number in range(1, 5))
        counters = (f"counter-{number}-{name}" for number in range(1, 3))
        return cls(f"ledger-{name}", f"bank-{name}", tuple(registers), tuple(counters))

    @property
    def all(self) -> tuple[str, ...]:
        """Every key, to be prepared."""
        return (self.ledger, self.bank, *self.registers, *self.counters)

    @property
    def openings(self) -> tuple[tuple[Act, str], ...]:
        """What is read before anybody is at work: the balances that the bank opens with."""
        return ((Act.READ_BANK, self.bank),)

    @property
    def finals(self) -> tuple[tuple[Act, str], ...]:
        """What is read in the end: everything, once."""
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
"""How often each is done, of a hundred; whole ledgers are long."""

TURNS = (WRITES, LOOKS, WRITES, LOOKS, WRITES)
"""What comes after what: mostly writes, since they are what gets lost; and never so many of them that reads could have
stopped unseen."""

LARGEST_TRANSFER = 5


@dataclass(frozen=True)
class Pace:
    """How much is asked of the database, which is not to be tired: it shares a small machine in the lab.

    Attributes:
        clients: in each region.
        interval: between the beginnings of two operations of a client.
        retry: until a client that got no session tries again.
    """

    clients: int = 2
    interval: timedelta = timedelta(milliseconds=90)
    retry: timedelta = timedelta(milliseconds=300)


class Workload:
    """Clients of every region, with the same connections from one task to the next, until `stop`.

    Args:
        connect: how clients get their sessions.
        regions: where they are.
        give_up: after so long a client lets go of an operation.
        pace: how much they do.
    """

    def __init__(self, connect: Connect, regions: Sequence[str], give_up: timedelta, pace: Pace) -> None:
        self._connect = connect
        self._places = [region for _ in range(pace.clients) for region in regions]
        self._give_up = give_up
        self._pace = pace
        self._changed = threading.Condition()
        self._task: _Task | None = None
        self._over = False
        self._busy = 0
        self._numbers = count(1)
        self._threads: list[threading.Thread] = []

    def work_on(self, keys: Keys, history: History) -> None:
        """Set all clients to work on those keys; all they do is written down there."""
        with self._changed:
            self._task = _Task(keys, history)
            self._changed.notify_all()
        if not self._threads:
            for seed, region in enumerate(self._places):
                thread = threading.Thread(target=self._live, args=(region, seed), name=f"client-{region}", daemon=True)
                self._threads.append(thread)
                thread.start()

    def rest(self) -> None:
        """Let every client finish what it is at, and wait for the next task."""
        with self._changed:
            self._task = None
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._busy)

    def stop(self) -> None:
        """Let every client finish what it is at, and end. Safe to call twice."""
        with self._changed:
            self._task, self._over = None, True
            self._changed.notify_all()
        for thread in self._threads:
            thread.join()

    def read(
        self, region: str, session: Session, history: History, what: Iterable[tuple[Act, str]], within: timedelta
    ) -> list[Operation]:
        """Read that through the session, one after the other, as a client that does nothing else."""
        client = next(self._numbers)
        reads = []
        for act, key in what:
            sent = history.invoke(client, region, act, key, nothing)
            reads.append(history.complete(sent, session.run(act, key, (), within=within)))
        return reads

    def _live(self, region: str, seed: int) -> None:
        """One client's life: task after task, with what it keeps of a connection."""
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
        choose = Choices(task.keys, seed)
        next_at = time.monotonic()
        while self._still(task, next_at):
            next_at = time.monotonic() + self._pace.interval.total_seconds()
            choose.learn(client.do(task.history, *choose(), within=self._give_up))
            if client.refused:
                next_at = time.monotonic() + self._pace.retry.total_seconds()

    def _next_task(self) -> _Task | None:
        """Wait until there is something to do; None when all is over."""
        with self._changed:
            self._changed.wait_for(lambda: self._task is not None or self._over)
            self._busy += self._task is not None
            return self._task

    def _still(self, task: _Task, until: float) -> bool:
        """Wait until then (monotonic), or until there is another task; whether it is this one still."""
        with self._changed:
            self._changed.wait_for(lambda: self._task is not task, max(0.0, until - time.monotonic()))
            return self._task is task


@dataclass(frozen=True, eq=False)
class _Task:
    """What all clients are at."""

    keys: Keys
    history: History


class _Client:
    """One connection, and one operation at a time; a new number, and a new connection, after each of unknown fate.

    Attributes:
        refused: whether no connection came about for the last operation.
    """

    def __init__(self, region: str, connect: Connect, numbers: Iterator[int]) -> None:
        self._region = region
        self._connect = connect
        self._numbers = numbers
        self._number = next(numbers)
        self._session: Session | None = None
        self.refused = False

    def do(
        self, history: History, act: Act, key: str, value: Callable[[int], tuple[int, ...]], within: timedelta
    ) -> Operation:
        """Do that, and write down what came of it."""
        from probes.database.interface import Answer, SessionError

        sent = history.invoke(self._number, self._region, act, key, value)
        self.refused = False
        try:
            self._session = self._session or self._connect(self._region)
        except SessionError as error:  # nothing was asked: certainly nothing was done
            self.refused = True
            return history.complete(sent, Answer(Result.FAILED, code=error.code, message=str(error)))
        answer = self._session.run(act, key, sent.value, within=within)
        if answer.broken or answer.result is Result.UNKNOWN:
            self.close()
        if answer.result is Result.UNKNOWN:
            self._number = next(self._numbers)
        return history.complete(sent, answer)

    def close(self) -> None:
        """Let go of the connection."""
        if self._session is not None:
            self._session.close()
            self._session = None


class Choices:
    """What one client does next: reads and writes in turn, which of them at random but the same in every run.

    It knows what it last saw of each register.
    """

    def __init__(self, keys: Keys, seed: int) -> None:
        self._keys = keys
        self._random = random.Random(seed)  # noqa: S311 - not a secret
        self._turns = islice(cycle(TURNS), seed % len(TURNS), None)
        self._seen: dict[str, int] = {}

    def __call__(self) -> tuple[Act, str, Callable[[int], tuple[int, ...]]]:
        """What to do, to which key, and what to ask, given the operation's number."""
        shares = next(self._turns)
        act = self._random.choices(tuple(shares), tuple(shares.values()))[0]
        if act in (Act.APPEND, Act.READ_LEDGER):
            return act, self._keys.ledger, (lambda number: (number,)) if act is Act.APPEND else nothing
        if act in (Act.TRANSFER, Act.READ_BANK):
            source, target = self._random.sample(range(BANK_ACCOUNTS), 2)
            amount = self._random.randint(1, LARGEST_TRANSFER)
            return act, self._keys.bank, (lambda _: (source, target, amount)) if act is Act.TRANSFER else nothing
        if act in (Act.INCREMENT, Act.READ_COUNTER):
            return act, self._random.choice(self._keys.counters), nothing
        register = self._random.choice(self._keys.registers)
        if act is Act.READ:
            return act, register, nothing
        if act is Act.COMPARE_AND_SET and register in self._seen:
            old = self._seen[register]
            return act, register, lambda number: (old, number)
        return Act.WRITE, register, lambda number: (number,)

    def learn(self, done: Operation) -> None:
        """Remember the value of a register that was read or written."""
        if done.result is Result.OK and done.act in (Act.READ, Act.WRITE, Act.COMPARE_AND_SET):
            seen = done.answer if done.act is Act.READ else done.value
            if seen:
                self._seen[done.key] = seen[-1]


def nothing(_number: int) -> tuple[int, ...]:
    """What reads and increments ask for."""
    return ()
