"""Keep a fault from following soon after the return of a node that must survive it.

A restart by anyone else refuses the fault: a rolling restart looks healthy in its pauses. After its own, a run waits.
"""

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from math import ceil
from pathlib import Path
from typing import Self

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.survival.availability import HITLESS_MODES
from meshproof.analysis.survival.impact import SINGLE_POD_MODES
from meshproof.model.facts import COCKROACHDB, POSTGRESQL, DatabasePod
from meshproof.model.fleet import Fleet, OutageMode
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import Plan
from meshproof.model.preconditions import Established, PreconditionError, reading
from meshproof.polling import poll
from meshproof.storage.files import write_text
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import from_json, to_json

MIN_UPTIME = {COCKROACHDB: timedelta(minutes=5), POSTGRESQL: timedelta(minutes=1)}
"""Longer than the pause between two pods of a rolling restart or node upgrade. The stand-in restarts in seconds."""

CATCH_UP = {COCKROACHDB: MIN_UPTIME[COCKROACHDB], POSTGRESQL: timedelta(0)}
"""The time that returned replicas get to catch up. `ranges_underreplicated` follows node liveness, and not their lag.

Source: github.com/cockroachdb/cockroach/issues/102837. The stand-in is healthy only with a synchronous standby.
"""

_PROGRESS_INTERVAL = timedelta(seconds=5)


@dataclass(frozen=True)
class _OwnRestarts:
    """The database pods that meshproof itself has restarted.

    Attributes:
        containers: (pod UID, start time) of the containers that meshproof has caused to start.
        stopped: the stopped pods, as they were before, whose replacements have not been seen yet.
        all_pods: whether meshproof has created the environment, and has not seen its pods yet.
        lagging: the regions in which meshproof has stopped or cut off a node since it last waited for `CATCH_UP`.
    """

    containers: tuple[tuple[str, str], ...] = ()
    stopped: tuple[DatabasePod, ...] = ()
    all_pods: bool = False
    lagging: tuple[str, ...] = ()

    def with_successors(self, pods: Sequence[DatabasePod]) -> _OwnRestarts:
        """Return a copy in which the replacements of the `stopped` pods count as started by meshproof.

        `pods` are the current pods of the database, which must be healthy.
        """
        successors = [pod for pod in pods if self.all_pods or self._is_successor(pod, pods)]
        return _OwnRestarts((*self.containers, *map(_container, successors)), lagging=self.lagging)

    def _is_successor(self, pod: DatabasePod, pods: Sequence[DatabasePod]) -> bool:
        stopped = {other.name: other for other in self.stopped if other.region == pod.region}
        if pod.name in stopped:
            return _container(pod) != _container(stopped[pod.name])
        # An operator can give a successor another name. It is then among the newest pods.
        regional = sorted((other for other in pods if other.region == pod.region), key=_start, reverse=True)
        renamed = stopped.keys() - {other.name for other in regional}
        return pod in regional[: len(renamed)]


class RestartHistory:
    """A record of the database pod restarts that a run has caused, to distinguish them from other restarts.

    Args:
        file: the JSON file through which the processes of a run share the history; None keeps it in memory.
        own_environment: whether meshproof has started the pods that run before the first outage.
    """

    def __init__(self, file: Path | None = None, *, own_environment: bool = False) -> None:
        self._file = file
        self._own = _OwnRestarts(all_pods=own_environment)

    @classmethod
    def of(cls, fleet: Fleet, run: Run | None = None) -> Self:
        """Return the restart history of `run`, or one in memory if `run` is None.

        In a lab or a provisioned environment, the initial pods may be new, and count as started by meshproof.
        """
        return cls(run.folder / ".restarts.json" if run else None, own_environment=fleet.provider != "attach")

    def require_uptime(
        self, plan: Plan, pods: Sequence[DatabasePod], mode: OutageMode, regions: Sequence[str], at: float | None = None
    ) -> Established:
        """Verify that each database pod that must survive the outage has run for `MIN_UPTIME`; return that as text.

        Pods that meshproof itself restarted are exempt. The uptime is measured at `at` (Unix time), by default now.

        Raises:
            PreconditionError: a pod has run for less than `MIN_UPTIME`, or its start time is unknown.
        """
        if mode in HITLESS_MODES:
            return Established("Uptime", "does not matter, because the outage stops no database pod")
        self._store(self._load().with_successors(pods))
        targets = target_pods(pods, mode, regions)
        minimum = MIN_UPTIME[database_of(plan).engine].total_seconds()
        for pod in sorted(pods, key=_start, reverse=True):
            if pod not in targets and _container(pod) not in self._own.containers:
                _require_uptime(pod, minimum, at or time.time())
        return Established("Uptime", f"no surviving pod was restarted in the last {minimum:g} s, unless by meshproof")

    def record(self, stopped: Sequence[DatabasePod]) -> None:
        """Record that a fault has hit these database pods. `stopped` is their state from before the fault."""
        own = self._load()
        self._store(replace(own, stopped=(*own.stopped, *(replace(pod, command=(), variables=()) for pod in stopped))))
        self.record_lag(pod.region for pod in stopped)

    def record_lag(self, regions: Iterable[str]) -> None:
        """Record that the database nodes of these regions have missed writes, and need time to catch up."""
        own = self._load()
        self._store(replace(own, lagging=tuple(sorted({*own.lagging, *regions}))))

    def wait_for_catch_up(self, plan: Plan, lost: Collection[str], report: Callable[[str], None]) -> None:
        """Give the replicas that an earlier fault hit time to catch up, if the next fault relies on them.

        Their database nodes must already have returned.

        Args:
            plan: names the database engine, which determines the length of the wait (`CATCH_UP`).
            lost: the regions that the next fault takes entirely, so that their lag does not matter.
            report: called periodically with a progress message.
        """
        needed = [region for region in self._load().lagging if region not in lost]
        if not needed:
            return
        deadline = time.monotonic() + catch_up_time(plan).total_seconds()

        def is_over() -> bool:
            remaining = deadline - time.monotonic()
            if remaining > 0:
                report(f"letting the replicas in {format_list(needed)} catch up; {ceil(remaining)} s left")
            return remaining <= 0

        poll(is_over, wait=_PROGRESS_INTERVAL)
        self._store(replace(self._load(), lagging=()))

    def _load(self) -> _OwnRestarts:
        if self._file and self._file.exists():
            return from_json(_OwnRestarts, self._file.read_text(encoding="utf-8"))
        return self._own

    def _store(self, own: _OwnRestarts) -> None:
        self._own = own
        if self._file:
            write_text(self._file, to_json(own))


def catch_up_time(plan: Plan) -> timedelta:
    """Return the time that the plan's database gets to catch up after a restart; zero without a database."""
    return CATCH_UP[plan.database.engine] if plan.database else timedelta(0)


def target_pods(pods: Sequence[DatabasePod], mode: OutageMode, regions: Sequence[str]) -> list[DatabasePod]:
    """Return the pods that an outage stops or cuts off, ordered by name within each region."""
    if mode in HITLESS_MODES:
        return []
    limit = 1 if mode in SINGLE_POD_MODES else None
    by_region = grouped((pod.region, pod) for pod in sorted(pods, key=lambda pod: pod.name))
    return [pod for region in regions for pod in by_region[region][:limit]]


def _container(pod: DatabasePod) -> tuple[str, str]:
    return pod.uid, pod.started


def _start(pod: DatabasePod) -> str:
    return str(pod.started)  # in UTC, so that the text sorts by time


def _require_uptime(pod: DatabasePod, minimum: float, at: float) -> None:
    with reading(f"the start time of pod {pod.region}/{pod.name}"):
        uptime = at - datetime.fromisoformat(pod.started).timestamp()
    if uptime < minimum:
        raise PreconditionError(
            "no fault was injected: a rolling restart may be in progress",
            observed=f"pod {pod.region}/{pod.name} started {max(0, uptime):.0f} s ago",
            remedy=f"try again in {ceil(minimum - uptime)} s, when it has run for {minimum:g} s",
        )
