"""Collect samples in windows of bounded length, add each to the totals, and keep the few that the report shows."""

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.service.clients import Performance
from meshproof.analysis.service.indicator import Indicator, Window
from meshproof.analysis.service.measure import Samples, is_steady, measure_service
from meshproof.analysis.service.state import unless_doubt
from meshproof.analysis.survival.availability import MAX_SILENCE_S, MIN_ACKS
from meshproof.analysis.survival.interruptions import STABLE_S
from meshproof.analysis.watch.downtime import Series, Service, Totals, series_of
from meshproof.analysis.watch.loss import Loss, find_loss, with_loss
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors, log
from meshproof.model.facts import COCKROACHDB, DatabasePod, Impact, Milestone, Outage, OutageEvent, PodSample
from meshproof.model.fleet import Capability, Fleet, OutageMode
from meshproof.model.formatting import format_list, grouped
from meshproof.model.preconditions import PreconditionError
from meshproof.polling import poll
from meshproof.scenarios.preconditions import health_problem
from meshproof.scenarios.survival.dead_stores import PlacementComparison
from meshproof.scenarios.survival.monitor import MonitorSamples
from meshproof.scenarios.watch.monitor import SupervisedMonitor
from meshproof.scenarios.watch.workload import RotatingWorkload

TICK_S = 1.0
BASELINE_TIMEOUT = timedelta(minutes=1)
WINDOW_S = 300.0
"""A window ends at the first stable moment after this time, so that no interruption is split."""

MAX_WINDOW_S = 3600.0
RECENT_S = 30.0
"""The seconds of samples that give the live state. They are also the baseline of the next window."""

MAX_RECORDS = 3


@dataclass(frozen=True)
class WatchResult:
    """The result of `meshproof watch`: totals for the whole run, and detailed records of some periods.

    Attributes:
        records: that of the expected region loss, if any, and then those of the worst downtimes. Never empty.
        unhealthy: why the database was not healthy at the end, or "". It is also "" if the database has not recovered
            from an expected region loss, because the record of that loss shows the failed rejoin.
        overdue: whether the whole rejoin budget passed before the database was healthy again.
    """

    totals: Totals
    records: tuple[Outage, ...]
    unhealthy: str = ""
    overdue: bool = False


class Watcher:
    """One run of `meshproof watch`. Call `start`, `observe`, `settle` and `finish` in turn, and always `stop`.

    Args:
        fleet: the clusters to observe, and their plan.
        monitor: the source of the network and pod samples, not started yet.
        workload: the SQL clients, not started yet; None without a database.
        expected_loss: the region that is going to be lost, if any.
        show: called every `TICK_S` seconds with the current state of each region.
    """

    def __init__(
        self,
        fleet: Fleet,
        monitor: SupervisedMonitor,
        workload: RotatingWorkload | None,
        *,
        expected_loss: str | None,
        show: Callable[[Mapping[str, str]], None],
    ) -> None:
        self._plan = fleet.plan
        self._has_tcp = Capability.PROBE_TRAFFIC in fleet.effective_capabilities
        self._monitor = monitor
        self._workload = workload
        self._expected_loss = expected_loss
        self._show = show
        self._samples = MonitorSamples()
        self._totals = Totals()
        self._records: list[tuple[float, Outage]] = []
        self._loss: Loss | None = None
        self._placement: PlacementComparison | None = None
        self._recovered: float | None = None
        self._rejoined = False
        self._overdue = False
        self._unhealthy_at_deadline = ""
        self._windows = 1
        self._since = self._last_failure = time.monotonic()
        self._window = Outage(
            name="watch-1",
            engine=workload.database.engine if workload else "",
            version="",
            mode=OutageMode.PODS,
            regions=(),
            primary="",
            origin=self._since,
            wall=time.time(),
            events=(),
            operations=(),
            finals=(),
            impact=Impact(),
            watched=True,
        )

    def start(self, first_pods: Sequence[PodSample] = ()) -> None:
        """Start sampling, and wait for a healthy baseline that includes `first_pods`. Raises PreconditionError."""
        if self._workload:
            self._workload.start()
        self._samples = self._monitor.start()
        self._window = replace(self._window, before=self._database_pods())
        if missing := poll(self._without_baseline, until=lambda names: not names, within=BASELINE_TIMEOUT, wait=TICK_S):
            raise PreconditionError(
                f"the watch did not start: no steady state of {format_list(missing)} within "
                f"{BASELINE_TIMEOUT.total_seconds():g} s; find the cause with `meshproof run`"
            )
        if reason := poll(self._unhealthy_reason, until=lambda text: not text, within=BASELINE_TIMEOUT, wait=TICK_S):
            raise PreconditionError(
                f"the watch did not start: the database is not healthy: {reason}",
                remedy="find the cause with `meshproof run`",
            )
        if self._workload and self._expected_loss:
            self._placement = PlacementComparison(self._plan, self._workload.database, OutageMode.PODS)
        self._collect()
        self._since = time.monotonic()
        self._totals.baseline = Samples(pods=first_pods) + Samples.of(self._window)
        self._totals.usual = Performance.of(self._window.operations, self._window.origin, self._since)

    def observe(self, until: Callable[[], bool], within: timedelta) -> None:
        """Collect samples and show each region's state until `until()` is true or `within` has passed."""
        deadline = time.monotonic() + within.total_seconds()
        while not until() and time.monotonic() < deadline:
            age = time.monotonic() - self._since
            if age >= MAX_WINDOW_S or (age >= WINDOW_S and self._is_stable()):
                self._close_window()
            time.sleep(TICK_S)
            self._collect()
            self._follow_loss()
            self._update_states()

    def settle(self, cancelled: Callable[[], bool]) -> None:
        """Keep watching until service is stable again, or for long enough to show that a budget is exceeded."""
        budgets = self._plan.budgets
        stable = timedelta(seconds=STABLE_S)
        self.observe(cancelled, within=stable)
        self.observe(lambda: cancelled() or self._check_rejoin(), within=budgets.rejoin)
        self._overdue = not self._rejoined and not cancelled()
        if self._overdue:
            self._unhealthy_at_deadline = self._final_health()
        limit = max(budgets.rto, budgets.dns_change) + stable
        self.observe(lambda: cancelled() or (self._is_stable() and is_steady(self._recent_indicators())), within=limit)

    def finish(self) -> WatchResult:
        """Stop the workload, take the final reads and return the result."""
        unhealthy = self._unhealthy_at_deadline or self._final_health()
        self._collect()
        self._close_window()
        records = [record for _, record in self._records]
        if self._workload:
            self._workload.stop()
            finals = self._workload.finish()
            records = [replace(record, finals=finals, checked=self._workload.checked) for record in records]
        return WatchResult(self._totals, tuple(records), unhealthy, self._overdue)

    def stop(self) -> None:
        """Stop all threads."""
        self._monitor.stop()
        if self._workload:
            self._workload.stop()

    def _without_baseline(self) -> list[str]:
        self._collect()
        series = self._recent_series()
        missing = [stream.subject for stream in series if sum(ok for _, ok in stream.attempts[-MIN_ACKS:]) < MIN_ACKS]
        present = Counter((stream.service, stream.region) for stream in series)
        for service in (Service.DNS, Service.SQL) if self._workload else (Service.DNS,):
            missing += (
                f"{service.value} in {region.name}"
                for region in self._plan.regions
                if not present[service, region.name]
            )
        return missing

    def _collect(self) -> None:
        """Move the new samples of the monitor and the workload into the record of the current time window."""
        samples = self._samples
        window = self._window
        operations = _take(self._workload.completed) if self._workload else ()
        for problem in (*_take(samples.remarks), *(gap.error for gap in _take(samples.gaps))):
            log.info("%s", problem)
        now = time.monotonic()
        self._window = replace(
            window,
            events=(
                OutageEvent(Milestone.STEADY, window.origin),
                OutageEvent(Milestone.INJECTING, self._since),
                OutageEvent(Milestone.HEALING, now),
                OutageEvent(Milestone.ENDED, now),
            ),
            seconds=round(now - window.origin, 3),
            operations=window.operations + tuple(op for op in operations if not op.is_canary),
            canaries=window.canaries + tuple(op for op in operations if op.is_canary),
            paths=window.paths + _take(samples.paths),
            names=window.names + _take(samples.names),
            readiness=window.readiness + _take(samples.readiness),
            ranges=window.ranges + _take(samples.ranges),
            pods=(window.pods or ()) + _take(samples.pods),
        )

    def _follow_loss(self) -> None:
        if self._expected_loss is None:
            return
        if self._recovered:
            if self._workload and time.monotonic() - self._recovered > STABLE_S:
                self._workload.clients.local = False
            return
        known = self._loss
        self._loss = find_loss(self._window, self._expected_loss, list(self._monitor.replacements[self._expected_loss]))
        if self._loss is None:
            return
        if self._workload is None:
            self._recovered = self._loss.returned
        elif known is None:
            self._workload.clients.reconnect()  # a login needs system ranges that an open session does not
        elif self._loss.returned and not (
            unless_doubt(self._unhealthy_reason()) or (self._placement and self._placement.problem())
        ):
            self._recovered = self._last_failure = time.monotonic()
            self._workload.clients.local = self._window.engine == COCKROACHDB  # the restored nodes must serve
            self._workload.clients.reconnect()
        self._collect()  # the health check can take long

    def _update_states(self) -> None:
        series = self._recent_series()
        now = time.monotonic()
        failures = (attempt.at for stream in series for attempt in stream.attempts if not attempt.ok)
        self._last_failure = max([self._last_failure, *failures])
        states = {}
        for region in (planned.name for planned in self._plan.regions):
            by_service = grouped((stream.service, _is_up(stream, now)) for stream in series if stream.region == region)
            if not by_service or not all(map(all, by_service.values())):
                self._last_failure = now
            parts = [f"{service.value} {_state(up)}" for service, up in by_service.items()]
            parts += self._describe_missing_pods(region)
            observed = any(
                sample.region == region and now - sample.at < MAX_SILENCE_S for sample in reversed(self._window.names)
            )
            states[region] = ", ".join(parts) if observed else "not observed"
        if self._loss and self._is_degraded():
            states[self._loss.region] = "rejoining" if self._loss.returned else "lost"
        self._show(states)

    def _describe_missing_pods(self, region: str) -> list[str]:
        listings = self._window.pods or ()
        last = next((listing for listing in reversed(listings) if listing.region == region), None)
        if last is None or self._plan.database is None:
            return []
        planned = database_of(self._plan).replicas_in(region)
        if last.ready < planned:
            return [f"{last.ready} of {planned} database pods Ready"]
        return []

    def _recent_indicators(self) -> list[Indicator]:
        if not self._plan.database:
            return []
        recent = _recent(self._window)
        return measure_service(
            self._plan, self._totals.baseline, Samples.of(recent), Window(recent.origin, time.monotonic())
        )

    def _check_rejoin(self) -> bool:
        """Return, and remember, whether all nodes are back and the database is healthy and about as fast as before."""
        if self._is_degraded():
            return False
        if any(indicator.worse for indicator in self._recent_indicators()):
            return False
        self._rejoined = not self._end_state_problem()
        self._collect()  # the health check can take long
        return self._rejoined

    def _final_health(self) -> str:
        return "" if self._rejoined or self._is_degraded() else self._end_state_problem()

    def _end_state_problem(self) -> str:
        slowdowns = [
            f"{indicator.subject}: {indicator.slower}" for indicator in self._recent_indicators() if indicator.slower
        ]
        return self._unhealthy_reason() or next(iter(slowdowns), "")

    def _unhealthy_reason(self) -> str:
        return health_problem(self._plan, self._workload.database, self._monitor.pods) if self._workload else ""

    def _recent_series(self) -> list[Series]:
        series = series_of(self._plan, _recent(self._window))
        return [stream for stream in series if self._has_tcp or stream.service is not Service.TCP]

    def _is_degraded(self) -> bool:
        return self._loss is not None and self._recovered is None

    def _is_stable(self) -> bool:
        return not self._is_degraded() and time.monotonic() - self._last_failure > STABLE_S

    def _close_window(self) -> None:
        record = self._window
        if self._loss:
            recovered = self._recovered and self._recovered - (self._placement.seconds if self._placement else 0)
            record = replace(with_loss(record, self._loss, recovered), after=self._database_pods())
            if self._placement:
                record = replace(record, misplaced=self._placement.misplaced, gaps=self._placement.gaps)
            self._expected_loss = None  # only one loss is expected
        replacements = {region: list(intervals) for region, intervals in self._monitor.replacements.items()}
        downtime = self._totals.add(self._plan, record, self._since, replacements)
        self._records.append((downtime, record))
        self._records.sort(key=lambda record: (bool(record[1].regions), record[0]), reverse=True)
        del self._records[MAX_RECORDS:]
        self._windows += 1
        self._window = replace(_recent(self._window), name=f"watch-{self._windows}", before=self._database_pods())
        (self._since,) = record.times(Milestone.ENDED)
        self._loss = None
        if self._workload:
            self._workload.clients.local = False

    def _database_pods(self) -> tuple[DatabasePod, ...]:
        if self._workload and self._expected_loss:
            with ignore_errors("listing the database pods", ProbeError):
                return self._monitor.pods()
        return ()


def _is_up(series: Series, now: float) -> bool:
    last = series.attempts[-1]
    return last.ok and now - last.at < MAX_SILENCE_S / 2


def _state(up: list[bool]) -> str:
    if all(up):
        return "up"
    return "degraded" if any(up) else "down"


def _take[T](items: list[T]) -> tuple[T, ...]:
    """Remove and return the items of a list to which other threads append."""
    taken = tuple(items)
    del items[: len(taken)]
    return taken


def _recent(window: Outage) -> Outage:
    since = window.origin + max(0.0, window.seconds - RECENT_S)
    return replace(
        window,
        origin=since,
        wall=window.wall + since - window.origin,
        operations=tuple(op for op in window.operations if op.completed >= since),
        canaries=tuple(op for op in window.canaries if op.completed >= since),
        paths=tuple(sample for sample in window.paths if sample.at >= since),
        names=tuple(sample for sample in window.names if sample.at >= since),
        readiness=tuple(sample for sample in window.readiness if sample.at >= since),
        ranges=tuple(sample for sample in window.ranges if sample.at >= since),
        pods=tuple(sample for sample in window.pods or () if sample.at >= since),
    )
