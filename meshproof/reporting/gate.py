"""The gate: whether a run passes, given its verdicts, the scope and the waivers (docs/reference/gate.md). No I/O."""

from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from datetime import date

from meshproof.analysis.diagnosis.root_cause import RootCause
from meshproof.model.catalogue import ALL, Requirement
from meshproof.model.decision import decide_outcome
from meshproof.model.formatting import pluralize
from meshproof.model.plan import GateScope, Waiver
from meshproof.model.verdict import Decision, Outcome, Status
from meshproof.reporting.aggregation import CheckResult, RequirementResult, RunResults
from meshproof.reporting.model import format_counts

EXIT_MET = 0
EXIT_VIOLATED = 1
EXIT_INTERRUPTED = 2
EXIT_UNDECIDED = 11
"""A requirement in scope was not verified, or nothing was. pytest itself uses 0 to 5."""

_UNTESTED = (Outcome.NOT_TESTED, Outcome.NOT_COVERED)

WAIVER_LINE = "{status}: {requirement} for objects '{object}', until {expiry}, by {owner}: {reason}"
"""Formats an entry of `waivers` in compliance.json."""


def describe_risk(requirement: Requirement) -> str:
    """Return the harm that an advisory of this requirement risks, and whether it refuses outages."""
    if requirement.refuses_outage:
        return f"{requirement.risk} Database outages are refused until you fix or waive it."
    return requirement.risk


def count_advisories(count: int) -> str:
    """Return "1 advisory" or "2 advisories"; "" for none."""
    return f"{count} {'advisory' if count == 1 else 'advisories'}" if count else ""


@dataclass(frozen=True)
class GateEffect:
    """What a result contributes to the exit code, and why. `reason` can follow "because"; it is "" if all is met."""

    exit_code: int = EXIT_MET
    reason: str = ""

    @property
    def text(self) -> str:
        """Such as "fails the gate because it was measured"; "" without a reason."""
        effect = "fails" if self.exit_code else "does not fail"
        return f"{effect} the gate because {self.reason}" if self.reason else ""


def _has_accepted_finding(check: CheckResult) -> bool:
    return check.gap_reason is None and any(each.status is not Status.UNDECIDED for each in check.decisions)


def _worst(effects: Iterable[GateEffect]) -> GateEffect:
    order = (EXIT_MET, EXIT_UNDECIDED, EXIT_VIOLATED)
    return max(effects, key=lambda each: (order.index(each.exit_code), bool(each.reason)), default=GateEffect())


@dataclass(frozen=True)
class Gate:
    """The decision about one run.

    Attributes:
        level: "must", or "all" to gate on advisories and SHOULD requirements too.
        today: the day (UTC) against which waivers expire.
        requested: the ids and areas given by ``--requirement``; they replace the scope.
        filters: the arguments that limit the run to some of the checks or findings.
    """

    results: RunResults
    level: str
    scope: GateScope
    waivers: tuple[Waiver, ...]
    today: date
    requested: tuple[str, ...] = ()
    filters: tuple[str, ...] = ()

    def in_scope(self, row: RequirementResult) -> bool:
        """Return whether the run has to verify this requirement."""
        return self._in_scope(row.requirement, row.verdict, opt_in=row.opt_in)

    def _in_scope(self, requirement: Requirement, outcome: Outcome, *, opt_in: bool) -> bool:
        if outcome is Outcome.NOT_APPLICABLE:
            return False
        if requirement.id in self.requested:
            return True
        if self.requested and requirement.area not in self.requested:
            return False
        questions = (each.name for each in self.results.questions if requirement.id in each.essential)
        names = (requirement.id, *questions, requirement.area, ALL)
        if self.requested:  # the area counts as included, except for its opt-ins
            is_required = not opt_in or any(name in self.scope.include for name in names)
            return is_required and requirement.id not in self.scope.exclude
        for name in names:
            if name in self.scope.include + self.scope.exclude:
                return name in self.scope.include
        if outcome is Outcome.NOT_COVERED:
            return not self.filters
        return not opt_in

    def _effect(self, decision: Decision, *, in_scope: bool) -> GateEffect:
        """Apply the level and the scope. A violation fails the gate outside the scope too."""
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
        """Return the effect of a check's worst finding. It depends on no other result."""
        if check.is_omitted:
            return GateEffect()
        in_scope = self._in_scope(requirement, check.verdict, opt_in=check.opt_in)
        effect = _worst(self._effect(each, in_scope=in_scope) for each in check.decisions_in(requirement))
        gaps = [each for each in check.findings if each.status is Status.UNDECIDED]
        if gaps and check.violations and effect.exit_code == EXIT_UNDECIDED:  # the verdict states only an advisory
            return replace(effect, reason=f"{effect.reason}: {gaps[0].observed}")
        return effect

    def effect_of(self, row: RequirementResult) -> GateEffect:
        """Return the effect of a requirement's worst check, or that of the checks which it lacks."""
        checks = sorted(row.checks, key=lambda check: check is not row.deciding_check)
        effects = [self.effect_of_check(row.requirement, check) for check in checks]
        if row.partial or all(check.is_omitted for check in checks):
            outcome = Outcome.NOT_COVERED if row.partial else row.verdict
            in_scope = self._in_scope(row.requirement, outcome, opt_in=row.opt_in)
            effects += (self._effect(each, in_scope=in_scope) for each in decide_outcome(outcome, row.requirement))
        return _worst(effects)

    def blocks(self, row: RequirementResult) -> bool:
        """Return whether this requirement fails the gate."""
        return self.effect_of(row).exit_code != EXIT_MET

    def _is_failure(self, row: RequirementResult) -> bool:
        return self.effect_of(row).exit_code == EXIT_VIOLATED

    @property
    def causes(self) -> tuple[RootCause, ...]:
        """The root causes, starting with those that fail the gate or explain a violation that does."""
        failures = {row.requirement.id for row in self.results.rows if self._is_failure(row)}
        causes = (each for each in (self.results.root_cause, *self.results.other_causes) if each)
        return tuple(sorted(causes, key=lambda each: failures.isdisjoint((each.requirement, *each.explains))))

    @property
    def blocking(self) -> tuple[RequirementResult, ...]:
        """The requirements that fail the gate."""
        return tuple(filter(self.blocks, self.results.rows))

    @property
    def unneeded_exclusions(self) -> tuple[str, ...]:
        """The entries of `scope.exclude` that keep only met requirements out of the scope, and so can only hide."""

        def is_unneeded(name: str) -> bool:
            scope = replace(self.scope, exclude=tuple(each for each in self.scope.exclude if each != name))
            added = filter(replace(self, scope=scope).in_scope, self.results.rows)
            return {row.verdict for row in added if not self.in_scope(row)} == {Outcome.MET}

        return () if self.filters else tuple(filter(is_unneeded, self.scope.exclude))

    @property
    def expired(self) -> tuple[Waiver, ...]:
        """Expired waivers. Each fails the gate until it is renewed or removed."""
        return tuple(waiver for waiver in self.waivers if waiver.expiry < self.today)

    def status_of(self, waiver: Waiver) -> str:
        """Return "expired", "applied" or "unused"."""
        if waiver in self.expired:
            return "expired"
        applied = any(waiver in check.waivers for row in self.results.rows for check in row.checks)
        return "applied" if applied else "unused"

    @property
    def waiver_data(self) -> list[dict[str, str]]:
        """The waivers as in compliance.json, each with its status. Those whose checks did not run are omitted."""
        checked = {check.requirement for row in self.results.rows for check in row.checks if check.started}
        return [
            asdict(waiver) | {"expiry": waiver.expiry.isoformat(), "status": self.status_of(waiver)}
            for waiver in self.waivers
            if waiver.requirement in checked or waiver in self.expired
        ]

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
        """EXIT_MET, EXIT_VIOLATED or EXIT_UNDECIDED."""
        if self.expired or any(map(self._is_failure, self.results.rows)):
            return EXIT_VIOLATED
        if self.blocking or not (self.verified or self._has_evaluated_facts):
            return EXIT_UNDECIDED
        return EXIT_MET

    @property
    def _has_evaluated_facts(self) -> bool:
        """Whether a check was met or had findings. A selection of only advisories passes, as in a whole run."""
        checks = (check for row in self.results.rows for check in row.checks)
        return any(check.verdict is Outcome.MET or _has_accepted_finding(check) for check in checks)

    def result(self, exit_code: int) -> str:
        """Return FAILED or INTERRUPTED for a nonzero exit code, INCOMPLETE for a partial result, or else PASSED.

        Outages beyond the default ones are optional. `coverage` counts the requirements that lack only those.
        """
        if exit_code != EXIT_MET:
            return "INTERRUPTED" if exit_code == EXIT_INTERRUPTED else "FAILED"
        untested = (row.deciding_check for row in self.results.rows if row.verdict in _UNTESTED)
        incomplete = self.filters or not all(check and check.needs_all_outages for check in untested)
        return "INCOMPLETE" if incomplete or self.results.with_outcome(Outcome.INCONCLUSIVE) else "PASSED"

    @property
    def coverage(self) -> str:
        """One line: the number of requirements per verdict, and the filters."""
        rows = [row for row in self.results.rows if row.verdict is not Outcome.NOT_APPLICABLE]
        if self.filters:
            rows = [row for row in rows if row.verdict is not Outcome.NOT_COVERED or self.in_scope(row)]
        advisories = [row for row in rows if row.verdict is Outcome.VIOLATED and not self._is_failure(row)]
        parts = (
            f"{self.verified} of {len(rows)} {'selected ' if self.filters else ''}requirements met",
            format_counts(row.verdict for row in rows if row.verdict is not Outcome.MET and row not in advisories),
            count_advisories(len(advisories)),
            pluralize(len(self.expired), "expired waiver") if self.expired else "",
        )
        return ", ".join(filter(None, parts)) + (f" ({' '.join(self.filters)})" if self.filters else "")
