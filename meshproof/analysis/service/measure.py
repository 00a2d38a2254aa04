"""Measure the service against a baseline, and compare the result with the RTO (docs/reference/service.md)."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.service.clients import measure_clients
from meshproof.analysis.service.indicator import Indicator, Kind, Window
from meshproof.analysis.service.nodes import measure_pods, measure_ranges
from meshproof.analysis.survival.interruptions import NEGLIGIBLE_S
from meshproof.model.facts import COCKROACHDB, Outage, PodSample, RangeSample
from meshproof.model.facts.operation import Operation
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Findings

NO_CANARY = "your tables are not measured without database.canaries"

_CONFIRMATIONS = {Kind.AVAILABILITY: 2, Kind.LATENCY: 3}
"""The number of bad operations in a row that shows that a symptom persists. One may be a reconnection."""


@dataclass(frozen=True)
class Samples:
    """The SQL operations, range samples and pod samples that measure the database's service.

    They are unordered. A field is None if the database, or an old recording, lacks such samples.
    """

    operations: Sequence[Operation] = ()
    ranges: Sequence[RangeSample] | None = ()
    pods: Sequence[PodSample] | None = ()

    @classmethod
    def of(cls, outage: Outage) -> Samples:
        """Return the samples of an outage, or of one window of `meshproof watch`."""
        ranges = outage.ranges if outage.engine == COCKROACHDB else None
        return cls((*outage.operations, *outage.canaries), ranges, outage.pods)

    def between(self, since: float, until: float) -> Samples:
        """Return the samples that were completed in an interval (s, monotonic)."""
        operations = [op for op in self.operations if since <= op.completed <= until]
        ranges, pods = self.ranges, self.pods
        if ranges:
            ranges = [sample for sample in ranges if since <= sample.at <= until]
        if pods:
            pods = [sample for sample in pods if since <= sample.at <= until]
        return Samples(operations, ranges, pods)

    def __add__(self, other: Samples) -> Samples:
        """Return the observations of both sets of samples."""
        ranges = [*(self.ranges or ()), *(other.ranges or ())]
        pods = [*(self.pods or ()), *(other.pods or ())]
        return Samples([*self.operations, *other.operations], ranges, pods)


def measure_service(plan: Plan, baseline: Samples, samples: Samples, window: Window) -> list[Indicator]:
    """Return the indicators of the database's clients, pods and ranges in a window, also those without a symptom.

    `samples` may include those of the baseline.
    """
    indicators = list(measure_clients(plan, baseline.operations, samples.operations, window))
    if samples.pods is not None:
        indicators += measure_pods(plan, baseline.pods or (), samples.pods, window)
    if samples.ranges is not None:
        indicators += measure_ranges(plan, baseline.ranges or (), samples.ranges, window)
    return indicators


def check_service(
    plan: Plan, indicators: Iterable[Indicator], about: Callable[[str], str] = lambda subject: subject
) -> Findings:
    """Return violations for database crashes, and for symptoms whose total time exceeds the RTO.

    A symptom that was not observable, may exceed the RTO or persists at the end is reported as inconclusive.
    `about` turns an indicator's subject into the subject of its finding.
    """
    budget = plan.budgets.rto.total_seconds()
    found = Findings()
    for indicator in sorted(indicators, key=lambda indicator: indicator.seconds, reverse=True):
        subject = about(indicator.subject)
        expected = "no crash" if indicator.kind is Kind.CRASHES else f"degraded for at most {budget:g} s in total"
        found.examined += 1
        if indicator.crashes or indicator.seconds > budget:
            found.violations.append(Finding(subject, expected, indicator.describe()))
        elif indicator.unknown:
            found.gaps.append(Finding(subject, expected, indicator.unknown))
        elif indicator.seconds + indicator.doubtful > budget:
            doubt = "they may have been idle" if indicator.kind is Kind.RANGES else "its probe pod may have been down"
            found.gaps.append(Finding(subject, expected, f"{indicator.describe()}, but {doubt}"))
        elif indicator.streak >= _CONFIRMATIONS.get(indicator.kind, 1):
            found.gaps.append(Finding(subject, expected, f"{indicator.describe()}, and still at the end"))
        elif (
            indicator.seconds > NEGLIGIBLE_S and indicator.kind is not Kind.AVAILABILITY
        ):  # the verdicts state the downtime
            found.remarks.append(f"{subject}: {indicator.describe()}")
    return found


def check_end_state(indicators: Iterable[Indicator]) -> list[Finding]:
    """Return a finding for each indicator that shows fewer database nodes or pods at the end than at the start."""
    return [
        Finding(indicator.subject, "as many as at the start", f"{indicator.worse} at the end")
        for indicator in indicators
        if indicator.worse
    ]


def is_steady(indicators: Iterable[Indicator]) -> bool:
    """Return whether the latest observations show no symptom."""
    return not any(indicator.streak for indicator in indicators)


def coverage_remarks(plan: Plan) -> list[str]:
    """Return a remark that the user's tables are not measured, unless `database.canaries` has a query."""
    return [] if database_of(plan).canaries else [NO_CANARY]
