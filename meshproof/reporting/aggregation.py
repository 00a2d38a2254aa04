"""The results of checks, aggregated into one verdict per requirement, with violations linked to their causes."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

from meshproof.analysis.diagnosis.missing_steps import InferredStep, with_inferred_step
from meshproof.analysis.diagnosis.overlap import Topology
from meshproof.analysis.diagnosis.root_cause import (
    LocatedFinding,
    RootCause,
    Violation,
    describe_links,
    divide_findings,
    find_causes,
    find_root_causes,
    locate_violation,
)
from meshproof.analysis.diagnosis.traced_losses import TracedLoss
from meshproof.model.catalogue import FILE, Catalogue, Question, Requirement
from meshproof.model.decision import decide_outcome
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import grouped
from meshproof.model.layer import Layer
from meshproof.model.plan import Waiver
from meshproof.model.subjects import InOutage, Location, locate
from meshproof.model.verdict import Decision, Finding, GapReason, Outcome, Status, Verdict, worst_outcome
from meshproof.reporting.model import count_verdicts
from meshproof.storage.evidence import EvidenceRecord
from meshproof.storage.selection import SelectedCheck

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


def aggregate_results(
    catalogue: Catalogue,
    selected: Sequence[SelectedCheck],
    phase_results: Sequence[CheckResult],
    *,
    lost: Mapping[str, str],
    fleet: Fleet | None,
    narrowed: bool,
    problem: str | None = None,
    deselected: Sequence[SelectedCheck] = (),
    requested: Sequence[str] = (),
    topology: Topology | None = None,
    losses: Sequence[TracedLoss] = (),
    steps: Sequence[InferredStep] = (),
) -> RunResults:
    """Combine the selected checks and their results into one result per requirement.

    Args:
        catalogue: all requirements.
        selected: the checks that were scheduled.
        phase_results: the results of their setup, call and teardown phases.
        lost: error messages of unfinished checks, by node id ("worker gw0 crashed").
        fleet: None if environment setup failed.
        narrowed: the command line selected only some of the checks.
        problem: the environment setup or teardown error.
        deselected: the checks that the command line excluded.
        requested: the values of `--requirement`, unless paths on the command line may exclude their checks.
        topology: None if the clusters are unknown.
        losses: where the traces of the failed flows lose packets.
        steps: the steps of the set-up that measurements suggest to be missing.
    """
    results = _results_by_requirement(catalogue, selected, phase_results, lost=lost, fleet=fleet, problem=problem)
    omitted = [check for check in deselected if check.requirement in results]
    partial = {check.requirement for check in omitted if _is_needed(check, catalogue, fleet)}
    included = _wholly_requested(catalogue, requested, deselected)
    rows = []
    for requirement in catalogue.requirements:
        if requirement.id in results:
            rows.append(_row(requirement, tuple(results[requirement.id]), partial=requirement.id in partial))
        else:
            rows.append(_unselected_row(requirement, fleet, narrowed=narrowed and requirement.id not in included))
    topology = topology or Topology()
    violated = _divide_violations(catalogue, rows, topology, losses, steps)
    linked = tuple(_with_causes(row, violated, topology) for row in rows)
    causes = find_root_causes(violated)
    links = tuple(dict.fromkeys(describe_links(violated)))
    return RunResults(linked, next(iter(causes), None), catalogue.questions, other_causes=causes[1:], links=links)


def _results_by_requirement(
    catalogue: Catalogue,
    selected: Sequence[SelectedCheck],
    phase_results: Sequence[CheckResult],
    *,
    lost: Mapping[str, str],
    fleet: Fleet | None,
    problem: str | None,
) -> dict[str, list[CheckResult]]:
    """Return, by requirement id, one result for each selected check, merged from its pytest phases."""
    phases_by_check = grouped((phase.nodeid, phase) for phase in phase_results)
    results: dict[str, list[CheckResult]] = {}
    for check in selected:
        if check.requirement is None:
            continue
        entry = catalogue.get(check.requirement)
        phases = phases_by_check.get(check.nodeid) or [_not_started(check, entry, fleet, problem)]
        result = _merge_phases(check.nodeid, entry.id, phases, lost.get(check.nodeid))
        results.setdefault(entry.id, []).append(replace(result, supplementary=check.supplementary))
    return results


def _is_needed(check: SelectedCheck, catalogue: Catalogue, fleet: Fleet | None) -> bool:
    """Return whether a check is needed for its requirement: it applies to the environment and is not supplementary."""
    if check.requirement is None or check.supplementary:
        return False
    return not _inapplicable(catalogue.get(check.requirement), fleet, check.needs)


def _wholly_requested(catalogue: Catalogue, requested: Sequence[str], deselected: Sequence[SelectedCheck]) -> set[str]:
    """Return the ids that `--requirement` selects, unless another filter has deselected one of their checks."""
    if not requested:
        return set()
    filtered = {check.requirement for check in deselected}
    return {requirement.id for requirement in catalogue.select(requested) if requirement.id not in filtered}


def _not_started(check: SelectedCheck, entry: Requirement, fleet: Fleet | None, problem: str | None) -> CheckResult:
    """Return the result of a check that did not start: inconclusive, unless the plan or the flags rule it out."""
    reason = problem or "the run ended before this check"
    result = CheckResult(check.nodeid, entry.id, "setup", Outcome.INCONCLUSIVE, reason, 0.0, started=False, ended=False)
    skip = entry.skip_verdict(fleet, check.needs) if fleet else None
    if skip is None:
        return result
    return replace(
        result,
        verdict=skip.outcome,
        reason=skip.observed,
        remedy=skip.remedy or "",
        opt_in=skip.opt_in,
        prerequisites=skip.prerequisites,
    )


def _merge_phases(nodeid: str, requirement: str, phases: Sequence[CheckResult], lost: str | None) -> CheckResult:
    if lost is not None:
        return CheckResult(nodeid, requirement, "call", Outcome.INCONCLUSIVE, lost, 0.0, ended=False)
    deciding_check = max(phases, key=lambda phase: phase.verdict.rank)
    return replace(deciding_check, seconds=round(sum(phase.seconds for phase in phases), 3))


def _row(requirement: Requirement, checks: tuple[CheckResult, ...], *, partial: bool) -> RequirementResult:
    """Combine a requirement's checks. `partial` means that an applicable check was deselected."""
    counted = [check for check in checks if not check.is_omitted]
    deciding = counted or list(checks)
    verdict = worst_outcome(check.verdict for check in deciding)
    found_nothing = verdict in (Outcome.MET, Outcome.WAIVED, Outcome.NOT_APPLICABLE) or not counted
    if partial and found_nothing:
        return RequirementResult(
            requirement, Outcome.NOT_COVERED, "only some of its checks were selected", checks, partial=True
        )
    deciding = sorted((check for check in deciding if check.verdict is verdict), key=lambda check: check.rank)
    if verdict is Outcome.NOT_TESTED:  # name the most prerequisites, whatever the order in which the checks ran
        deciding.sort(key=lambda check: (check.opt_in, -check.steps_to_enable, check.reason))
    reasons = tuple(dict.fromkeys(check.reason for check in deciding))
    # A requirement is met by all of its checks together; for any other verdict the first reason is enough.
    reason = "; ".join(reasons) if verdict is Outcome.MET else reasons[0]
    return RequirementResult(requirement, verdict, reason, checks, opt_in=deciding[0].opt_in, partial=partial)


def _unselected_row(requirement: Requirement, fleet: Fleet | None, *, narrowed: bool) -> RequirementResult:
    if reason := _inapplicable(requirement, fleet):
        return RequirementResult(requirement, Outcome.NOT_APPLICABLE, reason)
    return RequirementResult(
        requirement, Outcome.NOT_COVERED, "not selected in this run" if narrowed else "no check covers it"
    )


def _inapplicable(requirement: Requirement, fleet: Fleet | None, needs: Iterable[Capability] = ()) -> str:
    """Return why a requirement does not apply to the design; "" if it does, or if that is unknown."""
    if fleet is None:
        return ""
    verdict = requirement.skip_verdict(fleet, needs)
    if verdict is None or verdict.outcome is not Outcome.NOT_APPLICABLE:
        return ""
    return verdict.observed


def _divide_violations(
    catalogue: Catalogue,
    rows: Sequence[RequirementResult],
    topology: Topology,
    losses: Sequence[TracedLoss],
    steps: Sequence[InferredStep],
) -> list[Violation]:
    """Return the violations, divided into the parts that can have different causes."""
    outcomes = {row.requirement.id: row.verdict for row in rows}
    findings = {
        catalogue.with_controls(row.requirement, outcomes): [
            with_inferred_step(row.requirement.id, violation, steps) for violation in _violations(row)
        ]
        for row in rows
        if row.verdict is Outcome.VIOLATED
    }
    return divide_findings(findings, topology, losses)


def _violations(row: RequirementResult) -> Sequence[LocatedFinding]:
    """Return a violated requirement's findings, or else findings built from its expected and observed state."""
    check = row.deciding_check
    if check is None:
        return [LocatedFinding(Finding("", row.expected, row.reason), Location())]
    if check.violations:
        return check.violations
    finding = Finding("", row.expected, row.reason, layer=check.layer)
    locations = check.locations or (Location(),)
    return [LocatedFinding(finding, location) for location in locations]


def _as_violation(row: RequirementResult, topology: Topology) -> Violation:
    deciding_check = row.deciding_check
    if deciding_check is None:
        return Violation(row.requirement)
    return locate_violation(row.requirement, deciding_check.layer, deciding_check.locations, topology)


def _with_causes(row: RequirementResult, violated: Sequence[Violation], topology: Topology) -> RequirementResult:
    violated = _possible_causes(row, violated)
    if not violated:
        return row
    identifier = row.requirement.id
    parts = [violation for violation in violated if violation.requirement.id == identifier]
    if not parts:
        parts.append(_as_violation(row, topology))
    causes: dict[str, None] = {}
    for part in parts:
        causes |= dict.fromkeys(find_causes(part, violated))
    causes.pop(identifier, None)
    return replace(row, follows_from=tuple(causes))


def _possible_causes(row: RequirementResult, violated: Sequence[Violation]) -> Sequence[Violation]:
    """Return the violations that may explain a violated or inconclusive requirement.

    If an API or exec request failed, only violations that report a component as down qualify. After a bug, none do.
    """
    if row.verdict not in (Outcome.VIOLATED, Outcome.INCONCLUSIVE):
        return ()
    check = row.deciding_check
    if check is None or (check.started and check.gap_reason is None):
        return violated
    return [violation for violation in violated if violation.is_down] if row.unobserved else ()
