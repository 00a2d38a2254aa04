"""Evaluate what an outage did to data other than the workload's: unavailable ranges, and the user's canary queries."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.survival.availability import format_errors, measure_data
from meshproof.analysis.survival.impact import SYSTEM, describe_impact, option_name
from meshproof.analysis.survival.outages import surviving_regions
from meshproof.model.facts import COCKROACHDB, Impact, Milestone, Outage, RangeSample
from meshproof.model.facts.operation import CANARY
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding

MAX_SAMPLE_AGE_S = 20.0
"""A region's last count must be this recent when the fault is healed. Nodes refresh the metric every 10 s."""


@dataclass(frozen=True)
class UserDataFindings:
    """The findings about the user's data in several outages. `canaries` has each canary's longest downtime (s)."""

    violations: list[Finding] = field(default_factory=list)
    gaps: list[Finding] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    canaries: dict[str, float] = field(default_factory=dict)


def unavailable_ranges(
    samples: Iterable[RangeSample], regions: Collection[str], since: float, until: float
) -> list[tuple[float, int]]:
    """Return (time, the sum of every node's latest count) for the samples from these regions in an interval."""
    latest: dict[str, int] = {}
    totals: dict[float, int] = {}
    for sample in sorted(samples, key=lambda sample: sample.at):
        if sample.region in regions and since <= sample.at < until:
            latest[sample.node] = sample.unavailable
            totals[sample.at] = sum(latest.values())
    return list(totals.items())


def longest_excess(totals: Iterable[tuple[float, int]], predicted: int) -> float:
    """Return the longest time (s) for which more ranges were unavailable than predicted."""
    longest, start = 0.0, None
    for at, total in totals:
        start = None if total <= predicted else at if start is None else start
        longest = max(longest, 0.0 if start is None else at - start)
    return longest


def spared_canaries(plan: Plan, impact: Impact) -> set[str]:
    """Return the keys of the canaries whose databases are predicted to keep their quorum."""
    lost = set(impact.databases)
    return {CANARY + x.name for x in database_of(plan).canaries if not lost & {option_name(x.database), SYSTEM}}


def check_user_data(plan: Plan, outages: Iterable[Outage]) -> UserDataFindings:
    """Compare unavailable ranges and canaries in the surviving regions with the prediction and the RTO budget."""
    found = UserDataFindings()
    for outage in outages:
        if outage.impact is not None:
            if outage.impact != Impact(ranges=outage.impact.ranges):
                found.warnings.append(f"{outage.name}: accepted, and not evaluated: {describe_impact(outage.impact)}")
            if outage.engine == COCKROACHDB:
                _check_ranges(plan, outage, outage.impact, found)
            _check_canaries(plan, outage, outage.impact, found)
    return found


def _check_ranges(plan: Plan, outage: Outage, impact: Impact, found: UserDataFindings) -> None:
    survivors, budget = surviving_regions(plan, outage), plan.budgets.rto.total_seconds()
    since, until = outage.times(Milestone.EFFECTIVE, Milestone.HEALING)
    totals = unavailable_ranges(outage.ranges, survivors, since, until)
    subject, expected = outage.about("ranges_unavailable"), f"at most {impact.ranges} after {budget:g} s"
    excess, most = longest_excess(totals, impact.ranges), max((total for _, total in totals), default=0)
    observed = f"up to {pluralize(most, 'range')} unavailable for {excess:.1f} s, of {impact.ranges} predicted"
    late = max(since, until - MAX_SAMPLE_AGE_S)
    if excess > budget:
        cause = "replicas moved after the prediction, or a node in a surviving region failed"
        found.violations.append(Finding(subject, expected, observed, cause))
    elif missing := [region for region in survivors if not unavailable_ranges(outage.ranges, [region], late, until)]:
        found.gaps.append(Finding(subject, expected, f"not read in {format_list(missing)} at the end of the outage"))
    elif totals and totals[-1][1] > impact.ranges:
        found.gaps.append(Finding(subject, expected, f"{observed}, until the fault was healed"))
    elif most > impact.ranges:
        found.warnings.append(f"{outage.name}: {observed}")


def _check_canaries(plan: Plan, outage: Outage, impact: Impact, found: UserDataFindings) -> None:
    budget, spared = plan.budgets.rto.total_seconds(), spared_canaries(plan, impact)
    for canary in measure_data(outage, outage.canaries, surviving_regions(plan, outage)):
        found.canaries[canary.data] = max(canary.downtime, found.canaries.get(canary.data, 0.0))
        if canary.data in spared and (canary.downtime > budget or not canary.resumed):
            queries = [op for op in outage.canaries if (op.key, op.region) == (canary.data, canary.region)]
            observed = f"unavailable for {canary.downtime:.1f} s (errors: {format_errors(queries)})"
            finding = Finding(outage.about(canary.subject), f"an RTO of at most {budget:g} s", observed)
            (found.violations if canary.exceeds(budget, queries) else found.gaps).append(finding)
