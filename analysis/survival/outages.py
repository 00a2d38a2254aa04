"""Select outages, check that their records are complete, and build the verdicts of the survival judges."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from analysis.core.fleet import OutageMode
from analysis.core.formatting import count, listed
from analysis.core.plan import Plan
from analysis.core.verdict import Finding, Outcome, Verdict, conclude
from analysis.facts.findings import gap_findings
from analysis.facts.outage import Moment, Outage
from analysis.survival.availability import ENOUGH, Service, remark

MOMENTS = (Moment.STEADY, Moment.BEGUN, Moment.EFFECTIVE, Moment.HEALING, Moment.HEALED, Moment.ENDED)
"""A missing RECOVERED is not a gap in the record: it can be a violation."""

_PROBE_MARGIN_S = 2.0
"""A probe's time is known only to within its timeout and the latency of the exec stream."""

_MISSING = {
    Moment.STEADY: "no steady state was observed before the fault",
    Moment.EFFECTIVE: "the fault was not observed to take effect",
}


def of_modes(outages: Sequence[Outage], modes: Collection[OutageMode], regions: int | None = None) -> list[Outage]:
    """Filter outages by mode and, optionally, by the number of target regions."""
    return [
        outage for outage in outages if outage.mode in modes and (regions is None or len(outage.regions) == regions)
    ]


def surviving(plan: Plan, outage: Outage) -> list[str]:
    """Return the regions that the outage does not target."""
    return [region.name for region in plan.regions if region.name not in outage.regions]


def told(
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
    return replace(verdict, observed=f"{observed} ({remark(outages)})")


def unknown_of(outage: Outage, *parts: str) -> list[Finding]:
    """Return gaps for missing milestones, for the `Outage` fields named in `parts`, and for a leaking partition."""
    absent = [
        Finding(outage.name, "a complete timeline", _MISSING.get(milestone, f"no {milestone.value!r} event recorded"))
        for milestone in MOMENTS
        if outage.at(milestone) is None
    ]
    return absent + gap_findings(outage.gaps, "events", *parts) + _leaks(outage)


def _leaks(outage: Outage) -> list[Finding]:
    """Report probes that crossed a partition. An incomplete partition proves nothing about the database."""
    effective, healing = outage.at(Moment.EFFECTIVE), outage.at(Moment.HEALING)
    if outage.mode not in (OutageMode.ISOLATION, OutageMode.ONE_WAY) or effective is None or healing is None:
        return []
    crossed = {
        f"{path.source} -> {path.target}"
        for path in outage.paths
        if path.answered
        and effective + _PROBE_MARGIN_S < path.at < healing - _PROBE_MARGIN_S
        and (path.source in outage.regions) != (path.target in outage.regions)
    }
    return [Finding(outage.name, "a complete partition", f"TCP probes crossed it: {pair}") for pair in sorted(crossed)]


def known_of(outages: Iterable[Outage], gaps: list[Finding], *parts: str) -> Iterator[Outage]:
    """Yield the outages without `outage_gaps`, and append the gaps of the others to `gaps`."""
    for outage in outages:
        unknown = unknown_of(outage, *parts)
        gaps += unknown
        if not unknown:
            yield outage


def too_little(outage: Outage, availability: Service) -> list[Finding]:
    """Return a gap for each phase with too few acknowledgements. Failure to resume is for the caller to judge."""
    phases = [("before the fault", availability.before), ("after healing", availability.afterwards)]
    if availability.resumed:
        phases.insert(1, ("between failover and healing", availability.meanwhile))
    return [
        Finding(
            f"{outage.name}: {availability.subject}",
            f"at least {count(ENOUGH, 'acknowledgement')} {phase}",
            f"only {count(number, 'acknowledgement')} {phase}",
        )
        for phase, number in phases
        if number < ENOUGH
    ]


def not_in_turn(plan: Plan, outages: Sequence[Outage]) -> list[Finding]:
    """Return a gap if any region was the target of none of the outages."""
    lost = {region for outage in outages for region in outage.regions}
    missing = [region.name for region in plan.regions if region.name not in lost]
    return (
        [Finding(f"loss of {listed(missing)}", "an outage of every region", "not tested")]
        if missing and outages
        else []
    )
