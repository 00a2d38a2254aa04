"""The ledger: every requirement of the catalogue with what this run can say about it. No input, no output."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

from analysis.core.catalogue import Catalogue, Requirement
from analysis.core.fleet import Capability, Fleet
from analysis.core.verdict import Outcome, worst
from analysis.diagnosis.root_cause import RootCause, Violation, follows_from, locate, root_cause
from reporting.results import Conclusion
from storage.evidence import EvidenceRecord
from storage.selection import SelectedCheck


@dataclass(frozen=True)
class Row:
    """One requirement and what this run says about it: the worst of its checks that apply.

    Attributes:
        checks: of each check the worst of its phases, with the time of all.
        follows_from: violated requirements that may be why this one is violated or undecided, lowest layer first.
        opt_in: it was not tested only because an optional feature is off.
    """

    requirement: Requirement
    verdict: Outcome
    reason: str
    checks: tuple[Conclusion, ...] = ()
    follows_from: tuple[str, ...] = ()
    opt_in: bool = False

    @property
    def telling(self) -> Conclusion | None:
        """The check that decided the verdict."""
        return next((check for check in self.checks if check.verdict is self.verdict), None)

    @property
    def rank(self) -> int:
        """How many others may be why: what stands for itself comes first."""
        return len(self.follows_from)

    @property
    def evidence(self) -> tuple[EvidenceRecord, ...]:
        """All files that its checks rest on, each once."""
        return tuple(dict.fromkeys(record for check in self.checks for record in check.evidence))

    @property
    def objects(self) -> tuple[str, ...]:
        """The subjects of its findings, as a waiver must name them."""
        return tuple(dict.fromkeys(subject for check in self.checks for subject in check.subjects))

    @property
    def remarks(self) -> tuple[str, ...]:
        """What the checks said beside the verdict, each once."""
        return tuple(dict.fromkeys(warning for check in self.checks for warning in check.warnings))


@dataclass(frozen=True)
class Ledger:
    """All rows, in catalogue order."""

    rows: tuple[Row, ...]
    root_cause: RootCause | None = None
    """The violation to mend first."""

    @property
    def counts(self) -> dict[str, int]:
        """Rows per verdict, every verdict named."""
        counted = Counter(row.verdict for row in self.rows)
        return {outcome.value: counted[outcome] for outcome in Outcome}

    def having(self, verdict: Outcome) -> tuple[Row, ...]:
        """The rows with that verdict."""
        return tuple(row for row in self.rows if row.verdict is verdict)

    def row(self, requirement: str) -> Row:
        """The row of that requirement. Raises KeyError when there is none."""
        for row in self.rows:
            if row.requirement.id == requirement:
                return row
        raise KeyError(requirement)


def settle(
    catalogue: Catalogue,
    selected: Sequence[SelectedCheck],
    conclusions: Sequence[Conclusion],
    *,
    lost: Mapping[str, str],
    fleet: Fleet | None,
    narrowed: bool,
    problem: str | None = None,
    deselected: Sequence[SelectedCheck] = (),
    nodes: Collection[str] = (),
) -> Ledger:
    """Join what was to run with what was heard of it.

    Args:
        catalogue: all requirements.
        selected: the checks that were to run.
        conclusions: what their phases said.
        lost: checks that never came to an end, and why ("worker gw0 crashed").
        fleet: the environment; None when it was not up.
        narrowed: the command line asked for a part of the suites only.
        problem: why the whole run came to nothing, if it did.
        deselected: the checks that the command line left out.
        nodes: names of the nodes whose faults concern their own paths only.
    """
    heard: dict[str, list[Conclusion]] = {}
    for conclusion in conclusions:
        heard.setdefault(conclusion.nodeid, []).append(conclusion)
    results: dict[str, list[Conclusion]] = {}
    for check in selected:
        if check.requirement is not None:
            phases = heard.get(check.nodeid, [])
            result = _result(check.nodeid, check.requirement, phases, lost.get(check.nodeid), problem)
            results.setdefault(check.requirement, []).append(result)
    supplementary = {check.nodeid for check in selected if check.supplementary}
    partial = {
        check.requirement
        for check in deselected
        if check.requirement in results
        and not check.supplementary
        and not _inapplicable(catalogue.get(check.requirement), fleet, check.needs)
    }
    rows = [
        _row(each, tuple(results[each.id]), supplementary, partial=each.id in partial)
        if each.id in results
        else _unchecked(each, fleet, narrowed=narrowed)
        for each in catalogue.requirements
    ]
    regions = [region.name for region in fleet.plan.regions] if fleet else []
    violated = [_as_violation(row, regions, nodes) for row in rows if row.verdict is Outcome.VIOLATED]
    return Ledger(tuple(_explained(row, violated, regions, nodes) for row in rows), root_cause(violated))


def by_area(rows: Sequence[Row]) -> list[tuple[str, list[Row]]]:
    """The rows in groups, by area, as "NET-ADDR Addressing plan"."""
    grouped = groupby(rows, key=lambda row: f"{row.requirement.area} {row.requirement.area_name}")
    return [(area, list(group)) for area, group in grouped]


def _result(
    nodeid: str, requirement: str, phases: Sequence[Conclusion], lost: str | None, problem: str | None
) -> Conclusion:
    if lost is not None:
        return Conclusion(nodeid, requirement, "call", Outcome.INCONCLUSIVE, lost, 0.0)
    if not phases:
        reason = problem or "the run ended before this check"
        return Conclusion(nodeid, requirement, "setup", Outcome.INCONCLUSIVE, reason, 0.0)
    telling = max(phases, key=lambda conclusion: conclusion.verdict.rank)
    return replace(telling, seconds=round(sum(conclusion.seconds for conclusion in phases), 3))


def _row(
    requirement: Requirement, checks: tuple[Conclusion, ...], supplementary: Container[str], *, partial: bool
) -> Row:
    """The row of a requirement whose checks ran. `partial` says that one which applies was deselected."""
    deciding = [check for check in checks if not (check.opt_in and check.nodeid in supplementary)] or list(checks)
    verdict = worst(check.verdict for check in deciding)
    if verdict in (Outcome.MET, Outcome.WAIVED, Outcome.NOT_APPLICABLE) and partial:
        return Row(requirement, Outcome.NOT_COVERED, "only some of its checks were selected", checks)
    deciding = sorted((check for check in deciding if check.verdict is verdict), key=lambda check: check.opt_in)
    reasons = tuple(dict.fromkeys(check.reason for check in deciding))
    # A requirement is met by all of its checks together; for any other verdict the first reason is enough.
    reason = "; ".join(reasons) if verdict is Outcome.MET else reasons[0]
    return Row(requirement, verdict, reason, checks, opt_in=deciding[0].opt_in)


def _unchecked(requirement: Requirement, fleet: Fleet | None, *, narrowed: bool) -> Row:
    """The row of a requirement none of whose checks was selected."""
    if reason := _inapplicable(requirement, fleet):
        return Row(requirement, Outcome.NOT_APPLICABLE, reason)
    return Row(requirement, Outcome.NOT_COVERED, "not selected in this run" if narrowed else "no check covers it")


def _inapplicable(requirement: Requirement, fleet: Fleet | None, needs: Iterable[Capability] = ()) -> str:
    verdict = requirement.unavailable(fleet, needs) if fleet else None
    return verdict.observed if verdict and verdict.outcome is Outcome.NOT_APPLICABLE else ""


def _as_violation(row: Row, regions: Sequence[str], nodes: Collection[str]) -> Violation:
    telling = row.telling
    if telling is None:
        return Violation(row.requirement)
    return locate(row.requirement, telling.layer, telling.subjects, regions, nodes)


def _explained(row: Row, violated: Sequence[Violation], regions: Sequence[str], nodes: Collection[str]) -> Row:
    if row.verdict not in (Outcome.VIOLATED, Outcome.INCONCLUSIVE):
        return row
    causes = follows_from(_as_violation(row, regions, nodes), violated)
    return replace(row, follows_from=causes)
