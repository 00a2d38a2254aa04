"""Remove findings from verdicts: those that are waived, and those outside the selected region or node."""

import re
from collections.abc import Collection, Iterable
from dataclasses import replace
from datetime import date

from meshproof.model.plan import Waiver
from meshproof.model.subjects import Place, locate
from meshproof.model.verdict import Finding, Outcome, Verdict, conclude


def apply_waivers(
    requirement: str, verdict: Verdict, waivers: Iterable[Waiver], today: date
) -> tuple[Verdict, tuple[Waiver, ...]]:
    """Remove the violations that an unexpired waiver covers.

    Returns:
        The new verdict and the waivers that matched. The verdict stays violated if another object is in violation, is
        inconclusive if facts are missing, and is waived otherwise. It is never met.
    """
    if verdict.outcome is not Outcome.VIOLATED:
        return verdict, ()
    gaps = set(verdict.gaps)
    violations = [finding for finding in verdict.findings if finding not in gaps]
    valid = [waiver for waiver in waivers if waiver.requirement == requirement and today <= waiver.expiry]
    used = tuple(waiver for waiver in valid if any(_covers(waiver, finding) for finding in violations))
    if not used:
        return verdict, ()
    remaining = [finding for finding in violations if not any(_covers(waiver, finding) for waiver in used)]
    notes = [f"{waiver.object} waived until {waiver.expiry} by {waiver.owner}: {waiver.reason}" for waiver in used]
    if not remaining and not gaps:
        return replace(verdict, outcome=Outcome.WAIVED, observed="; ".join([verdict.observed, *notes])), used
    rest = conclude(
        expected=verdict.expected,
        examined=verdict.examined,
        violations=remaining,
        gaps=verdict.gaps,
        remedy=verdict.remedy,
        warnings=[*verdict.warnings, *notes],
    )
    return rest, used


def _covers(waiver: Waiver, finding: Finding) -> bool:
    # Not fnmatch: subjects contain brackets, as in "ingress[2]".
    return re.fullmatch(".*".join(map(re.escape, waiver.object.split("*"))), finding.subject) is not None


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
