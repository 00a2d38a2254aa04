"""The fact cache: each family is gathered once, under a file lock, and every process reads it from the run folder.

`Prefetch` gathers the families that a run needs concurrently, from its start, so that checks only wait for their facts.
A family that it did not foresee is gathered on first use.
"""

import gc
import threading
import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import CancelledError
from contextlib import AbstractContextManager, ExitStack, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

from meshproof.analysis.diagnosis.partition import Partitions, find_partitions
from meshproof.gathering.source import Source
from meshproof.logs import ignore_errors, log, timed
from meshproof.model.bugs import as_inconclusive
from meshproof.model.catalogue import Catalogue
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.fleet import Fleet
from meshproof.probes.observers.observer import families, predecessors
from meshproof.storage.facts import GATHERING, facts_file, read_facts, read_failure, write_facts, write_failure
from meshproof.storage.files import write_json
from meshproof.storage.locks import hold_lock, lease_folder, lock_file
from meshproof.storage.run_folder import Run
from meshproof.storage.selection import SelectedCheck

TIMELINE = "gathering.json"
"""In the run folder: the start and end of each family, in seconds since the gathering began."""

CLEANUP_TIMEOUT = timedelta(seconds=10)
"""How long cancelled observers may take to delete what they created."""

DATABASE_TIMEOUT = timedelta(minutes=2)
"""The database observer is not aborted: it needs the probe pods to drop its temporary SQL database."""


class FactCache:
    """The facts of a run, stored as one JSON file per family and gathered at most once.

    Failures are cached too: every check that needs the family is inconclusive with the same error.
    """

    def __init__(self, source: Source, run: Run, fleet: Fleet) -> None:
        self._source = source
        self._run = run
        self._fleet = fleet
        self._folder = run.facts
        self._loaded: dict[str, object] = {}
        self.cancelled = False

    def file(self, family: str) -> Path:
        """Return the path of a family's file."""
        return facts_file(self._folder, family)

    def read(self, family: str) -> Any:
        """Return a family, gathering it if necessary. Raises RequirementInconclusive if that fails."""
        if family not in self._loaded:
            path, failure = self.file(family), self._failure_file(family)
            with self.lock(family):
                if not (path.exists() or failure.exists()):
                    self.await_predecessors(family)
                    self.gather(family)
            if family not in self._loaded:
                if not path.exists():
                    raise read_failure(failure)
                self._loaded[family] = read_facts(path, families()[family].kind)
                gc.freeze()  # facts live until exit; spare the collector from scanning them repeatedly
        return self._loaded[family]

    def lock(self, family: str) -> AbstractContextManager[object]:
        """Return the lock that is held while a family is pending or being gathered."""
        return lock_file(self._folder / f".{family}.lock")

    def await_families(self, names: Iterable[str]) -> None:
        """Wait for those of the families that are pending or being gathered."""
        for family in names:
            with self.lock(family):
                pass

    def await_predecessors(self, family: str) -> None:
        """Wait until the family may be gathered."""
        self.await_families(predecessors(family))

    def gather(self, family: str) -> None:
        """Write a family or the reason for its failure. The caller holds its lock.

        Raises:
            CancelledError: `cancelled` was set, so the facts may be incomplete. Nothing is written.
            OSError: the run folder is not writable.
        """
        marker = self._folder / f"{family}{GATHERING}"
        marker.touch()
        try:
            with timed(f"gather {family} facts"):
                facts = self._observe(family)
        except Exception as error:
            self._raise_if_cancelled()
            failure = as_inconclusive(
                error, component=f"the {family} observer", context=f"cannot gather {family} facts"
            )
            write_failure(self._failure_file(family), str(failure), failure)
            return
        finally:
            marker.unlink()
        self._raise_if_cancelled()
        for gap in getattr(facts, "gaps", ()):
            log.info("gap in the %s facts: %s", family, gap)
        write_facts(self.file(family), facts)
        self._loaded[family] = facts

    def _observe(self, family: str) -> object:
        self._raise_if_cancelled()
        if self._source.live and families()[family].cross_region:
            require_connected_underlay(self)
        self._source.settle(family, self._run, self._fleet, lambda: detect_partitions(self))
        self._raise_if_cancelled()
        return self._source.observe(family, self._run, self._fleet)

    def _failure_file(self, family: str) -> Path:
        return self._folder / f"{family}.failed"

    def _raise_if_cancelled(self) -> None:
        if self.cancelled:
            raise CancelledError


def detect_partitions(facts: FactCache, *, nodes: bool = False) -> Partitions:
    """Return the partitions (see `find_partitions`), or none if reachability facts are unavailable."""
    with suppress(RequirementInconclusive):
        return find_partitions(facts.read("reachability"), nodes=nodes)
    return Partitions()


def require_connected_underlay(facts: FactCache) -> None:
    """Raise RequirementInconclusive if two regions have neither pod nor node connectivity."""
    pairs = sorted(" and ".join(sorted(pair)) for pair in detect_partitions(facts, nodes=True).pairs)
    if pairs:
        raise RequirementInconclusive(f"not attempted: no pod or node connectivity between {'; '.join(pairs)}")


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

    def __init__(self, facts: FactCache, names: Collection[str], run: Run, fleet: Fleet) -> None:
        self._facts, self._run = facts, run
        self._start = time.monotonic()
        self._timeline: dict[str, tuple[float, float]] = {}
        lease = ExitStack()
        lease.enter_context(hold_lock(lease_folder(fleet), exclusive=False))
        locks = {family: ExitStack() for family in names}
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
        with lock, ignore_errors(f"prefetching the {family} facts", Exception):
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
