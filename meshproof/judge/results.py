"""The results of checks, of requirements and of a run."""

from dataclasses import dataclass
from typing import Self

from meshproof.judge.diagnosis.root_cause import (
    LocatedFinding,
    RootCause,
)
from meshproof.model.catalogue import FILE, Question, Requirement
from meshproof.model.decision import decide_outcome
from meshproof.model.layer import Layer
from meshproof.model.plan import Waiver
from meshproof.model.subjects import InOutage, Location, locate
from meshproof.model.verdict import Decision, Finding, GapReason, Outcome, Status, Verdict, count_verdicts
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
        gap_reason: why facts are missing, from the first finding or from the error that ended the check.
        layer: the layer assigned by the check; None means the requirement's layer.
        opt_in: not tested only because an optional feature is off.
        needs_all_outages: not tested only because the run lacks `--outages all`.
        waivers: the waivers that matched a violation.
        findings: the first `MAX_FINDINGS` violations and gaps.
        repeat: the command that verifies the requirement again.
        traceback: set if the phase ended with an unexpected exception.
        started: False if the run ended before this check.
        ended: False if it did not start, or its worker was lost.
        prerequisites: what the user must grant before the check can run, in order.
        lacks_reference: the verdict would be violated but for a gap in the check's reference data.
        violations: all findings of a violated verdict that are not gaps.
        decisions: how the check's findings count for the gate (status and reason), without duplicates.
        supplementary: the other checks of its requirement suffice without it.
    """

    nodeid: str
    requirement: str
    phase: str
    verdict: Outcome
    reason: str
    seconds: float
    expected: str = ""
    cause: str = ""
    remarks: tuple[str, ...] = ()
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
    ended: bool = True
    prerequisites: tuple[str, ...] = ()
    violations: tuple[LocatedFinding, ...] = ()
    decisions: tuple[Decision, ...] = ()
    supplementary: bool = False
    lacks_reference: bool = False

    @classmethod
    def of(cls, nodeid: str, requirement: str, verdict: Verdict) -> Self:
        """Build the result of a check's pytest call phase from its verdict."""
        subjects = [finding.subject for finding in verdict.findings]
        return cls(
            nodeid=nodeid,
            requirement=requirement,
            phase="call",
            verdict=verdict.outcome,
            reason=verdict.observed,
            seconds=0.0,
            expected=verdict.expected,
            cause=verdict.cause or "",
            remarks=verdict.remarks,
            remedy=verdict.remedy or "",
            subjects=tuple(dict.fromkeys(subjects)),
            locations=tuple(dict.fromkeys(map(locate, subjects))),
            gap_reason=verdict.findings[0].reason if verdict.findings else None,
            layer=verdict.layer,
            opt_in=verdict.opt_in,
            needs_all_outages=verdict.needs_all_outages,
            examined=verdict.examined,
            findings=verdict.findings[:MAX_FINDINGS],
            prerequisites=verdict.prerequisites,
            violations=tuple(LocatedFinding(finding, locate(finding.subject)) for finding in verdict.violations),
            decisions=verdict.decisions,
            lacks_reference=verdict.lacks_reference,
        )

    def decisions_in(self, requirement: Requirement) -> tuple[Decision, ...]:
        """Return the `Decision`s on whether the check's findings fail the run; without any, that for its verdict."""
        return self.decisions or decide_outcome(self.verdict, requirement)

    @property
    def advisory(self) -> bool:
        """Whether the findings that give the check its verdict are all advisories."""
        binding = Status.FAILS if self.verdict is Outcome.VIOLATED else Status.UNDECIDED
        return bool(self.decisions) and all(decision.status is not binding for decision in self.decisions)

    @property
    def rank(self) -> tuple[bool, bool]:
        """A sort key for checks of equal verdict: non-advisory first, then those that find a component down."""
        return self.advisory, not any(violation.finding.layer is Layer.AVAILABILITY for violation in self.violations)

    @property
    def steps_to_enable(self) -> int:
        """The number of prerequisites that the user must grant before the check can run; at least 1."""
        return max(1, len(self.prerequisites))

    @property
    def is_omitted(self) -> bool:
        """Whether the result is a supplementary check that was skipped, which leaves the verdict to the others."""
        return self.supplementary and self.opt_in


@dataclass(frozen=True)
class RequirementResult:
    """The result of one requirement: the worst outcome among its applicable checks.

    Attributes:
        checks: the worst phase of each check, with the total duration of its phases.
        follows_from: violated requirements that can explain this result, lowest layer first.
        opt_in: not tested only because an optional feature is off.
        partial: an applicable check was not selected.
    """

    requirement: Requirement
    verdict: Outcome
    reason: str
    checks: tuple[CheckResult, ...] = ()
    follows_from: tuple[str, ...] = ()
    opt_in: bool = False
    partial: bool = False

    @property
    def statuses(self) -> frozenset[Status]:
        """The gate statuses (such as advisory or fails) of the checks' findings, or else of the overall verdict."""
        decisions: list[Decision] = []
        for check in self.checks:
            if not check.is_omitted:
                decisions += check.decisions_in(self.requirement)
        if not decisions:
            decisions += decide_outcome(self.verdict, self.requirement)
        return frozenset(decision.status for decision in decisions)

    @property
    def advisory(self) -> bool:
        """Whether the requirement is violated, and no violation fails the default gate."""
        return self.verdict is Outcome.VIOLATED and Status.FAILS not in self.statuses

    @property
    def deciding_check(self) -> CheckResult | None:
        """The check that decided the verdict."""
        candidates = (check for check in self.checks if check.verdict is self.verdict)
        return min(candidates, key=lambda check: check.rank, default=None)

    @property
    def expected(self) -> str:
        """The required state, as the deciding checks word it; the requirement's title if none does."""
        checks = sorted(self.checks, key=lambda check: check.rank)
        stated = [check.expected for check in checks if check.verdict is self.verdict]
        relevant = stated if self.verdict is Outcome.MET else stated[:1]
        return "; ".join(filter(None, dict.fromkeys(relevant))) or self.requirement.title

    @property
    def prerequisites(self) -> tuple[str, ...]:
        """What the user must grant before the requirement can be tested, in order; empty if nothing is named."""
        return next((check.prerequisites for check in self.checks if check.reason == self.reason), ())

    def enabling_step(self, file: str) -> str:
        """Return what to do so that an untested requirement is tested, naming the environment `file`; or ""."""
        if self.verdict is not Outcome.NOT_TESTED:
            return ""
        remedies = (check.remedy for check in self.checks if check.reason == self.reason)
        return next(remedies, "").replace(FILE, file)

    @property
    def unobserved(self) -> bool:
        """Whether the requirement is inconclusive because an API or exec request failed, and not the network."""
        if self.verdict is not Outcome.INCONCLUSIVE:
            return False
        check = self.deciding_check
        return check is not None and check.gap_reason is GapReason.UNOBSERVED

    @property
    def withheld(self) -> bool:
        """Whether the requirement was left untested to avoid harming a degraded database."""
        reasons = (check.gap_reason for check in self.checks)
        return self.verdict is Outcome.NOT_TESTED and GapReason.WITHHELD in reasons

    @property
    def bug(self) -> bool:
        """Whether the requirement is inconclusive because of a bug in meshproof."""
        if self.verdict is not Outcome.INCONCLUSIVE:
            return False
        return any(check.gap_reason is GapReason.BUG for check in self.checks)

    @property
    def violations(self) -> tuple[LocatedFinding, ...]:
        """The violations of all the requirement's checks."""
        return tuple(violation for check in self.checks for violation in check.violations)

    @property
    def evidence(self) -> tuple[EvidenceRecord, ...]:
        """The distinct evidence files of the requirement's checks."""
        return tuple(dict.fromkeys(record for check in self.checks for record in check.evidence))

    @property
    def objects(self) -> tuple[str, ...]:
        """The subjects of the requirement's findings, as a waiver must name them."""
        return tuple(dict.fromkeys(subject for check in self.checks for subject in check.subjects))

    @property
    def outages(self) -> tuple[InOutage, ...]:
        """The outages that the requirement's findings are about."""
        locations = [location for check in self.checks for location in check.locations]
        return tuple(dict.fromkeys(location.outage for location in locations if location.outage))

    @property
    def remarks(self) -> tuple[str, ...]:
        """The distinct remarks of the requirement's checks."""
        return tuple(dict.fromkeys(remark for check in self.checks for remark in check.remarks))


@dataclass(frozen=True)
class RunResults:
    """The results of all requirements, in catalogue order, and the questions that they answer.

    Attributes:
        links: why each violation explains another, as sentences for the log.
    """

    rows: tuple[RequirementResult, ...]
    root_cause: RootCause | None = None
    questions: tuple[Question, ...] = ()
    other_causes: tuple[RootCause, ...] = ()
    links: tuple[str, ...] = ()

    @property
    def counts(self) -> dict[str, int]:
        """The number of requirements per outcome, including zeros."""
        return count_verdicts(row.verdict for row in self.rows)

    @property
    def checks(self) -> tuple[CheckResult, ...]:
        """The results of the checks of all requirements."""
        return tuple(check for row in self.rows for check in row.checks)

    def with_outcome(self, verdict: Outcome) -> tuple[RequirementResult, ...]:
        """Return the results of the requirements that have this verdict."""
        return tuple(row for row in self.rows if row.verdict is verdict)

    def row(self, requirement: str) -> RequirementResult:
        """Return the result of a requirement. Raises KeyError if the id is unknown."""
        for row in self.rows:
            if row.requirement.id == requirement:
                return row
        raise KeyError(requirement)
