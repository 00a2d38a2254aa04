"""Run outage experiments: reach steady state, inject the fault, heal it, await recovery and take final reads."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

from analysis.core.fleet import OutageMode
from analysis.core.formatting import listed
from analysis.core.plan import Plan
from analysis.facts import Event, Gap, Moment, Outage, PodEnd
from analysis.history.operation import Act, Operation
from analysis.survival.availability import Work, operations_of
from analysis.survival.downtime import overdue
from analysis.survival.stalls import longest_wait
from probes.runtime.polling import poll
from scenarios.survival.history import History
from scenarios.survival.workload import Keys, Pace, Workload
from storage.files import write_text

if TYPE_CHECKING:
    from collections.abc import Iterator

    from probes.database.interface import Database, Session
    from provision.outages import Outages
    from scenarios.survival.experiments import Experiment
    from scenarios.survival.monitor import Lookout, Seen

UNTOUCHED = frozenset({OutageMode.CONTROL_PLANE, OutageMode.ROUTING, OutageMode.SHUTDOWN})
"""The modes in which no region loses its data plane, so all clients must keep working."""

_FRESH_STARTS = 3
"""The limit on attempts to record a baseline without a stall."""

FALLING_BACK = frozenset({OutageMode.PODS, OutageMode.POD_EACH}) | UNTOUCHED
"""The modes that leave the target's network intact, so that its clients can fail over to remote pods."""


@dataclass(frozen=True)
class Timing:
    """Minimum observation times and sample sizes. The upper limits are the plan's budgets.

    Attributes:
        steady: the length of the baseline.
        steady_hitless: the length of the baseline for faults that must cause no stall.
        min_fault: the duration of such a fault.
        quiet: the time without an acknowledged write after which writes count as stopped.
        overrun: the observation time past a budget, so that a verdict can report the excess.
        min_acks: the successful reads, and writes, required per region and phase.
        min_recovered_acks: the same, after full replication is restored.
        tries: the write attempts required in each region without a quorum.
    """

    steady: timedelta = timedelta(seconds=1)
    calm: timedelta = timedelta(seconds=2)
    watched: timedelta = timedelta(seconds=5)
    quiet: timedelta = timedelta(seconds=6)
    linger: timedelta = timedelta(seconds=2)
    enough: int = 8
    returned: int = 2
    tries: int = 4


@dataclass(frozen=True)
class Stage:
    """The dependencies and settings of an experiment.

    Attributes:
        version: the database version, for the report.
        folder: the directory for histories (NAME.jsonl) and pod logs.
    """

    plan: Plan
    database: Database
    version: str
    outages: Outages
    lookout: Lookout
    folder: Path
    pace: Pace = field(default_factory=Pace)
    timing: Timing = field(default_factory=Timing)


class Unfit(Exception):  # noqa: N818
    """The database is unhealthy before an experiment. No fault was injected."""


class Campaign:
    """Runs any of the given experiments back to back under one shared workload."""

    def __init__(self, context: Stage, experiments: Iterable[Experiment]) -> None:
        self._stage = context
        self._keys = {experiment: Keys.of(experiment.name) for experiment in experiments}
        self._worked_on: list[Keys] = []
        self._workload: Workload | None = None
        self._remark = ""
        self._was_whole = True

    def __enter__(self) -> Campaign:
        """Return the runner. The workload starts with the first experiment."""
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the clients and drop their data, unless the database has not recovered and could not drop it."""
        from kube.errors import ProbeError
        from probes.database.interface import DatabaseError

        if self._workload is not None:
            self._workload.stop()
            if self._was_whole:
                with suppress(DatabaseError, ProbeError):
                    self._stage.database.clear()

    def conduct(self, experiment: Experiment) -> Outage:
        """Run an experiment and return its record. The fault is healed even after an error.

        Raises:
            PreconditionError: the database was under-replicated or unavailable before the fault.
            DatabaseError: the workload's tables could not be created.
            OutageError: the fault could not be injected or healed.
            ProbeError: the database pods could not be listed.
        """
        try:
            outage = self._conduct(experiment)
        except Unfit as error:
            raise Unfit("; ".join((str(error), *keep_logs(self._stage, experiment.name)))) from error
        self._was_whole = outage.at(Moment.WHOLE) is not None
        return outage

    def _conduct(self, experiment: Experiment) -> Outage:
        context, database = self._stage, self._stage.database
        # Do not wait again for a database that has already exceeded its rejoin budget.
        _wait_until_fit(database, database.limits.settle if self._was_whole else timedelta(0))
        if self._workload is None:
            self._remark = database.prepare([key for keys in self._keys.values() for key in keys.all])
            names = [region.name for region in context.plan.regions]
            self._workload = Workload(partial(_connect, database), names, database.limits.give_up, context.pace)
        remarks = [self._remark] if self._remark else []
        keys = self._keys[experiment]
        outage = _Conduct(experiment, keys, context, self._workload, remarks, tuple(self._worked_on)).run()
        self._worked_on.append(keys)
        if not overdue(context.plan, outage):
            return outage
        return replace(outage, remarks=(*outage.remarks, *keep_logs(context, experiment.name)))


class _Conduct:
    """The state of one running experiment. `earlier` holds the keys of the preceding experiments."""

    def __init__(
        self,
        experiment: Experiment,
        keys: Keys,
        context: Stage,
        workload: Workload,
        remarks: Iterable[str],
        earlier: Sequence[Keys],
    ) -> None:
        self._experiment = experiment
        self._keys = keys
        self._stage = context
        self._workload = workload
        self._names = tuple(region.name for region in context.plan.regions)
        self._events: list[Event] = []
        self._gaps: list[Gap] = []
        self._remarks = list(remarks)
        self._earlier = earlier
        self._missing = ""
        self._ends: tuple[PodEnd, ...] = ()

    def run(self) -> Outage:
        context, experiment = self._stage, self._experiment
        started, wall = time.monotonic(), time.time()
        with self._at_work() as history:
            samples = context.lookout.start()
            self._read(history, self._names[:1], self._keys.openings)
            self._workload.work_on(self._keys, history)
            self._wait_until_calm(history)
            before, primary = context.lookout.pods(), context.database.primary_region()
            targets = experiment.regions(context.plan, primary)
            history.wait(lambda: all(ready(samples, region) for region in targets), context.timing.watched)
            self._lose(history, samples, targets)
            self._wait_until_whole(history)
            self._workload.rest()
            self._mark(Moment.ENDED)
            operations = history.operations()
            # Two rounds distinguish divergent regions from a late commit between two reads.
            finals = self._read(history, self._names, self._keys.finals)
            readable = [region for region in self._names if any(final.region == region for final in finals)]
            finals += self._read(history, readable, self._keys.finals)
            # Writes from earlier outages must survive this one too.
            ledgers = [(Act.READ_LEDGER, keys.ledger) for keys in self._earlier]
            rereads = self._read(history, readable, ledgers) if ledgers else []
        after = context.lookout.pods()
        return Outage(
            experiment.name,
            context.database.engine,
            context.version,
            experiment.mode,
            targets,
            primary,
            started,
            wall,
            tuple(self._events),
            operations,
            tuple(finals),
            tuple(rereads),
            tuple(samples.paths),
            tuple(samples.routes),
            tuple(samples.names),
            tuple(samples.readiness),
            before,
            after,
            self._ends,
            round(time.monotonic() - started, 3),
            (*self._remarks, *samples.remarks),
            (*samples.gaps, *self._gaps),
        )

    def _wait_until_calm(self, history: History) -> None:
        """Record a baseline in which all regions are available and the database is fully replicated.

        An earlier check or an overloaded host can cause a failover during the baseline. That would invalidate a stall
        measurement, so the baseline is then repeated.
        """
        database = self._stage.database
        for _ in range(_FRESH_STARTS):
            since = self._wait_until_steady(history)
            _wait_until_fit(database, database.limits.settle)
            if self._experiment.mode not in UNTOUCHED or not self._paused(history, since):
                break
        self._events.append(Event(Moment.STEADY, since))

    def _paused(self, history: History, since: float) -> bool:
        now, limit = time.monotonic(), self._stage.plan.budgets.stall.total_seconds()
        operations = history.operations()
        return any(
            longest_wait(operations_of(operations, region, work), since, now) > limit
            for region in self._names
            for work in Work
        )

    def _wait_until_steady(self, history: History) -> float:
        """Wait for steady service in every region and return its start time (s, monotonic)."""
        timing = self._stage.timing
        duration = timing.calm if self._experiment.mode in UNTOUCHED else timing.steady
        within = self._stage.database.limits.failover + duration
        since = time.monotonic()
        if history.wait(lambda: history.served(self._names, since) > 0, within):
            since = time.monotonic()

            def steady() -> bool:
                lasted = time.monotonic() - since >= duration.total_seconds()
                return lasted and history.served(self._names, since) >= timing.enough

            if history.wait(steady, within):
                return since
        unavailable = [name for name in self._names if history.served([name], since) < timing.enough]
        raise Unfit(
            f"clients in {listed(unavailable)} reached no steady state within {within.total_seconds():g} s; "
            "no fault was injected"
        )

    def _lose(self, history: History, samples: Seen, targets: Sequence[str]) -> None:
        """Inject the fault, wait for enough samples or the RTO budget, and heal it."""
        from provision.outages import OutageOrder

        plan, timing = self._stage.plan, self._stage.timing
        timeout = plan.budgets.rto + timing.linger
        # The dead man's switch must fire only if the runner dies, so it outlasts the longest experiment.
        longest = 2 * timeout + (plan.budgets.rejoin if self._without_majority(targets) else timedelta(0))
        order = OutageOrder(self._experiment.mode, tuple(targets), within=timedelta(minutes=2) + longest)
        try:
            self._mark(Moment.BEGUN)
            self._ends = self._stage.outages.begin(order)
            since = self._mark(Moment.EFFECTIVE)
            history.wait(lambda: self._shown(history, samples, targets, since), timeout)
            if self._without_majority(targets):
                self._give_one_back(history, targets)
        finally:
            if self._events[-1].milestone is not Moment.REST:
                self._mark(Moment.HEALING)
            self._stage.outages.heal()
            self._mark(Moment.HEALED)

    def _without_majority(self, targets: Sequence[str]) -> bool:
        mode = self._experiment.mode
        loses_regions = mode not in FALLING_BACK or (mode is OutageMode.PODS and len(targets) > 1)
        return loses_regions and 2 * len(targets) >= len(self._names)

    def _give_one_back(self, history: History, targets: Sequence[str]) -> None:
        """Restore one region, which restores quorum, and wait for service before the others are restored."""
        available = [name for name in self._names if name not in targets[1:]]
        since = self._mark(Moment.HEALING)
        self._stage.outages.give_back(targets[0])
        history.wait(
            lambda: history.served(available, since) >= self._stage.timing.enough, self._stage.plan.budgets.rejoin
        )
        self._mark(Moment.REST)

    def _shown(self, history: History, samples: Seen, targets: Sequence[str], since: float) -> bool:
        """Return whether the judges have enough samples for the fault to be healed."""
        mode, timing = self._experiment.mode, self._stage.timing
        survivors = [name for name in self._names if name not in targets]
        if self._without_majority(targets):
            writes_stopped = history.quiet(self._names, since) >= timing.quiet.total_seconds()
            # A pod that has lost only its peers may stay ready, because it can still serve reads.
            settled = mode is OutageMode.PODS or not_ready(samples, survivors, since)
            return writes_stopped and history.tried(survivors, since) >= timing.tries and settled
        if mode in UNTOUCHED and time.monotonic() - since < timing.watched.total_seconds():
            return False
        available = self._names if mode in FALLING_BACK else survivors
        if history.served(available, since) < timing.enough:
            return False
        if mode is OutageMode.ISOLATION:
            return history.tried(targets, since) >= timing.tries and not_ready(samples, targets, since)
        return True

    def _wait_until_whole(self, history: History) -> None:
        budgets, timing, healed = self._stage.plan.budgets, self._stage.timing, time.monotonic()
        self._missing = poll(
            self._stage.database.whole,
            until=lambda health_error: not health_error,
            within=budgets.rejoin + timing.linger,
        )
        if self._missing:
            self._remarks.append(
                f"not fully replicated {budgets.rejoin.total_seconds():g} s after healing: {self._missing}"
            )
            return
        recovered = self._mark(Moment.WHOLE)
        # DB-SURV-004 needs acknowledgements in the restored regions after recovery, not only during it.
        history.wait(
            lambda: (
                history.served(self._names, healed) >= timing.enough
                and history.served(self._names, recovered) >= timing.returned
            ),
            budgets.rto,
        )

    def _read(self, history: History, regions: Sequence[str], queries: Sequence[tuple[Act, str]]) -> list[Operation]:
        """Run the reads from all regions concurrently. A region that cannot connect is recorded as a gap."""
        with ThreadPoolExecutor(max_workers=len(self._names), thread_name_prefix="reader") as pool:
            reads = list(pool.map(lambda region: self._read_from(region, history, queries), regions))
        return sorted(chain.from_iterable(reads), key=lambda operation: operation.number)

    def _read_from(self, region: str, history: History, queries: Sequence[tuple[Act, str]]) -> list[Operation]:
        session = self._session(region)
        if session is None:
            return []
        with closing(session):
            return self._workload.read(region, session, history, queries, self._stage.database.limits.failover)

    def _session(self, region: str) -> Session | None:
        """Connect from a region, or record a gap. Retry only if the database recovered within its budget."""
        from probes.database.interface import SessionError

        def attempt() -> Session | str:
            try:
                return _connect(self._stage.database, region)
            except SessionError as error:
                return str(error)

        within = timedelta(0) if self._missing else self._stage.database.limits.settle
        result = poll(attempt, until=lambda result: not isinstance(result, str), within=within)
        if isinstance(result, str):
            self._gaps.append(Gap(region, "final reads", result, ("finals",)))
            return None
        return result

    @contextmanager
    def _at_work(self) -> Iterator[History]:
        """Open the history. On exit, pause the workload and stop the monitor."""
        context = self._stage
        history = History(context.folder / f"{self._experiment.name}.jsonl")
        try:
            yield history
        finally:
            self._workload.rest()
            context.lookout.stop()
            history.close()

    def _mark(self, milestone: Moment) -> float:
        now = time.monotonic()
        self._events.append(Event(milestone, now))
        return now


def keep_logs(context: Stage, name: str) -> list[str]:
    """Save the pod logs before the pods disappear, and return one remark per pod with the path or error.

    Ready pods are included, because all pods of a database without a primary may be ready.
    """
    context.folder.mkdir(parents=True, exist_ok=True)
    remarks = []
    for pod, tail in context.lookout.logs().items():
        if isinstance(tail, str):
            log = context.folder / f"{name}.{pod}.log"
            write_text(log, tail)
            remarks.append(f"log of {pod}: {context.folder.name}/{log.name}")
        else:
            remarks.append(f"log of {pod} unavailable: {tail}")
    return remarks


def _connect(database: Database, region: str) -> Session:
    return database.connect(region, within=database.limits.give_up)


def _wait_until_fit(database: Database, within: timedelta) -> None:
    health_error = poll(database.whole, until=lambda health_error: not health_error, within=within)
    if health_error:
        raise Unfit(
            f"no fault was injected: the database was unhealthy after {within.total_seconds():g} s: {health_error}"
        )


def ready(samples: Seen, region: str) -> bool:
    """Return whether any sample shows a ready pod in the region."""
    return any(sample.ready for sample in list(samples.readiness) if sample.region == region)


def not_ready(samples: Seen, regions: Sequence[str], since: float) -> bool:
    """Return whether every region has samples since `since`, and no pod's latest sample is ready."""
    last = {
        (sample.region, sample.pod): sample.ready
        for sample in list(samples.readiness)
        if sample.at >= since and sample.region in regions
    }
    return {region for region, _ in last} == set(regions) and not any(last.values())
