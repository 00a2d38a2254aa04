"""The serializable result of a check, which xdist workers send to the controller."""

from dataclasses import dataclass

from meshproof.model.layer import Layer
from meshproof.model.plan import Waiver
from meshproof.model.subjects import Location
from meshproof.model.verdict import Finding, GapReason, Outcome
from meshproof.storage.evidence import EvidenceRecord

MAX_FINDINGS = 20


@dataclass(frozen=True)
class CheckResult:
    """The result of one phase of a check.

    Attributes:
        phase: "setup", "call" or "teardown".
        reason: the observed state or the error.
        expected: the required state; "" if the check produced no verdict.
        subjects: the distinct subjects of the findings.
        locations: the distinct locations of those subjects.
        gap_reason: that of the first finding, or of the error that ended the check.
        layer: the layer assigned by the check; None means that of the requirement.
        opt_in: not tested only because an optional feature is off.
        needs_all_outages: that feature is `--outages all`.
        waivers: the waivers that matched a violation.
        findings: the first `MAX_FINDINGS` violations and gaps.
        repeat: the command that verifies the requirement again.
        traceback: set if the phase ended with an unexpected exception.
        started: False if the run ended before this check.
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
    locations: tuple[Location, ...] = ()
    gap_reason: GapReason | None = None
    layer: Layer | None = None
    opt_in: bool = False
    needs_all_outages: bool = False
    waivers: tuple[Waiver, ...] = ()
    examined: int = 0
    findings: tuple[Finding, ...] = ()
    repeat: str = ""
    traceback: str = ""
    started: bool = True
