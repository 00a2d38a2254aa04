"""Gather the families that a run needs concurrently, from its start, so that checks only wait for their facts."""

import threading
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack, suppress
from datetime import timedelta

from meshproof.gathering.cache import FactCache
from meshproof.model.catalogue import Catalogue
from meshproof.model.fleet import Fleet
from meshproof.storage.files import write_json
from meshproof.storage.locks import hold_lock, lease_folder
from meshproof.storage.run_folder import Run
from meshproof.storage.selection import SelectedCheck

TIMELINE = "gathering.json"
"""In the run folder: the start and end of each family, in seconds since the gathering began."""

CLEANUP_TIMEOUT = timedelta(seconds=10)
"""How long cancelled observers may take to delete what they created."""

DATABASE_TIMEOUT = timedelta(minutes=2)
"""The database observer is not aborted: it needs the probe pods to drop its temporary SQL database."""


def needed_families(checks: Iterable[SelectedCheck], catalogue: Catalogue, fleet: Fleet) -> frozenset[str]:
    """Return the families that the checks read, except for checks that the environment makes skip."""
    return frozenset(
        family
        for check in checks
        if check.requirement is None or catalogue.get(check.requirement).skip_verdict(fleet, check.needs) is None
        for family in check.families
    )


class Prefetch:
    """One thread per family, which waits for the families that must precede it.

    The constructor takes the lock of every family, so a check in any process waits instead of gathering. It also takes
    the environment's lease until the last family is done, which defers disruptive checks.
    """

    def __init__(self, facts: FactCache, families: Collection[str], run: Run, fleet: Fleet) -> None:
        self._facts, self._run = facts, run
        self._start = time.monotonic()
        self._timeline: dict[str, tuple[float, float]] = {}
        lease = ExitStack()
        lease.enter_context(hold_lock(lease_folder(fleet), exclusive=False))
        locks = {family: ExitStack() for family in families}
        for family, lock in locks.items():
            lock.enter_context(facts.lock(family))
        self._threads = {family: _start_thread(family, self._gather, family, lock) for family, lock in locks.items()}
        self._supervisor = _start_thread("prefetch", self._release_when_done, lease)

    def stop(self, cancel: Callable[[], None]) -> None:
        """If families are unfinished, call `cancel` to abort their observers, and wait for them to clean up."""
        if any(thread.is_alive() for thread in self._threads.values()):
            self._facts.cancelled = True
            cancel()
        self._supervisor.join(CLEANUP_TIMEOUT.total_seconds())
        if database := self._threads.get("database"):
            database.join(DATABASE_TIMEOUT.total_seconds())

    def _release_when_done(self, lease: ExitStack) -> None:
        with lease:
            for thread in self._threads.values():
                thread.join()

    def _gather(self, family: str, lock: ExitStack) -> None:
        # The cache records an observer's error. After any other, such as a full disk, a check retries and reports it.
        with lock, suppress(Exception):
            self._facts.await_predecessors(family)
            start = time.monotonic()
            self._facts.gather(family)
            self._timeline[family] = round(start - self._start, 2), round(time.monotonic() - self._start, 2)

    def write_timeline(self) -> None:
        """Write `TIMELINE`. Raises OSError."""
        write_json(self._run.folder / TIMELINE, dict(self._timeline))


def _start_thread(name: str, target: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments, name=name, daemon=True)
    thread.start()
    return thread
