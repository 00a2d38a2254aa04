"""What a check concluded, in a form that crosses from a worker to the controller with its report."""

from __future__ import annotations

from dataclasses import dataclass

from analysis.core.layer import Layer
from analysis.core.plan import Waiver
from analysis.core.verdict import Outcome
from storage.evidence import EvidenceRecord


@dataclass(frozen=True)
class Conclusion:
    """What one phase of a check says about its requirement.

    Attributes:
        phase: "setup", "call" or "teardown".
        reason: what was observed, or what went wrong.
        expected: the promise with its numbers; "" when the check did not come as far.
        remedy: what to do about it, as far as the judge can tell.
        subjects: what the findings speak of, each once.
        layer: where the judge sees the trouble; None when the requirement alone says it.
        opt_in: it was not tested only because an optional feature is off.
        waivers: those that matched a violation.
    """

    nodeid: str
    requirement: str
    phase: str
    verdict: Outcome
    reason: str
    seconds: float
    expected: str = ""
    cause: str = ""
    warnings: tuple[str, ...] = ()
    evidence: tuple[EvidenceRecord, ...] = ()
    remedy: str = ""
    subjects: tuple[str, ...] = ()
    layer: Layer | None = None
    opt_in: bool = False
    waivers: tuple[Waiver, ...] = ()
