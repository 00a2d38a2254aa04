"""The fact cache: each family is gathered under a file lock, and every process reads it from the run folder.

`Prefetch` gathers the families that a run needs concurrently, from its start, so that checks only wait for their facts.
A family that it did not foresee is gathered on first use. If the clusters change meanwhile, it gathers the families of
the checks that would fail again, and the checks wait for that too.
"""

import gc
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import CancelledError
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from meshproof.analysis.reachability.partition import Partitions, find_partitions
from meshproof.gathering.repetition import QUIET_PERIOD, Failure, Repeater, combine
from meshproof.gathering.replay import RecordingError, read_recorded
from meshproof.gathering.scheduler import reserve_network
from meshproof.gathering.source import Source
from meshproof.logs import ignore_errors, log, timed
from meshproof.model.bugs import as_inconclusive, contain_errors
from meshproof.model.changes import Dependency, Observation
from meshproof.model.errors import MeshproofError, RequirementInconclusive
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.observers.observer import families, needs_of, predecessors
from meshproof.storage.changes import ChangeLog
from meshproof.storage.facts import (
    GATHERING,
    facts_file,
    lock_path,
    read_facts,
    read_failure,
    write_facts,
    write_failure,
)
from meshproof.storage.files import write_json
from meshproof.storage.locks import hold_lock, lease_folder, lock_file
from meshproof.storage.run_folder import Run
from meshproof.storage.selection import SelectedCheck

TIMELINE = "gathering.json"
"""In the run folder: the start and end of the last observation of each family, in seconds since the gathering began."""

CLEANUP_TIMEOUT = timedelta(seconds=10)
"""How long cancelled observers may take to delete what they created."""

DATABASE_TIMEOUT = timedelta(minutes=2)
"""The wait for the database observer. It is not aborted: it needs the probe pods to drop its SQL database."""

_FINAL = "final-facts"
"""The name of the lock that is held for as long as a family may be gathered again."""

_UNCONFIRMED = "unconfirmed-probes"
"""The name of the lock that is held while the facts assume that a kubelet will not respond."""


class FactCache:
    """The facts of a run, stored as one JSON file per family.

    Failures are cached too: every check that needs the family is inconclusive with the same error.

    Attributes:
        periods: by family, the `time.monotonic` at which its observer last started and ended in this process.
    """

    def __init__(self, source: Source, run: Run, fleet: Fleet) -> None:
        self._source = source
        self._run = run
        self._fleet = fleet
        self._folder = run.facts
        self._log = ChangeLog(run)
        self._loaded: dict[str, object] = {}
        self._versions: dict[str, int] = {}
        self.cancelled = False
        self.periods: dict[str, tuple[float, float]] = {}

    def file(self, family: str) -> Path:
        """Return the path of the file that stores a fact family in the run folder."""
        return facts_file(self._folder, family)

    def read(self, family: str) -> Any:
        """Return the named fact family, gathering it if necessary. Raises RequirementInconclusive if that fails."""
        with self.lock(family):
            if not (self.file(family).exists() or self._failure_file(family).exists()):
                self.await_predecessors(family)
                self.gather(family)
            if not self.file(family).exists():
                raise read_failure(self._failure_file(family))
            if self._versions.get(family) != self._version(family):
                self._remember(family, self._load(family))
                gc.freeze()  # facts live until exit; spare the collector from scanning them repeatedly
            return self._loaded[family]

    def read_again(self, family: str) -> Any:
        """Gather and return a fact family anew, without changing the cache. Raises RequirementInconclusive."""
        try:
            with timed(f"read {family} facts again"):
                return self._source.observe_again(family, self._run, self._fleet)
        except Exception as error:
            context = f"cannot gather {family} facts"
            raise as_inconclusive(error, component=f"the {family} observer", context=context) from error

    def _load(self, family: str) -> object:
        read = read_facts if self._source.live else read_recorded  # in a live run, an invalid file is a bug
        try:
            return read(self.file(family), families()[family].kind)
        except RecordingError as error:
            raise RequirementInconclusive(str(error)) from None

    def _remember(self, family: str, facts: object) -> None:
        self._loaded[family] = facts
        self._versions[family] = self._version(family)

    def _version(self, family: str) -> int:
        return self.file(family).stat().st_mtime_ns

    def await_probe_pods(self) -> None:
        """Wait until it is known which nodes have probe pods."""
        self.await_families([_UNCONFIRMED])

    def await_final(self, names: Collection[str]) -> None:
        """Wait until the named fact families are gathered, including any repeat that a cluster change causes."""
        self.await_probe_pods()
        self.await_families(names)
        changed = {change.dependency for change in self._log.read().changes}
        if changed and any(min(changed) <= families()[name].depends_on for name in names):
            self.await_families([_FINAL])

    def prepare_repetition(self, names: Collection[str]) -> None:
        """Keep a copy of these fact families as superseded, and prepare the environment to gather them again."""
        for path in filter(Path.exists, map(self.file, names)):
            self._log.keep_superseded(path)
        self._source.prepare_repetition(names, self._run, self._fleet)

    def lock(self, family: str) -> AbstractContextManager[object]:
        """Return the lock that is held while a family is pending or being gathered."""
        return lock_file(lock_path(self._folder, family))

    def await_families(self, names: Iterable[str]) -> None:
        """Wait until none of the named fact families is pending or being gathered."""
        for family in names:
            with self.lock(family):
                pass

    def await_predecessors(self, family: str) -> None:
        """Wait for the fact families that precede this one and, for "database", until the database has settled."""
        if family == "database":  # its condition is then known by the time that transfers and port scans need it
            with suppress(MeshproofError):  # `gather` reports it
                self._source.settle(family, self._run, self._fleet)
        self.await_families(predecessors(family))

    def gather(self, family: str) -> None:
        """Observe a fact family and write it, or why that failed, to the run folder. The caller holds its lock.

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
            self.file(family).unlink(missing_ok=True)
            return
        finally:
            marker.unlink(missing_ok=True)
        self._raise_if_cancelled()
        for gap in getattr(facts, "gaps", ()):
            log.info("gap in the %s facts: %s: %s: %s", family, gap.region or "all regions", gap.subject, gap.error)
        write_facts(self.file(family), facts)
        self._failure_file(family).unlink(missing_ok=True)
        self._remember(family, facts)

    def _observe(self, family: str) -> object:
        self._raise_if_cancelled()
        if self._source.live and families()[family].cross_region:
            self._await_dead_paths()
        self._source.settle(family, self._run, self._fleet)
        with reserve_network(self._run, families()[family].network):
            self._raise_if_cancelled()
            start = time.monotonic()
            try:
                return self._source.observe(family, self._run, self._fleet)
            finally:
                self.periods[family] = start, time.monotonic()

    def _await_dead_paths(self) -> None:
        with suppress(RequirementInconclusive):
            self.read("reachability")

    def _failure_file(self, family: str) -> Path:
        return self._folder / f"{family}.failed"

    def _raise_if_cancelled(self) -> None:
        if self.cancelled:
            raise CancelledError


def require_connected_underlay(facts: FactCache) -> None:
    """Raise RequirementInconclusive if two regions have neither pod nor node connectivity."""
    partitions = Partitions()
    with suppress(RequirementInconclusive):
        partitions = find_partitions(facts.read("reachability"), nodes=True)
    pairs = sorted(" and ".join(sorted(pair)) for pair in partitions.pairs)
    if pairs:
        raise RequirementInconclusive(f"not attempted: no pod or node connectivity between {'; '.join(pairs)}")


def needed_families(checks: Iterable[SelectedCheck]) -> frozenset[str]:
    """Return the fact families that the checks read, plus "inventory" if one of the checks observes nodes.

    "policies" is added to the families of DNS queries, to name a policy that denies them.
    """
    names = frozenset(family for check in checks for family in check.families)
    names |= {"policies"} if names & {"dns", "paths"} else set()
    return names | {"inventory"} if covers_nodes(names) else names


def covers_nodes(fixtures: Collection[str]) -> bool:
    """Return whether a check with these pytest fixtures uses the inventory, probe pods or CNI agents.

    Such a check observes nodes, so its verdict names the absent ones.
    """
    return "inventory" in fixtures or not needs_of(fixtures).isdisjoint({Capability.PROBE_PODS, Capability.CNI_AGENTS})


class Prefetch:
    """Gathers fact families in the background, one thread each. A thread waits for the families that precede it.

    The constructor takes the lock of every family, so a check in any process waits instead of gathering. It also takes
    the environment's lease until the last family is done, which defers disruptive checks.

    `find_failures` evaluates the checks, and returns the families of each that fails. It is only called after a change.
    `confirm_probes` waits for the last probe pods, and returns False if all families have to be gathered again.

    Attributes:
        is_confirmed: it is settled which nodes have probe pods, so checks may be evaluated.
    """

    def __init__(
        self,
        facts: FactCache,
        names: Collection[str],
        run: Run,
        fleet: Fleet,
        find_failures: Callable[[], Mapping[Failure, Collection[str]]] = dict,
        confirm_probes: Callable[[], bool] = lambda: True,
    ) -> None:
        self._facts = facts
        self._run = run
        self._find_failures = find_failures
        self._confirm_probes = confirm_probes
        self.is_confirmed = False
        self._start = time.monotonic()
        self._observations: dict[str, Observation] = {}
        self._rounds: dict[str, datetime] = {}  # by family: when all that were gathered with it began
        self._stopped = threading.Event()
        self._repeater = Repeater(ChangeLog(run), sleep=self._sleep)
        locks = ExitStack()
        locks.enter_context(hold_lock(lease_folder(fleet), exclusive=False))
        locks.enter_context(facts.lock(_FINAL))
        unconfirmed = ExitStack()
        unconfirmed.enter_context(facts.lock(_UNCONFIRMED))
        self._threads = self._start_observers(names)
        self._repeating = False
        self._supervisor = _start_thread("prefetch", self._supervise, locks, unconfirmed)

    def stop(self, cancel: Callable[[], None]) -> None:
        """Stop gathering facts. Call `cancel` to abort any unfinished observers, and wait for them to clean up."""
        self._stopped.set()
        if self._repeating or not self.is_confirmed or any(thread.is_alive() for thread in self._threads.values()):
            self._facts.cancelled = True
            cancel()
        self._supervisor.join(CLEANUP_TIMEOUT.total_seconds())
        if database := self._threads.get("database"):
            database.join(DATABASE_TIMEOUT.total_seconds())

    def is_pending_retry(self, failure: Failure, names: Collection[str]) -> bool:
        """Return whether a failed check may yet be repeated. `names` are the fact families that it reads.

        It may if some of them are not gathered yet, or if a cluster change may explain the failure.
        """
        if not all(name in self._observations for name in names):
            return True
        return self._repeater.is_pending_retry(failure, self._observation(failure, names))

    def _observation(self, failure: Failure, names: Collection[str]) -> Observation:
        """Return the period in which a failed check's facts were gathered, and which cluster changes affect them."""
        joined = combine(self._observations[name] for name in names)
        # A gap can stem from an earlier family or from the probe pods, and the idle connections are open throughout.
        if failure.violation is None or failure.violation.gaps or "idle" in names:
            joined = replace(joined, start=min(self._rounds[name] for name in names))
        sends_probes = any(families()[name].cross_region for name in names)
        return replace(joined, direct=sends_probes or joined.dependency < Dependency.SERVICES)

    def _start_observers(self, names: Collection[str]) -> dict[str, threading.Thread]:
        locks = {family: ExitStack() for family in names}
        for family, lock in locks.items():
            lock.enter_context(self._facts.lock(family))
        since = datetime.now(UTC)
        return {family: _start_thread(family, self._gather, family, lock, since) for family, lock in locks.items()}

    def _await_observers(self) -> None:
        for thread in self._threads.values():
            thread.join()

    def _supervise(self, locks: ExitStack, unconfirmed: ExitStack) -> None:
        with locks, ignore_errors("repeating observations", CancelledError, OSError):
            with unconfirmed:
                if not self._confirm_probes():
                    self._await_observers()
                    self._sleep(QUIET_PERIOD.total_seconds())  # the test pods need time to disappear
                    self._repeat(list(self._threads))
                self.is_confirmed = not self._facts.cancelled
            self._await_observers()
            changes = ChangeLog(self._run)
            while changes.read().changes and (names := self._families_to_retry()):
                names |= self._observations.keys() & {"inventory"}  # it reports the nodes that have lost their pods
                self._repeat(names | {name for name in self._observations if families()[name].covers_run})

    def _families_to_retry(self) -> set[str]:
        failures = {} if self._stopped.is_set() else self._find_failures()
        observations = {failure: self._observation(failure, names) for failure, names in failures.items()}
        return {name for failure in self._repeater.select(observations) for name in failures[failure]}

    def _repeat(self, names: Collection[str]) -> None:
        log.info("gathering again: %s", ", ".join(sorted(names)))
        self._repeating = True
        self._facts.prepare_repetition(names)
        self._threads = self._start_observers(names)
        self._await_observers()
        self._repeating = False

    def _sleep(self, seconds: float) -> None:
        if self._stopped.wait(seconds):
            raise CancelledError

    def _gather(self, family: str, lock: ExitStack, since: datetime) -> None:
        began = since
        # The cache records an observer's error. After any other, such as a full disk, a check retries and reports it.
        with lock, contain_errors(f"prefetching the {family} facts"):
            self._facts.await_predecessors(family)
            began = datetime.now(UTC)
            self._facts.gather(family)
        if not (self._facts.cancelled and family in self._observations):  # otherwise the earlier facts remain
            self._rounds[family] = since
            self._observations[family] = Observation(began, datetime.now(UTC), families()[family].depends_on)

    def write_timeline(self) -> None:
        """Write the start and end of each family's observation (s) to the run folder. Raises OSError."""
        timeline = {
            family: (round(start - self._start, 2), round(end - self._start, 2))
            for family, (start, end) in self._facts.periods.copy().items()
        }
        write_json(self._run.folder / TIMELINE, timeline)


def _start_thread(name: str, target: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments, name=name, daemon=True)
    thread.start()
    return thread
