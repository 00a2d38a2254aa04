"""The results of checks, of requirements and of a run."""

from dataclasses import KW_ONLY, dataclass
from functools import cached_property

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
        verdict: with the decision on each finding.
        phase: "setup", "call" or "teardown".
        waivers: those that matched a violation.
        repeat: the command that verifies the requirement again.
        error_reason: why facts are missing, if an error ended the check.
        traceback: set if the phase ended with an unexpected exception.
        started: False if the run ended before this check.
        ended: False if it did not start, or its worker was lost.
        supplementary: the other checks of its requirement suffice without it.
        replaced: the symptoms of an added or removed region, for which the verdict's first finding now stands.
    """

    nodeid: str
    requirement: str
    verdict: Verdict
    _: KW_ONLY
    phase: str = "call"
    seconds: float = 0.0
    evidence: tuple[EvidenceRecord, ...] = ()
    waivers: tuple[Waiver, ...] = ()
    repeat: str = ""
    error_reason: GapReason | None = None
    traceback: str = ""
    started: bool = True
    ended: bool = True
    supplementary: bool = False
    replaced: tuple[Finding, ...] = ()

    @property
    def outcome(self) -> Outcome:
        """The outcome of the verdict."""
        return self.verdict.outcome

    @property
    def reason(self) -> str:
        """The observed state, or the error."""
        return self.verdict.observed

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The violations and gaps that the reports list."""
        return self.verdict.findings[:MAX_FINDINGS]

    @cached_property
    def violations(self) -> tuple[LocatedFinding, ...]:
        """All violations, with their locations."""
        return tuple(LocatedFinding(finding, locate(finding.subject)) for finding in self.verdict.violations)

    @property
    def subjects(self) -> tuple[str, ...]:
        """The distinct subjects of what the check found."""
        return tuple(dict.fromkeys(finding.subject for finding in self._found))

    @cached_property
    def locations(self) -> tuple[Location, ...]:
        """The distinct locations of what the check found."""
        return tuple(dict.fromkeys(locate(finding.subject) for finding in self._found))

    @property
    def _found(self) -> tuple[Finding, ...]:
        return (*self.replaced, *self.verdict.findings[1:]) if self.replaced else self.verdict.findings

    @cached_property
    def decisions(self) -> tuple[Decision, ...]:
        """The distinct decisions on the findings."""
        replaced = filter(None, (finding.decision for finding in self.replaced))
        decisions = self.verdict.decisions
        return tuple(dict.fromkeys((*decisions[:1], *replaced, *decisions[1:])))

    @property
    def gap_reason(self) -> GapReason | None:
        """Why facts are missing, from the first finding or from the error that ended the check."""
        return next((finding.reason for finding in self.findings), None) or self.error_reason

    def decisions_in(self, requirement: Requirement) -> tuple[Decision, ...]:
        """Return the `Decision`s on whether the check's findings fail the run; without any, that for its verdict."""
        return self.decisions or decide_outcome(self.outcome, requirement)

    @property
    def advisory(self) -> bool:
        """Whether the findings that give the check its verdict are all advisories."""
        binding = Status.FAILS if self.outcome is Outcome.VIOLATED else Status.UNDECIDED
        return bool(self.decisions) and all(decision.status is not binding for decision in self.decisions)

    @property
    def rank(self) -> tuple[bool, bool]:
        """A sort key for checks of equal verdict: non-advisory first, then those that find a component down."""
        return self.advisory, not any(violation.finding.layer is Layer.AVAILABILITY for violation in self.violations)

    @property
    def steps_to_enable(self) -> int:
        """The number of prerequisites that the user must grant before the check can run; at least 1."""
        return max(1, len(self.verdict.prerequisites))

    @property
    def is_omitted(self) -> bool:
        """Whether the result is a supplementary check that was skipped, which leaves the verdict to the others."""
        return self.supplementary and self.verdict.opt_in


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
        candidates = (check for check in self.checks if check.outcome is self.verdict)
        return min(candidates, key=lambda check: check.rank, default=None)

    @property
    def expected(self) -> str:
        """The required state, as the deciding checks word it; the requirement's title if none does."""
        checks = sorted(self.checks, key=lambda check: check.rank)
        stated = [check.verdict.expected for check in checks if check.outcome is self.verdict]
        relevant = stated if self.verdict is Outcome.MET else stated[:1]
        return "; ".join(filter(None, dict.fromkeys(relevant))) or self.requirement.title

    @property
    def prerequisites(self) -> tuple[str, ...]:
        """What the user must grant before the requirement can be tested, in order; empty if nothing is named."""
        return next((check.verdict.prerequisites for check in self.checks if check.reason == self.reason), ())

    def enabling_step(self, file: str) -> str:
        """Return what to do so that an untested requirement is tested, naming the environment `file`; or ""."""
        if self.verdict is not Outcome.NOT_TESTED:
            return ""
        remedies = (check.verdict.remedy or "" for check in self.checks if check.reason == self.reason)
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
        return tuple(dict.fromkeys(remark for check in self.checks for remark in check.verdict.remarks))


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
