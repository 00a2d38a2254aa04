"""Limit verdicts to the region or node that the command line selects."""

from collections.abc import Collection

from meshproof.model.subjects import Place, locate
from meshproof.model.verdict import Finding, Outcome, Verdict, conclude


def limit_verdict(verdict: Verdict, places: Collection[Place]) -> Verdict:
    """Remove the findings that concern only other places. No places means no limit.

    A verdict that loses all its findings is not covered. It is never met: a check can stop at the first fault.
    """
    kept = [finding for finding in verdict.findings if not places or any(_concerns(finding, x) for x in places)]
    if verdict.outcome not in (Outcome.VIOLATED, Outcome.INCONCLUSIVE) or len(kept) == len(verdict.findings):
        return verdict
    if not kept:
        return Verdict(Outcome.NOT_COVERED, verdict.expected, f"{verdict.outcome.value} elsewhere: {verdict.observed}")
    gaps = set(verdict.gaps if verdict.outcome is Outcome.VIOLATED else kept)
    return conclude(
        expected=verdict.expected,
        examined=verdict.examined,
        violations=(finding for finding in kept if finding not in gaps),
        gaps=(finding for finding in kept if finding in gaps),
        remedy=verdict.remedy,
        warnings=verdict.warnings,
    )


def _concerns(finding: Finding, place: Place) -> bool:
    """A finding without a place concerns all, and one about a cluster or pod concerns every node of its region."""
    location = locate(finding.subject)
    named = (*location.places, *location.targets)
    return not named or any(x.region == place.region and (not place.node or x.node in ("", place.node)) for x in named)
