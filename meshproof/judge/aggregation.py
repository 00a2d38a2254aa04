"""Combine the results of checks into one verdict per requirement, and link the violations to their causes."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from meshproof.judge.diagnosis.evidence import Clue, with_clues
from meshproof.judge.diagnosis.overlap import Topology
from meshproof.judge.diagnosis.root_cause import (
    LocatedFinding,
    Violation,
    describe_links,
    divide_findings,
    find_causes,
    find_root_causes,
    locate_violation,
)
from meshproof.judge.diagnosis.traced_losses import TracedLoss
from meshproof.judge.higher_tier import with_higher_tier
from meshproof.judge.results import CheckResult, RequirementResult, RunResults
from meshproof.model.catalogue import Catalogue, Requirement
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import grouped
from meshproof.model.subjects import Location
from meshproof.model.verdict import Finding, Outcome, inconclusive, worst_outcome
from meshproof.storage.selection import SelectedCheck

_TRAFFIC_LOSS = "pod-traffic-loss"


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
    steps: Sequence[Clue] = (),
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
        steps: the causes that several fact families show together, the most certain first.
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
    if fleet:
        causes = tuple(with_higher_tier(cause, catalogue, rows, fleet.tier) for cause in causes)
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
    skip = entry.skip_verdict(fleet, check.needs) if fleet else None
    verdict = replace(skip, expected="") if skip else inconclusive(problem or "the run ended before this check")
    return CheckResult(check.nodeid, entry.id, verdict, phase="setup", started=False, ended=False)


def _merge_phases(nodeid: str, requirement: str, phases: Sequence[CheckResult], lost: str | None) -> CheckResult:
    if lost is not None:
        return CheckResult(nodeid, requirement, inconclusive(lost), ended=False)
    deciding_check = max(phases, key=lambda phase: phase.outcome.rank)
    return replace(deciding_check, seconds=round(sum(phase.seconds for phase in phases), 3))


def _row(requirement: Requirement, checks: tuple[CheckResult, ...], *, partial: bool) -> RequirementResult:
    """Combine a requirement's checks. `partial` means that an applicable check was deselected."""
    counted = [check for check in checks if not check.is_omitted]
    deciding = counted or list(checks)
    verdict = worst_outcome(check.outcome for check in deciding)
    found_nothing = verdict in (Outcome.MET, Outcome.WAIVED, Outcome.NOT_APPLICABLE) or not counted
    if partial and found_nothing:
        return RequirementResult(
            requirement, Outcome.NOT_COVERED, "only some of its checks were selected", checks, partial=True
        )
    deciding = sorted((check for check in deciding if check.outcome is verdict), key=lambda check: check.rank)
    if verdict is Outcome.NOT_TESTED:  # name the most prerequisites, whatever the order in which the checks ran
        deciding.sort(key=lambda check: (check.verdict.opt_in, -check.steps_to_enable, check.reason))
    reasons = tuple(dict.fromkeys(check.reason for check in deciding))
    # A requirement is met by all of its checks together; for any other verdict the first reason is enough.
    reason = "; ".join(reasons) if verdict is Outcome.MET else reasons[0]
    return RequirementResult(requirement, verdict, reason, checks, opt_in=deciding[0].verdict.opt_in, partial=partial)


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
    steps: Sequence[Clue],
) -> list[Violation]:
    """Return the violations, divided into the parts that can have different causes."""
    outcomes = {row.requirement.id: row.verdict for row in rows}
    # What has a working spare can have only the effects that it would have if all probes had passed.
    loss = catalogue.failure_modes.get(_TRAFFIC_LOSS)  # the catalogue of `watch` has none
    with_traffic = outcomes | dict.fromkeys(loss.controls if loss else (), Outcome.MET)
    findings = {}
    for row in (row for row in rows if row.verdict is Outcome.VIOLATED):
        found = [with_clues(row.requirement.id, violation, steps) for violation in _violations(row)]
        has_spare = all(located.finding.has_spare for located in found)
        findings[catalogue.with_controls(row.requirement, with_traffic if has_spare else outcomes)] = found
    return divide_findings(findings, topology, losses)


def _violations(row: RequirementResult) -> Sequence[LocatedFinding]:
    """Return a violated requirement's findings, or else findings built from its expected and observed state."""
    check = row.deciding_check
    if check is None:
        return [LocatedFinding(Finding("", row.expected, row.reason), Location())]
    if check.violations:
        return check.violations
    finding = Finding("", row.expected, row.reason, layer=check.verdict.layer)
    locations = check.locations or (Location(),)
    return [LocatedFinding(finding, location) for location in locations]


def _as_violation(row: RequirementResult, topology: Topology) -> Violation:
    deciding_check = row.deciding_check
    if deciding_check is None:
        return Violation(row.requirement)
    return locate_violation(row.requirement, deciding_check.verdict.layer, deciding_check.locations, topology)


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
