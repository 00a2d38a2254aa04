"""Apply the waivers of the environment file to verdicts."""

import re
from collections.abc import Iterable
from dataclasses import replace
from datetime import date

from meshproof.model.plan import Waiver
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
