"""Add up the downtime of TCP and DNS, and the service indicators, over the records of a watch, in constant space."""

import math
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import groupby, pairwise, product
from typing import NamedTuple

from meshproof.analysis.service.clients import Performance
from meshproof.analysis.service.indicator import Indicator, Window, add_up
from meshproof.analysis.service.measure import Samples, measure_service
from meshproof.analysis.survival import availability
from meshproof.analysis.survival.interruptions import Interval, find_interruptions, is_within, overlap
from meshproof.analysis.survival.network import DEFINITIVE_RCODES
from meshproof.analysis.watch.loss import database_answers
from meshproof.model.facts import Milestone, Outage
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan
from meshproof.model.subjects import RegionRef

MIN_ABSENCE_S = 3.0
"""A region whose database nodes are silent for longer may have had no pod. Their readiness is read every second."""


class Service(str, Enum):
    """A service whose availability `meshproof watch` measures from each region."""

    SQL = "SQL"
    TCP = "TCP"
    DNS = "DNS"


class Attempt(NamedTuple):
    """The completion time (monotonic seconds) and the success of one SQL operation, TCP probe or DNS query."""

    at: float
    ok: bool


@dataclass(frozen=True)
class Series:
    """The SQL, TCP or DNS attempts from `region` to one table, canary or remote region, in time order."""

    service: Service
    subject: str
    region: str
    remote: str
    attempts: Sequence[Attempt]


@dataclass
class Total:
    """The attempts, failures and longest downtime of TCP or DNS between two regions during `meshproof watch`.

    Attributes:
        downtime: the longest downtime (s).
        began: when the longest downtime began (Unix time).
        failing: whether its last two attempts failed.
    """

    attempts: int = 0
    failures: int = 0
    downtime: float = 0.0
    began: float = 0.0
    failing: bool = False


@dataclass
class Totals:
    """The downtime, failures and database performance that `meshproof watch` has accumulated so far.

    Attributes:
        series: the TCP and DNS totals, by service and then by region pair.
        unobserved: by region, the longest time (s) for which it was not observed.
        indicators: the symptoms of impaired database service, measured against the samples in `baseline`.
        usual: the database's performance in the baseline.
        slowest: the database's performance in the record with the highest latency.
    """

    series: dict[Service, dict[str, Total]] = field(default_factory=lambda: {service: {} for service in Service})
    unobserved: dict[str, float] = field(default_factory=dict)
    baseline: Samples = field(default_factory=Samples)
    indicators: list[Indicator] = field(default_factory=list)
    usual: Performance = field(default_factory=Performance)
    slowest: Performance = field(default_factory=Performance)

    def add(self, plan: Plan, record: Outage, since: float, replacements: Mapping[str, Sequence[Interval]]) -> float:
        """Add the samples of a watch record after `since` to the totals, and return the longest downtime (s).

        `replacements` has, by region, the intervals in which its probe pod was being replaced. They are no downtime.
        """
        lost = {region.name: _expected_downtime(plan, record, region.name) for region in plan.regions}
        silent = {region: _silent_intervals(record, region, since) for region in lost}
        for region in lost:
            slow = (span for span in replacements[region] if span[1] - span[0] > plan.budgets.rto.total_seconds())
            for start, end in (*silent[region], *slow):
                if (seconds := end - start - overlap((start, end), lost[region])) > availability.MAX_SILENCE_S:
                    self.unobserved[region] = max(seconds, self.unobserved.get(region, 0.0))
        longest = 0.0
        if plan.database:
            expected = {region: interval for region in lost for interval in lost[region]}
            (until,) = record.times(Milestone.ENDED)
            longest = self._add_service(
                plan, record, Window(since, until, expected, ignored=replacements, unobserved=silent)
            )
        for series in (series for series in series_of(plan, record) if series.service is not Service.SQL):
            excused = [*lost[series.region], *lost[series.remote], *silent[series.region], *replacements[series.region]]
            if series.service is Service.TCP:
                excused += replacements[series.remote]
            longest = max(longest, self._add_series(record, series, since, excused))
        return longest

    def _add_service(self, plan: Plan, record: Outage, window: Window) -> float:
        indicators = measure_service(plan, self.baseline, Samples.of(record), window)
        self.indicators = add_up([*self.indicators, *indicators])
        performance = Performance.of(record.operations, window.since, window.until)
        self.slowest = max(self.slowest, performance, key=lambda candidate: candidate.latency)
        return max(indicator.seconds for indicator in indicators)

    def _add_series(self, record: Outage, series: Series, since: float, excused: Sequence[Interval]) -> float:
        total = self.series[series.service].setdefault(series.subject, Total())
        counted = [attempt for attempt in series.attempts if attempt.at >= since and not is_within(attempt.at, excused)]
        total.attempts += len(counted)
        total.failures += sum(not attempt.ok for attempt in counted)
        total.failing = not any(attempt.ok or is_within(attempt.at, excused) for attempt in series.attempts[-2:])
        longest = 0.0
        for start, end in _down_intervals(record, counted, since):
            longest = max(longest, end - start - overlap((start, end), excused))
            if longest > total.downtime:
                total.downtime = longest
                total.began = record.wall + start - record.origin
        return longest


def series_of(plan: Plan, record: Outage) -> Iterator[Series]:
    """Yield the SQL, TCP and DNS attempts of a record, as one series per region and target."""
    for region in (planned.name for planned in plan.regions):
        tables = availability.by_data((*record.operations, *record.canaries), region)
        for name, work in product(tables, availability.AccessType):
            if operations := availability.select_operations(tables[name], region, work):
                attempts = [Attempt(op.completed, not availability.is_error(op)) for op in operations]
                subject = f"{work.value} of {name} in " + RegionRef(region)
                yield Series(Service.SQL, subject, region, region, attempts)
    paths = (((path.source, path.target), Attempt(path.at, path.answered)) for path in record.paths)
    yield from _network_series(Service.TCP, paths)
    yield from _network_series(Service.DNS, _dns_attempts(plan, record))


def _network_series(service: Service, attempts: Iterable[tuple[tuple[str, str], Attempt]]) -> Iterator[Series]:
    for (region, remote), own in grouped(attempts).items():
        subject = f"{service.value} " + RegionRef(region) + " -> " + RegionRef(remote)
        yield Series(service, subject, region, remote, sorted(own))


def _dns_attempts(plan: Plan, record: Outage) -> Iterator[tuple[tuple[str, str], Attempt]]:
    """Yield ((region, remote), attempt) for each DNS query. An empty answer is a success if no pod was expected."""
    margin = plan.budgets.dns_change.total_seconds()
    empty = {region.name: _times_without_pods(record, region.name, margin) for region in plan.regions}
    for sample in record.names:
        times = empty.get(sample.remote, [])
        has_no_pods = bisect_left(times, sample.at - margin) < bisect_left(times, sample.at + margin)
        # Without a database, the names are those of the remote zones and of the local API server's Service.
        may_be_empty = has_no_pods if plan.database else sample.remote != sample.region
        rightly_empty = sample.code in DEFINITIVE_RCODES and may_be_empty
        yield (sample.region, sample.remote), Attempt(sample.at, sample.addresses > 0 or rightly_empty)


def _times_without_pods(record: Outage, region: str, margin: float) -> list[float]:
    """Return the sorted times at which a region's DNS had no database address and no database node there answered.

    Each period without an answer is extended by `margin` seconds at its end.
    """
    empty = [sample.at for sample in record.names if sample.region == sample.remote == region and not sample.addresses]
    if not empty:
        return []
    answers = sorted([record.origin, *database_answers(record, region), *record.times(Milestone.ENDED)])
    absences = [(at, later + margin) for at, later in pairwise(answers) if later - at > MIN_ABSENCE_S]
    return sorted(at for at in empty if is_within(at, absences))


def _down_intervals(record: Outage, attempts: Sequence[Attempt], since: float) -> Iterator[Interval]:
    """Yield the intervals of downtime in TCP or DNS attempts: interruptions, and runs of consecutive failures.

    A run of failures can be too short for an interruption, and still exceed a budget.
    """
    (end,) = record.times(Milestone.ENDED)
    responses = [attempt.at for attempt in attempts if attempt.ok]
    errors = [attempt.at for attempt in attempts if not attempt.ok]
    for found in find_interruptions(responses, errors, since=since, until=end, stall=math.inf):
        if bisect_left(errors, found.until) - bisect_left(errors, found.since) > 2:
            yield found.since, found.until
    for ok, equal in groupby(attempts, key=lambda attempt: attempt.ok):
        if not ok:
            failures = list(equal)
            yield failures[0].at, failures[-1].at


def _expected_downtime(plan: Plan, record: Outage, region: str) -> list[Interval]:
    if region not in record.regions:
        return []
    began, end = record.times(Milestone.INJECTING, Milestone.ENDED)
    grace = max(plan.budgets.rto, plan.budgets.dns_change).total_seconds()
    return [(began - availability.JITTER_S, (record.at(Milestone.RECOVERED) or end) + grace)]


def _silent_intervals(record: Outage, region: str, since: float) -> list[Interval]:
    (end,) = record.times(Milestone.ENDED)
    received = (path.delayed[1] if path.delayed else path.at for path in record.paths if path.source == region)
    times = [since, *sorted(at for at in received if since < at < end), end]
    return [(at, later) for at, later in pairwise(times) if later - at > availability.MAX_SILENCE_S]
