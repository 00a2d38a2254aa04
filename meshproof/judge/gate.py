"""The gate: whether a run passes, given its verdicts, the scope and the waivers (docs/reference/gate.md). No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import date

from meshproof.judge.diagnosis.root_cause import RootCause
from meshproof.judge.results import CheckResult, RequirementResult, RunResults
from meshproof.model.catalogue import ALL, Requirement
from meshproof.model.decision import decide_outcome
from meshproof.model.plan import GateScope, Waiver
from meshproof.model.verdict import Decision, Outcome, Status

EXIT_MET = 0
EXIT_VIOLATED = 1
EXIT_INTERRUPTED = 2
EXIT_UNDECIDED = 11
"""A requirement in scope was not verified, or nothing was. pytest itself uses 0 to 5."""

_UNTESTED = (Outcome.NOT_TESTED, Outcome.NOT_COVERED)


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
    if check.outcome is Outcome.MET:
        return True
    if check.gap_reason is not None:
        return False
    return any(decision.status is not Status.UNDECIDED for decision in check.decisions)


def _lacks_only_all_outages(row: RequirementResult) -> bool:
    check = row.deciding_check
    return check is not None and check.verdict.needs_all_outages


def _worst(effects: Iterable[GateEffect]) -> GateEffect:
    order = (EXIT_MET, EXIT_UNDECIDED, EXIT_VIOLATED)
    return max(effects, key=lambda effect: (order.index(effect.exit_code), bool(effect.reason)), default=GateEffect())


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
            decision: self.effect_in_check(decision, requirement, check) for decision in check.decisions_in(requirement)
        }
        effect = _worst(effects.values())
        if effect.exit_code != EXIT_UNDECIDED or not check.violations:
            return effect
        # The verdict states only an advisory, so the reason has to name the gap that fails the gate.
        gaps = [finding for finding in check.findings if finding.decision and effects[finding.decision].exit_code]
        if not gaps:
            return effect
        return replace(effect, reason=f"{effect.reason}: {gaps[0].observed}")

    def effect_in_check(self, decision: Decision, requirement: Requirement, check: CheckResult) -> GateEffect:
        """Return what one of a check's decisions contributes to the exit code."""
        if decision.opt_in and check.supplementary:
            return GateEffect()
        in_scope = self._in_scope(requirement, check.outcome, opt_in=check.verdict.opt_in or decision.opt_in)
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

    def blocks(self, row: RequirementResult) -> bool:
        """Return whether this requirement fails the gate."""
        return self.effect_of(row).exit_code != EXIT_MET

    def is_failure(self, row: RequirementResult) -> bool:
        """Return whether this requirement fails the gate with a violation, and not for lack of facts."""
        return self.effect_of(row).exit_code == EXIT_VIOLATED

    @property
    def causes(self) -> tuple[RootCause, ...]:
        """The root causes, starting with those that fail the gate or explain a violation that does."""
        failures = {row.requirement.id for row in self.results.rows if self.is_failure(row)}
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
        if any(map(self.is_failure, self.results.rows)):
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
