"""Select outages, check that their records are complete, and build the verdicts of the survival checks."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from meshproof.analysis.survival.availability import MIN_ACKS, Availability, format_context, refusal_of
from meshproof.model.facts.findings import gap_findings
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Outcome, Verdict, conclude

REQUIRED_MILESTONES = (
    Milestone.STEADY,
    Milestone.INJECTING,
    Milestone.EFFECTIVE,
    Milestone.HEALING,
    Milestone.HEALED,
    Milestone.ENDED,
)
"""A missing RECOVERED is not a gap in the record: it can be a violation."""

_PROBE_MARGIN_S = 2.0
"""A probe's time is known only to within its timeout and the latency of the exec stream."""

_MISSING = {
    Milestone.STEADY: "no steady state was observed before the fault",
    Milestone.EFFECTIVE: "the fault was not observed to take effect",
}


def select_outages(
    outages: Sequence[Outage], modes: Collection[OutageMode], regions: int | None = None
) -> list[Outage]:
    """Filter outages by mode and, optionally, by the number of target regions."""
    return [
        outage for outage in outages if outage.mode in modes and (regions is None or len(outage.regions) == regions)
    ]


def surviving_regions(plan: Plan, outage: Outage) -> list[str]:
    """Return the regions that the outage does not target."""
    return [region.name for region in plan.regions if region.name not in outage.regions]


def conclude_outages(
    *,
    expected: str,
    outages: Sequence[Outage],
    examined: int,
    violations: Iterable[Finding] = (),
    gaps: Iterable[Finding] = (),
    what: str,
    summary: str = "",
    warnings: Sequence[str] = (),
) -> Verdict:
    """Call `conclude`, report `summary` if the verdict is met, and append the database version and client errors."""
    missing = list(gaps)
    if not outages:
        missing.append(Finding("outage", "an outage that tests this requirement", "none was run"))
    verdict = conclude(
        expected=expected, examined=examined, violations=violations, gaps=missing, what=what, warnings=warnings
    )
    if not outages:
        return verdict
    observed = summary if summary and verdict.outcome is Outcome.MET else verdict.observed
    return replace(verdict, observed=f"{observed} ({format_context(outages)})")


def outage_gaps(outage: Outage, *parts: str) -> list[Finding]:
    """Return gaps for missing milestones, the fields named in `parts` and a leaking partition."""
    absent = [
        Finding(
            outage.about(), "a complete timeline", _MISSING.get(milestone, f"no {milestone.value!r} event recorded")
        )
        for milestone in REQUIRED_MILESTONES
        if outage.at(milestone) is None
    ]
    return absent + gap_findings(outage.gaps, "events", *parts) + _leaks(outage)


def _leaks(outage: Outage) -> list[Finding]:
    """Report probes that crossed a partition. An incomplete partition proves nothing about the database."""
    effective, healing = outage.at(Milestone.EFFECTIVE), outage.at(Milestone.HEALING)
    if outage.mode not in (OutageMode.ISOLATION, OutageMode.ONE_WAY) or effective is None or healing is None:
        return []
    crossed = {
        f"{path.source} -> {path.target}"
        for path in outage.paths
        if path.answered
        and effective + _PROBE_MARGIN_S < path.at < healing - _PROBE_MARGIN_S
        and (path.source in outage.regions) != (path.target in outage.regions)
    }
    return [
        Finding(outage.about(), "a complete partition", f"TCP probes crossed it: {pair}") for pair in sorted(crossed)
    ]


def complete_outages(outages: Iterable[Outage], gaps: list[Finding], *parts: str) -> Iterator[Outage]:
    """Yield the outages without `outage_gaps`, and append the gaps of the others to `gaps`.

    A refused operation is a gap too, but its outage is still evaluated: it excuses only its `refused_time`.
    """
    for outage in outages:
        unknown = outage_gaps(outage, *parts)
        refusals = {op.code: why for op in outage.operations if "operations" in parts and (why := refusal_of(op))}
        gaps += (*unknown, *(Finding(outage.about(), "an unrestricted workload", why) for why in refusals.values()))
        if not unknown:
            yield outage


def sample_size_gaps(outage: Outage, availability: Availability) -> list[Finding]:
    """Return a gap for each phase with too few acknowledgements. Failure to resume is for the caller to evaluate."""
    phases = [("before the fault", availability.baseline_acks), ("after healing", availability.healed_acks)]
    if availability.resumed:
        phases.insert(1, ("between failover and healing", availability.outage_acks))
    return [
        Finding(
            outage.about(availability.subject),
            f"at least {pluralize(MIN_ACKS, 'acknowledgement')} {phase}",
            f"only {pluralize(number, 'acknowledgement')} {phase}",
        )
        for phase, number in phases
        if number < MIN_ACKS
    ]


def untested_regions(plan: Plan, outages: Sequence[Outage]) -> list[str]:
    """Return a remark that names the regions that none of the outages hit, if there are any."""
    lost = {region for outage in outages for region in outage.regions}
    missing = [region.name for region in plan.regions if region.name not in lost]
    return [f"the loss of {format_list(missing)} was not tested: it needs --outages all"] if missing and outages else []
