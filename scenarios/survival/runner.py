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
from analysis.core.formatting import format_list
from analysis.core.plan import Plan
from analysis.facts import Gap, Milestone, Outage, OutageEvent, PodTermination
from analysis.history.operation import Operation, OperationType
from analysis.survival.availability import AccessType, select_operations
from analysis.survival.downtime import exceeds_budget
from analysis.survival.stalls import longest_stall
from probes.runtime.polling import poll
from scenarios.survival.history import HistoryRecorder
from scenarios.survival.workload import SqlWorkload, WorkloadKeys, WorkloadRate
from storage.files import write_text

if TYPE_CHECKING:
    from collections.abc import Iterator

    from probes.database.interface import DatabaseAdapter, DatabaseSession
    from provision.outages import Outages
    from scenarios.survival.experiments import Experiment
    from scenarios.survival.monitor import MonitorSamples, OutageMonitor

DATA_PLANE_INTACT = frozenset({OutageMode.CONTROL_PLANE, OutageMode.ROUTING, OutageMode.SHUTDOWN})
"""The modes in which no region loses its data plane, so all clients must keep working."""

_BASELINE_ATTEMPTS = 3
"""The limit on attempts to record a baseline without a stall."""

CLIENT_FAILOVER_MODES = frozenset({OutageMode.PODS, OutageMode.POD_EACH}) | DATA_PLANE_INTACT
"""The modes that leave the target's network intact, so that its clients can fail over to remote pods."""


@dataclass(frozen=True)
class ExperimentTiming:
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
    steady_hitless: timedelta = timedelta(seconds=2)
    min_fault: timedelta = timedelta(seconds=5)
    quiet: timedelta = timedelta(seconds=6)
    overrun: timedelta = timedelta(seconds=2)
    min_acks: int = 8
    min_recovered_acks: int = 2
    tries: int = 4


@dataclass(frozen=True)
class ExperimentContext:
    """The dependencies and settings of an experiment.

    Attributes:
        version: the database version, for the report.
        folder: the directory for histories (NAME.jsonl) and pod logs.
    """

    plan: Plan
    database: DatabaseAdapter
    version: str
    outages: Outages
    monitor: OutageMonitor
    folder: Path
    rate: WorkloadRate = field(default_factory=WorkloadRate)
    timing: ExperimentTiming = field(default_factory=ExperimentTiming)


class PreconditionError(Exception):
    """The database is unhealthy before an experiment. No fault was injected."""


class OutageRunner:
    """Runs any of the given experiments back to back under one shared workload."""

    def __init__(self, context: ExperimentContext, experiments: Iterable[Experiment]) -> None:
        self._context = context
        self._keys = {experiment: WorkloadKeys.of(experiment.name) for experiment in experiments}
        self._used_keys: list[WorkloadKeys] = []
        self._workload: SqlWorkload | None = None
        self._remark = ""
        self._recovered = True

    def __enter__(self) -> OutageRunner:
        """Return the runner. The workload starts with the first experiment."""
        return self

    def __exit__(self, *_: object) -> None:
        """Stop the clients and drop their data, unless the database has not recovered and could not drop it."""
        from kube.errors import ProbeError
        from probes.database.interface import DatabaseError

        if self._workload is not None:
            self._workload.stop()
            if self._recovered:
                with suppress(DatabaseError, ProbeError):
                    self._context.database.clear()

    def run_experiment(self, experiment: Experiment) -> Outage:
        """Run an experiment and return its record. The fault is healed even after an error.

        Raises:
            PreconditionError: the database was under-replicated or unavailable before the fault.
            DatabaseError: the workload's tables could not be created.
            OutageError: the fault could not be injected or healed.
            ProbeError: the database pods could not be listed.
        """
        try:
            outage = self._run(experiment)
        except PreconditionError as error:
            raise PreconditionError("; ".join((str(error), *save_logs(self._context, experiment.name)))) from error
        self._recovered = outage.at(Milestone.RECOVERED) is not None
        return outage

    def _run(self, experiment: Experiment) -> Outage:
        context, database = self._context, self._context.database
        # Do not wait again for a database that has already exceeded its rejoin budget.
        _require_healthy(database, database.limits.settle if self._recovered else timedelta(0))
        if self._workload is None:
            self._remark = database.prepare([key for keys in self._keys.values() for key in keys.all])
            names = [region.name for region in context.plan.regions]
            self._workload = SqlWorkload(
                partial(_connect, database), names, database.limits.operation_timeout, context.rate
            )
        remarks = [self._remark] if self._remark else []
        keys = self._keys[experiment]
        outage = _ExperimentRun(experiment, keys, context, self._workload, remarks, tuple(self._used_keys)).run()
        self._used_keys.append(keys)
        if not exceeds_budget(context.plan, outage):
            return outage
        return replace(outage, remarks=(*outage.remarks, *save_logs(context, experiment.name)))


class _ExperimentRun:
    """The state of one running experiment. `earlier` holds the keys of the preceding experiments."""

    def __init__(
        self,
        experiment: Experiment,
        keys: WorkloadKeys,
        context: ExperimentContext,
        workload: SqlWorkload,
        remarks: Iterable[str],
        earlier: Sequence[WorkloadKeys],
    ) -> None:
        self._experiment = experiment
        self._keys = keys
        self._context = context
        self._workload = workload
        self._regions = tuple(region.name for region in context.plan.regions)
        self._events: list[OutageEvent] = []
        self._gaps: list[Gap] = []
        self._remarks = list(remarks)
        self._earlier = earlier
        self._health_error = ""
        self._terminations: tuple[PodTermination, ...] = ()

    def run(self) -> Outage:
        context, experiment = self._context, self._experiment
        started, wall = time.monotonic(), time.time()
        with self._recording() as history:
            samples = context.monitor.start()
            self._read(history, self._regions[:1], self._keys.initial_reads)
            self._workload.start(self._keys, history)
            self._record_baseline(history)
            before, primary = context.monitor.pods(), context.database.primary_region()
            targets = experiment.regions(context.plan, primary)
            history.wait(lambda: all(any_ready(samples, region) for region in targets), context.timing.min_fault)
            self._inject_and_heal(history, samples, targets)
            self._wait_for_recovery(history)
            self._workload.pause()
            self._mark(Milestone.ENDED)
            operations = history.operations()
            # Two rounds distinguish divergent regions from a late commit between two reads.
            finals = self._read(history, self._regions, self._keys.finals)
            readable = [region for region in self._regions if any(final.region == region for final in finals)]
            finals += self._read(history, readable, self._keys.finals)
            # Writes from earlier outages must survive this one too.
            ledgers = [(OperationType.READ_LEDGER, keys.ledger) for keys in self._earlier]
            rereads = self._read(history, readable, ledgers) if ledgers else []
        after = context.monitor.pods()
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
            self._terminations,
            round(time.monotonic() - started, 3),
            (*self._remarks, *samples.remarks),
            (*samples.gaps, *self._gaps),
        )

    def _record_baseline(self, history: HistoryRecorder) -> None:
        """Record a baseline in which all regions are available and the database is fully replicated.

        An earlier check or an overloaded host can cause a failover during the baseline. That would invalidate a stall
        measurement, so the baseline is then repeated.
        """
        database = self._context.database
        for _ in range(_BASELINE_ATTEMPTS):
            since = self._wait_until_steady(history)
            _require_healthy(database, database.limits.settle)
            if self._experiment.mode not in DATA_PLANE_INTACT or not self._has_stalled(history, since):
                break
        self._events.append(OutageEvent(Milestone.STEADY, since))

    def _has_stalled(self, history: HistoryRecorder, since: float) -> bool:
        now, limit = time.monotonic(), self._context.plan.budgets.stall.total_seconds()
        operations = history.operations()
        return any(
            longest_stall(select_operations(operations, region, work), since, now) > limit
            for region in self._regions
            for work in AccessType
        )

    def _wait_until_steady(self, history: HistoryRecorder) -> float:
        """Wait for steady service in every region and return its start time (s, monotonic)."""
        timing = self._context.timing
        duration = timing.steady_hitless if self._experiment.mode in DATA_PLANE_INTACT else timing.steady
        within = self._context.database.limits.failover + duration
        since = time.monotonic()
        if history.wait(lambda: history.min_acknowledged(self._regions, since) > 0, within):
            since = time.monotonic()

            def steady() -> bool:
                lasted = time.monotonic() - since >= duration.total_seconds()
                return lasted and history.min_acknowledged(self._regions, since) >= timing.min_acks

            if history.wait(steady, within):
                return since
        unavailable = [name for name in self._regions if history.min_acknowledged([name], since) < timing.min_acks]
        raise PreconditionError(
            f"clients in {format_list(unavailable)} reached no steady state within {within.total_seconds():g} s; "
            "no fault was injected"
        )

    def _inject_and_heal(self, history: HistoryRecorder, samples: MonitorSamples, targets: Sequence[str]) -> None:
        """Inject the fault, wait for enough samples or the RTO budget, and heal it."""
        from provision.outages import OutageRequest

        plan, timing = self._context.plan, self._context.timing
        timeout = plan.budgets.rto + timing.overrun
        # The dead man's switch must fire only if the runner dies, so it outlasts the longest experiment.
        longest = 2 * timeout + (plan.budgets.rejoin if self._loses_quorum(targets) else timedelta(0))
        order = OutageRequest(self._experiment.mode, tuple(targets), ttl=timedelta(minutes=2) + longest)
        try:
            self._mark(Milestone.INJECTING)
            self._terminations = self._context.outages.begin(order)
            since = self._mark(Milestone.EFFECTIVE)
            history.wait(lambda: self._has_enough_samples(history, samples, targets, since), timeout)
            if order.mode is OutageMode.PODS:
                self._gaps += reverted_outage_gaps(samples, targets, since)
            if self._loses_quorum(targets):
                self._restore_quorum(history, targets)
        finally:
            if self._events[-1].milestone is not Milestone.HEALING_REMAINDER:
                self._mark(Milestone.HEALING)
            self._context.outages.heal()
            self._mark(Milestone.HEALED)

    def _loses_quorum(self, targets: Sequence[str]) -> bool:
        mode = self._experiment.mode
        loses_regions = mode not in CLIENT_FAILOVER_MODES or (mode is OutageMode.PODS and len(targets) > 1)
        return loses_regions and 2 * len(targets) >= len(self._regions)

    def _restore_quorum(self, history: HistoryRecorder, targets: Sequence[str]) -> None:
        """Restore one region, which restores quorum, and wait for service before the others are restored."""
        available = [name for name in self._regions if name not in targets[1:]]
        since = self._mark(Milestone.HEALING)
        self._context.outages.restore_region(targets[0])
        history.wait(
            lambda: history.min_acknowledged(available, since) >= self._context.timing.min_acks,
            self._context.plan.budgets.rejoin,
        )
        self._mark(Milestone.HEALING_REMAINDER)

    def _has_enough_samples(
        self, history: HistoryRecorder, samples: MonitorSamples, targets: Sequence[str], since: float
    ) -> bool:
        """Return whether the judges have enough samples for the fault to be healed."""
        mode, timing = self._experiment.mode, self._context.timing
        survivors = [name for name in self._regions if name not in targets]
        if self._loses_quorum(targets):
            writes_stopped = history.seconds_since_write(self._regions, since) >= timing.quiet.total_seconds()
            # A pod that has lost only its peers may stay ready, because it can still serve reads.
            settled = mode is OutageMode.PODS or all_unready(samples, survivors, since)
            return writes_stopped and history.min_write_attempts(survivors, since) >= timing.tries and settled
        if mode in DATA_PLANE_INTACT and time.monotonic() - since < timing.min_fault.total_seconds():
            return False
        available = self._regions if mode in CLIENT_FAILOVER_MODES else survivors
        if history.min_acknowledged(available, since) < timing.min_acks:
            return False
        if mode is OutageMode.ISOLATION:
            return history.min_write_attempts(targets, since) >= timing.tries and all_unready(samples, targets, since)
        return True

    def _wait_for_recovery(self, history: HistoryRecorder) -> None:
        budgets, timing, healed = self._context.plan.budgets, self._context.timing, time.monotonic()
        self._health_error = poll(
            self._context.database.unhealthy_reason,
            until=lambda health_error: not health_error,
            within=budgets.rejoin + timing.overrun,
        )
        if self._health_error:
            self._remarks.append(
                f"not fully replicated {budgets.rejoin.total_seconds():g} s after healing: {self._health_error}"
            )
            return
        recovered = self._mark(Milestone.RECOVERED)
        # DB-SURV-004 needs acknowledgements in the restored regions after recovery, not only during it.
        history.wait(
            lambda: (
                history.min_acknowledged(self._regions, healed) >= timing.min_acks
                and history.min_acknowledged(self._regions, recovered) >= timing.min_recovered_acks
            ),
            budgets.rto,
        )

    def _read(
        self, history: HistoryRecorder, regions: Sequence[str], queries: Sequence[tuple[OperationType, str]]
    ) -> list[Operation]:
        """Run the reads from all regions concurrently. A region that cannot connect is recorded as a gap."""
        with ThreadPoolExecutor(max_workers=len(self._regions), thread_name_prefix="reader") as pool:
            reads = list(pool.map(lambda region: self._read_from(region, history, queries), regions))
        return sorted(chain.from_iterable(reads), key=lambda operation: operation.number)

    def _read_from(
        self, region: str, history: HistoryRecorder, queries: Sequence[tuple[OperationType, str]]
    ) -> list[Operation]:
        session = self._session(region)
        if session is None:
            return []
        with closing(session):
            return self._workload.read(region, session, history, queries, self._context.database.limits.failover)

    def _session(self, region: str) -> DatabaseSession | None:
        """Connect from a region, or record a gap. Retry only if the database recovered within its budget."""
        from probes.database.interface import SessionError

        def attempt() -> DatabaseSession | str:
            try:
                return _connect(self._context.database, region)
            except SessionError as error:
                return str(error)

        within = timedelta(0) if self._health_error else self._context.database.limits.settle
        result = poll(attempt, until=lambda result: not isinstance(result, str), within=within)
        if isinstance(result, str):
            self._gaps.append(Gap(region, "final reads", result, ("finals",)))
            return None
        return result

    @contextmanager
    def _recording(self) -> Iterator[HistoryRecorder]:
        """Open the history. On exit, pause the workload and stop the monitor."""
        context = self._context
        history = HistoryRecorder(context.folder / f"{self._experiment.name}.jsonl")
        try:
            yield history
        finally:
            self._workload.pause()
            context.monitor.stop()
            history.close()

    def _mark(self, milestone: Milestone) -> float:
        now = time.monotonic()
        self._events.append(OutageEvent(milestone, now))
        return now


def save_logs(context: ExperimentContext, name: str) -> list[str]:
    """Save the pod logs before the pods disappear, and return one remark per pod with the path or error.

    Ready pods are included, because all pods of a database without a primary may be ready.
    """
    context.folder.mkdir(parents=True, exist_ok=True)
    remarks = []
    for pod, tail in context.monitor.logs().items():
        if isinstance(tail, str):
            log = context.folder / f"{name}.{pod}.log"
            write_text(log, tail)
            remarks.append(f"log of {pod}: {context.folder.name}/{log.name}")
        else:
            remarks.append(f"log of {pod} unavailable: {tail}")
    return remarks


def _connect(database: DatabaseAdapter, region: str) -> DatabaseSession:
    return database.connect(region, within=database.limits.operation_timeout)


def _require_healthy(database: DatabaseAdapter, within: timedelta) -> None:
    health_error = poll(database.unhealthy_reason, until=lambda health_error: not health_error, within=within)
    if health_error:
        raise PreconditionError(
            f"no fault was injected: the database was unhealthy after {within.total_seconds():g} s: {health_error}"
        )


def reverted_outage_gaps(samples: MonitorSamples, regions: Sequence[str], since: float) -> list[Gap]:
    """Return a gap for each pod that was ready although the outage should have kept it down."""
    ready = {(sample.region, sample.pod) for sample in list(samples.readiness) if sample.ready and sample.at > since}
    error = "a controller restored it during the outage; set database.operator, and suspend GitOps reconciliation"
    return [Gap(region, f"pod {pod}", error) for region, pod in sorted(ready) if region in regions]


def any_ready(samples: MonitorSamples, region: str) -> bool:
    """Return whether any sample shows a ready pod in the region."""
    return any(sample.ready for sample in list(samples.readiness) if sample.region == region)


def all_unready(samples: MonitorSamples, regions: Sequence[str], since: float) -> bool:
    """Return whether every region has samples since `since`, and no pod's latest response is "ready"."""
    last: dict[tuple[str, str], bool | None] = {}
    for sample in list(samples.readiness):
        if sample.at >= since and sample.region in regions:
            pod = (sample.region, sample.pod)
            last[pod] = last.get(pod) if sample.ready is None else sample.ready
    return {region for region, _ in last} == set(regions) and not any(last.values())
