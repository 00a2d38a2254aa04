"""Run threaded code deterministically in virtual time.

The threads are real, but only one runs at a time. When it blocks, the clock jumps to the next one that is due.
"""

import heapq
import threading
from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace

import pytest
import tenacity

from meshproof.probes.database import canaries
from meshproof.probes.database.cockroachdb import adapter
from meshproof.provision.outages import guard, lease, recovery, replicas
from meshproof.scenarios import restarts
from meshproof.scenarios.survival import dead_stores, history, runner, workload

EPOCH = 1.8e9
"""The Unix time at which the monotonic clock is zero."""


class Clock:
    """The scheduler. `now` is in seconds."""

    def __init__(self):
        self.now = 1000.0
        self._due = []
        self._order = count()

    def sleep(self, seconds):
        self.block([], seconds)

    def block(self, waiters, timeout=None):
        """Suspend this thread until `wake(waiters)` or the timeout."""
        turn = self.new_turn(timeout)
        waiters.append(turn)
        self.run_next()
        turn.lock.acquire()

    def new_turn(self, delay):
        turn = SimpleNamespace(lock=threading.Lock(), taken=False)
        turn.lock.acquire()
        if delay is not None:
            # The microsecond lets a deadline pass despite rounding, and orders the events of a history.
            heapq.heappush(self._due, (self.now + max(delay, 0) + 1e-6, next(self._order), turn))
        return turn

    def wake(self, waiters):
        for turn in waiters:
            heapq.heappush(self._due, (self.now, next(self._order), turn))
        waiters.clear()

    def run_next(self):
        while True:
            assert self._due, "deadlock: every thread waits without a timeout"
            at, _, turn = heapq.heappop(self._due)
            if not turn.taken:
                self.now, turn.taken = max(self.now, at), True
                turn.lock.release()
                return

    def map_concurrently(self, work, items, catch=()):
        results = {}

        def run(index):
            try:
                results[index] = work(items[index])
            except Exception as error:
                results[index] = error

        threads = [Thread(self, run, (index,)) for index in range(len(items))]
        for action in (Thread.start, Thread.join):
            for thread in threads:
                action(thread)
        for error in (result for result in results.values() if isinstance(result, Exception)):
            if not isinstance(error, catch):
                raise error
        return [(item, results[index]) for index, item in enumerate(items)]


class Condition:
    """Needs no lock, because no thread is preempted."""

    def __init__(self, clock):
        self._clock, self._waiters = clock, []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        return None

    def notify_all(self):
        self._clock.wake(self._waiters)

    def wait_for(self, predicate, timeout=None):
        deadline = None if timeout is None else self._clock.now + timeout
        while not predicate() and (deadline is None or self._clock.now < deadline):
            self._clock.block(self._waiters, None if deadline is None else deadline - self._clock.now)
        return predicate()


class Event(Condition):
    flag = False

    def set(self):
        self.flag = True
        self.notify_all()

    def wait(self, timeout=None):
        return self.wait_for(lambda: self.flag, timeout)


class Thread:
    def __init__(self, clock, target, args=(), **_):
        self._clock, self._target, self._args, self._done = clock, target, args, Event(clock)

    def start(self):
        threading.Thread(target=self._run, args=(self._clock.new_turn(0),), daemon=True).start()

    def _run(self, turn):
        turn.lock.acquire()
        try:
            self._target(*self._args)
        finally:
            self._done.set()
            self._clock.run_next()

    def is_alive(self):
        return not self._done.flag

    def join(self):
        self._done.wait()


@contextmanager
def virtual_time():
    """Put the outage runner, its workload, the guard and the CockroachDB adapter on a new `Clock`, and yield it."""
    clock = Clock()
    time = SimpleNamespace(monotonic=lambda: clock.now, time=lambda: EPOCH + clock.now, sleep=clock.sleep)
    threads = SimpleNamespace(
        Condition=lambda: Condition(clock), Event=lambda: Event(clock), Thread=lambda **keys: Thread(clock, **keys)
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dead_stores, "time", time)
        for module in (adapter, guard, history, recovery, replicas, restarts, runner, workload, tenacity, tenacity.nap):
            patch.setattr(module, "time", time)
        for module in (lease, runner, workload):
            patch.setattr(module, "threading", threads)
        for module in (canaries, lease, recovery, runner):
            patch.setattr(module, "map_concurrently", clock.map_concurrently)
        patch.setattr(history, "POLL_INTERVAL_S", 1.0)
        yield clock
