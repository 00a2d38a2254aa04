"""The gate: whether a run passes, given its verdicts, the scope and the waivers (docs/reference/gate.md). No I/O."""

from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, replace
from datetime import date
from itertools import combinations, product

from meshproof.analysis.diagnosis.root_cause import RootCause
from meshproof.model.catalogue import ALL, Requirement
from meshproof.model.decision import decide_outcome
from meshproof.model.formatting import grouped, pluralize
from meshproof.model.plan import GateScope, Waiver
from meshproof.model.subjects import Location
from meshproof.model.verdict import Decision, Outcome, Status
from meshproof.reporting.aggregation import CheckResult, RequirementResult, RunResults
from meshproof.reporting.model import Mark, MarkEntry, format_labels, label_verdict

EXIT_MET = 0
EXIT_VIOLATED = 1
EXIT_INTERRUPTED = 2
EXIT_UNDECIDED = 11
"""A requirement in scope was not verified, or nothing was. pytest itself uses 0 to 5."""

_UNTESTED = (Outcome.NOT_TESTED, Outcome.NOT_COVERED)

WAIVER_LINE = "{status}: {requirement} for objects '{object}', until {expiry}, by {owner}: {reason}"
"""Formats an entry of `waivers` in compliance.json."""


def describe_risk(requirement: Requirement) -> str:
    """Return the text on the risk of violating a requirement, with a note if a violation blocks database outages."""
    if requirement.refuses_outage:
        return f"{requirement.risk} Database outages are refused until you fix or waive it."
    return requirement.risk


@dataclass(frozen=True)
class GateEffect:
    """What a result contributes to the run's exit code, and why. `reason` is a clause, or "" if all is met."""

    exit_code: int = EXIT_MET
    reason: str = ""

    @property
    def text(self) -> str:
        """The effect as a phrase, such as "fails the gate because the run observed the failure"; or ""."""
        effect = "fails" if self.exit_code else "does not fail"
        return f"{effect} the gate because {self.reason}" if self.reason else ""


def _has_evaluated_facts(check: CheckResult) -> bool:
    """Return whether a check had facts to judge: it is met, or has a violation, an advisory or a waived finding.

    An unmet check with a `gap_reason`, such as a missing permission, does not count.
    """
    if check.verdict is Outcome.MET:
        return True
    if check.gap_reason is not None:
        return False
    return any(decision.status is not Status.UNDECIDED for decision in check.decisions)


def _lacks_only_all_outages(row: RequirementResult) -> bool:
    check = row.deciding_check
    return check is not None and check.needs_all_outages


def _worst(effects: Iterable[GateEffect]) -> GateEffect:
    order = (EXIT_MET, EXIT_UNDECIDED, EXIT_VIOLATED)
    return max(effects, key=lambda effect: (order.index(effect.exit_code), bool(effect.reason)), default=GateEffect())


def _mark_of(decision: Decision, effect: GateEffect) -> Mark:
    if effect.exit_code:
        return "failed" if effect.exit_code == EXIT_VIOLATED else "undecided"
    return "advisory" if decision.status is Status.ADVISORY else "neutral"


def _mark_entries(mark: Mark, location: Location) -> list[MarkEntry]:
    """Return the entries that give `mark`, such as "failed", to each region or pair of regions in `location`.

    There are no entries per node, so that their number does not grow with the size of the clusters.
    """
    sources, targets = ({place.region for place in end} for end in (location.places, location.targets))
    groups = [{region} for region in sources | targets]
    if sources and targets:
        groups = list(map(set, product(sources, targets)))
    elif location.is_link and len(sources) > 1:
        groups = list(map(set, combinations(sources, 2)))
    outage = location.outage.name if location.outage else ""
    return [MarkEntry(mark=mark, regions=tuple(group), outage=outage) for group in sorted(map(sorted, groups)) or [[]]]


@dataclass(frozen=True)
class Gate:
    """The decision whether a run passes, from its verdicts, the scope and the waivers.

    Attributes:
        level: "must", or "all" to gate on advisories and SHOULD requirements too.
        today: the day (UTC) against which waivers expire.
        requested: the ids and areas given by ``--requirement``; they replace the scope.
        filters: the arguments that limit the run to some of the checks or findings.
        mandatory: the requirement ids that are in scope whatever the environment file and the command line say.
    """

    results: RunResults
    level: str
    scope: GateScope
    waivers: tuple[Waiver, ...]
    today: date
    requested: tuple[str, ...] = ()
    filters: tuple[str, ...] = ()
    mandatory: tuple[str, ...] = ()

    def in_scope(self, row: RequirementResult) -> bool:
        """Return whether the run has to verify this requirement."""
        return self._in_scope(row.requirement, row.verdict, opt_in=row.opt_in)

    def _in_scope(self, requirement: Requirement, outcome: Outcome, *, opt_in: bool) -> bool:
        if outcome is Outcome.NOT_APPLICABLE:
            return False
        if requirement.id in (*self.requested, *self.mandatory):
            return True
        if self.requested:
            return self._is_in_requested_area(requirement, opt_in=opt_in)
        for name in self._names_of(requirement):
            if name in self.scope.include:
                return True
            if name in self.scope.exclude:
                return False
        if outcome is Outcome.NOT_COVERED:
            return not self.filters
        return not opt_in

    def _is_in_requested_area(self, requirement: Requirement, *, opt_in: bool) -> bool:
        """Return whether `--requirement` names a requirement's area, and the scope does not leave it out."""
        if requirement.area not in self.requested:
            return False
        if requirement.id in self.scope.exclude:
            return False
        if opt_in:
            return any(name in self.scope.include for name in self._names_of(requirement))
        return True

    def _names_of(self, requirement: Requirement) -> tuple[str, ...]:
        """Return a requirement's names in `scope`, the most specific first: its id, questions, area and `ALL`."""
        questions = (question.name for question in self.results.questions if requirement.id in question.essential)
        return (requirement.id, *questions, requirement.area, ALL)

    def _effect(self, decision: Decision, *, in_scope: bool) -> GateEffect:
        """Return the exit code that a finding's `Decision` calls for, with the reason.

        A missing fact fails the run only if its requirement is `in_scope`. A violation fails it outside the scope too.
        """
        status = decision.status
        if status is Status.WAIVED:
            return GateEffect(EXIT_MET, decision.reason)
        if status.is_gap and not in_scope:
            return GateEffect(EXIT_MET, "the requirement is not in scope")
        code = EXIT_UNDECIDED if status.is_gap else EXIT_VIOLATED
        if not status.is_advisory:
            return GateEffect(code, decision.reason)
        if self.level == "all":
            return GateEffect(code, "--gate all includes advisories")
        return GateEffect(EXIT_MET, decision.reason)

    def effect_of_check(self, requirement: Requirement, check: CheckResult) -> GateEffect:
        """Return what a check's worst finding contributes to the exit code, regardless of other checks."""
        if check.is_omitted:
            return GateEffect()
        effects = {
            decision: self._effect_in_check(decision, requirement, check)
            for decision in check.decisions_in(requirement)
        }
        effect = _worst(effects.values())
        if effect.exit_code != EXIT_UNDECIDED or not check.violations:
            return effect
        # The verdict states only an advisory, so the reason has to name the gap that fails the gate.
        gaps = [finding for finding in check.findings if finding.decision and effects[finding.decision].exit_code]
        if not gaps:
            return effect
        return replace(effect, reason=f"{effect.reason}: {gaps[0].observed}")

    def _effect_in_check(self, decision: Decision, requirement: Requirement, check: CheckResult) -> GateEffect:
        if decision.opt_in and check.supplementary:
            return GateEffect()
        in_scope = self._in_scope(requirement, check.verdict, opt_in=check.opt_in or decision.opt_in)
        return self._effect(decision, in_scope=in_scope)

    def effect_of(self, row: RequirementResult) -> GateEffect:
        """Return what a requirement contributes to the exit code: the worst effect of its checks, run or missing."""
        checks = sorted(row.checks, key=lambda check: check is not row.deciding_check)
        effects = [self.effect_of_check(row.requirement, check) for check in checks]
        if row.partial:
            effects += self._effects_of_outcome(row, Outcome.NOT_COVERED)
        elif all(check.is_omitted for check in checks):
            effects += self._effects_of_outcome(row, row.verdict)
        return _worst(effects)

    def _effects_of_outcome(self, row: RequirementResult, outcome: Outcome) -> list[GateEffect]:
        in_scope = self._in_scope(row.requirement, outcome, opt_in=row.opt_in)
        return [self._effect(decision, in_scope=in_scope) for decision in decide_outcome(outcome, row.requirement)]

    def marks_of(self, row: RequirementResult) -> tuple[MarkEntry, ...]:
        """Return the regions and outages in which a requirement fails the gate, has an advisory or is waived.

        Reports choose their colours from these entries.
        """
        checks = (check for check in row.checks if not check.is_omitted)
        marks = [entry for check in checks for entry in self._marks_of_check(row.requirement, check)]
        if self.blocks(row) and all(entry.mark in ("advisory", "neutral") for entry in marks):  # it lacks a check
            marks.append(MarkEntry(mark="undecided"))
        return tuple(dict.fromkeys(marks))

    def _marks_of_check(self, requirement: Requirement, check: CheckResult) -> Iterator[MarkEntry]:
        of_violations = grouped((violation.finding.decision, violation.location) for violation in check.violations)
        violated = {violation.location for violation in check.violations}
        of_gaps = [location for location in check.locations if location not in violated]
        for decision in check.decisions_in(requirement):
            mark = _mark_of(decision, self._effect_in_check(decision, requirement, check))
            if mark == "neutral" and decision.status is not Status.WAIVED:
                continue
            for location in of_violations.get(decision) or of_gaps or [Location()]:
                yield from _mark_entries(mark, location)

    def blocks(self, row: RequirementResult) -> bool:
        """Return whether this requirement fails the gate."""
        return self.effect_of(row).exit_code != EXIT_MET

    def _is_failure(self, row: RequirementResult) -> bool:
        return self.effect_of(row).exit_code == EXIT_VIOLATED

    @property
    def causes(self) -> tuple[RootCause, ...]:
        """The root causes, starting with those that fail the gate or explain a violation that does."""
        failures = {row.requirement.id for row in self.results.rows if self._is_failure(row)}
        causes = filter(None, (self.results.root_cause, *self.results.other_causes))
        return tuple(sorted(causes, key=lambda cause: failures.isdisjoint((cause.requirement, *cause.explains))))

    @property
    def blocking(self) -> tuple[RequirementResult, ...]:
        """The requirements that fail the gate."""
        return tuple(filter(self.blocks, self.results.rows))

    @property
    def unneeded_exclusions(self) -> tuple[str, ...]:
        """The entries of `scope.exclude` that exclude only met requirements; () if the run has `filters`.

        Such an entry has no use now, and can hide missing facts in a later run.
        """
        if self.filters:
            return ()
        return tuple(filter(self._excludes_only_met, self.scope.exclude))

    def _excludes_only_met(self, name: str) -> bool:
        others = tuple(other for other in self.scope.exclude if other != name)
        wider = replace(self, scope=replace(self.scope, exclude=others))
        outside = [row for row in self.results.rows if not self.in_scope(row)]
        verdicts = {row.verdict for row in outside if wider.in_scope(row)}
        return verdicts == {Outcome.MET}

    @property
    def expired(self) -> tuple[Waiver, ...]:
        """Expired waivers. Each fails the gate until it is renewed or removed."""
        return tuple(waiver for waiver in self.waivers if waiver.expiry < self.today)

    def status_of(self, waiver: Waiver) -> str:
        """Return a waiver's status in this run: "expired", "applied" or "unused"."""
        if waiver in self.expired:
            return "expired"
        applied = any(waiver in check.waivers for check in self.results.checks)
        return "applied" if applied else "unused"

    @property
    def waiver_data(self) -> list[dict[str, str]]:
        """The waivers as in compliance.json, each with its status. Those whose checks did not run are omitted."""
        checked = {check.requirement for check in self.results.checks if check.started}
        data = []
        for waiver in self.waivers:
            if waiver.requirement in checked or waiver in self.expired:
                data.append(asdict(waiver) | {"expiry": waiver.expiry.isoformat(), "status": self.status_of(waiver)})
        return data

    @property
    def verified(self) -> int:
        """The number of requirements that are met."""
        return len(self.results.with_outcome(Outcome.MET))

    @property
    def applicable(self) -> int:
        """The number of requirements that apply to the declared design."""
        return len(self.results.rows) - len(self.results.with_outcome(Outcome.NOT_APPLICABLE))

    @property
    def exit_code(self) -> int:
        """The run's exit code: 0 if it passes, 1 for a violation or an expired waiver, 11 for a missing verdict."""
        if self.expired:
            return EXIT_VIOLATED
        if any(map(self._is_failure, self.results.rows)):
            return EXIT_VIOLATED
        if self.blocking:
            return EXIT_UNDECIDED
        if self.verified or any(map(_has_evaluated_facts, self.results.checks)):
            return EXIT_MET
        return EXIT_UNDECIDED

    def result(self, exit_code: int) -> str:
        """Return FAILED or INTERRUPTED for a nonzero exit code, INCOMPLETE for a partial result, or else PASSED.

        A requirement that is untested only for lack of `--outages all` does not make the result INCOMPLETE, but
        `coverage` counts it.
        """
        if exit_code == EXIT_INTERRUPTED:
            return "INTERRUPTED"
        if exit_code != EXIT_MET:
            return "FAILED"
        if self.filters or self.results.with_outcome(Outcome.INCONCLUSIVE):
            return "INCOMPLETE"
        untested = [row for row in self.results.rows if row.verdict in _UNTESTED]
        return "PASSED" if all(map(_lacks_only_all_outages, untested)) else "INCOMPLETE"

    @property
    def coverage(self) -> str:
        """One line that counts the requirements that fail the gate or, if none does, those with each verdict."""
        rows = list(filter(self._is_counted, self.results.rows))
        total = f"{len(rows)} {'selected requirements' if self.filters else 'requirements'}"
        if violated := sum(map(self._is_failure, rows)):
            parts = [f"{violated} of {total} violated"]
        elif undecided := sum(map(self.blocks, rows)):  # others may be unverified too, without failing the gate
            parts = [f"{undecided} of {total} could not be verified", f"{self.verified} met"]
        else:
            unmet = [row for row in rows if row.verdict is not Outcome.MET]
            labels = format_labels(label_verdict(row.verdict, self.marks_of(row)) for row in unmet)
            parts = [f"{self.verified} of {total} met", labels]
        if self.expired:
            parts.append(pluralize(len(self.expired), "expired waiver"))
        counts = ", ".join(filter(None, parts))
        return f"{counts} ({' '.join(self.filters)})" if self.filters else counts

    def _is_counted(self, row: RequirementResult) -> bool:
        """Return whether a requirement counts in the coverage: if it applies, and is selected or in scope."""
        if self.filters and row.verdict is Outcome.NOT_COVERED:
            return self.in_scope(row)
        return row.verdict is not Outcome.NOT_APPLICABLE
