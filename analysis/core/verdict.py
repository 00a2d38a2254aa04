"""What a judge says: an outcome, the reasons for it, and the facts it rests on."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum

from analysis.core.layer import Layer


class Outcome(str, Enum):
    """The result of a requirement in one run.

    The values are the ones written to ``compliance.json``. `rank` orders them so that the worst of several verdicts
    on one requirement stands.
    """

    MET = "met"
    NOT_APPLICABLE = "not-applicable"
    NOT_COVERED = "not-covered"
    WAIVED = "waived"
    NOT_TESTED = "not-tested"
    INCONCLUSIVE = "inconclusive"
    VIOLATED = "violated"

    @property
    def rank(self) -> int:
        """Position from harmless (0) to worst."""
        return list(Outcome).index(self)


@dataclass(frozen=True)
class Finding:
    """One deviation: where it is, what the plan says, what was seen.

    Attributes:
        subject: the thing at fault, in the words an engineer would use ("us-east-1/node-2 -> 192.168.70.0/26").
        expected: what the plan asks for.
        observed: what the facts show, with addresses.
        cause: the likely cause, when the facts point at one.
        layer: where the trouble sits, when the facts show it in another layer than its requirement speaks about.
    """

    subject: str
    expected: str
    observed: str
    cause: str | None = None
    layer: Layer | None = None


@dataclass(frozen=True)
class Verdict:
    """The conclusion of a judge about one requirement.

    Attributes:
        outcome: a judge returns met, violated, inconclusive, not applicable or not tested.
        expected: the promise, in one sentence, with numbers.
        observed: what was seen, in one sentence, with numbers.
        findings: the deviations (violated) or the gaps in the facts (inconclusive), most telling first.
        examined: how many things were judged; a verdict over nothing is never met.
        cause: the likely cause, for the reader.
        remedy: what to do about it, when the judge can tell.
        warnings: remarks that do not change the outcome but belong in the report.
        layer: where the findings see the trouble, the lowest layer of several; None when one of them does not say.
        gaps: those findings of a violated verdict that are missing facts and not violations.
        opt_in: a verdict is not tested only because an optional feature is off; see `not_tested`.
    """

    outcome: Outcome
    expected: str
    observed: str
    findings: tuple[Finding, ...] = ()
    examined: int = 0
    cause: str | None = None
    remedy: str | None = None
    warnings: tuple[str, ...] = field(default=())
    layer: Layer | None = None
    gaps: tuple[Finding, ...] = ()
    opt_in: bool = False


def conclude(
    *,
    expected: str,
    examined: int,
    violations: Iterable[Finding] = (),
    gaps: Iterable[Finding] = (),
    reference_gaps: Iterable[Finding] = (),
    what: str = "objects",
    measured: str = "",
    cause: str | None = None,
    remedy: str | None = None,
    warnings: Sequence[str] = (),
) -> Verdict:
    """Turn what a judge found into a verdict by the rules that hold for every requirement.

    A violation that was positively observed stands even when other facts are missing; without one, a gap in
    the facts makes the verdict inconclusive; and a judge that had nothing to examine is inconclusive too.

    Args:
        expected: the promise in one sentence.
        examined: number of things judged, of the kind named by `what` ("node pairs").
        violations: deviations that were observed.
        gaps: facts that were needed and could not be had.
        reference_gaps: gaps in the facts that observations are compared with, such as the list of nodes. With one, no
            violation stands: "belongs to no node" proves nothing if a cluster's nodes could not be listed.
        what: plural noun for the things examined.
        measured: the figure that came nearest to its limit, in words; a verdict that is met tells it, so that a reader
            sees the margin.
        cause: likely cause of the violations; by default that of the first.
        remedy: what to do about them, if that depends on the facts; the default is the remedy in the catalogue.
        warnings: remarks that leave the outcome as it is.
    """
    violated, missing = tuple(violations), tuple(gaps)
    if unread := tuple(reference_gaps):
        violated, missing = (), tuple(dict.fromkeys((*unread, *missing)))
    if violated:
        first = violated[0]
        more = f" (and {len(violated) - 1} more)" if len(violated) > 1 else ""
        return Verdict(
            Outcome.VIOLATED,
            expected,
            f"{first.subject}: {first.observed}{more}",
            violated + missing,
            examined,
            cause or first.cause,
            remedy,
            tuple(warnings),
            _lowest(violated),
            missing,
        )
    if missing or examined == 0:
        observed = (
            f"{missing[0].subject}: {missing[0].observed}"
            + (f" (and {len(missing) - 1} more gaps)" if len(missing) > 1 else "")
            if missing
            else f"there were no {what} to examine"
        )
        # Cause and remedy are those of a violation, and none was seen.
        return Verdict(Outcome.INCONCLUSIVE, expected, observed, missing, examined, None, None, tuple(warnings))
    observed = f"{examined}/{examined} {what} conform" + (f" ({measured})" if measured else "")
    return Verdict(Outcome.MET, expected, observed, (), examined, None, None, tuple(warnings))


def not_applicable(expected: str, reason: str) -> Verdict:
    """The declared design has no such component. This must follow from the plan alone, never from facts."""
    return Verdict(Outcome.NOT_APPLICABLE, expected, reason)


def not_tested(expected: str, reason: str, *, opt_in: bool = False) -> Verdict:
    """The requirement applies, but a section, permission or flag that its check needs is missing.

    Args:
        expected: the requirement in one sentence.
        reason: what would enable the check ("needs database.cpu").
        opt_in: what is missing is optional, so the requirement is outside the default scope and fails no gate.
    """
    return Verdict(Outcome.NOT_TESTED, expected, reason, opt_in=opt_in)


def worst(outcomes: Iterable[Outcome]) -> Outcome:
    """The outcome that stands when several checks speak about one requirement; not covered when none does.

    A check that does not apply says nothing beside one that does: a requirement can have a check for each kind of mesh.
    """
    told = list(outcomes)
    applying = [outcome for outcome in told if outcome is not Outcome.NOT_APPLICABLE]
    return max(applying or told, key=lambda outcome: outcome.rank, default=Outcome.NOT_COVERED)


def _lowest(findings: Sequence[Finding]) -> Layer | None:
    """The lowest layer that they name, unless one of them names none and leaves that to the requirement."""
    order = list(Layer)
    layers = [finding.layer for finding in findings]
    return None if None in layers else min((layer for layer in layers if layer), key=order.index, default=None)
