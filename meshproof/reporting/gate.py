"""The gate: whether a run passes, given its verdicts, the scope and the waivers (docs/reference/gate.md). No I/O."""

from dataclasses import asdict, dataclass, replace
from datetime import date

from meshproof.analysis.diagnosis.root_cause import RootCause
from meshproof.model.catalogue import ALL, Level
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import GateScope, Waiver
from meshproof.model.verdict import Outcome, met_controls
from meshproof.reporting.aggregation import RequirementResult, RunResults
from meshproof.reporting.model import format_counts

EXIT_MET = 0
EXIT_VIOLATED = 1
EXIT_INTERRUPTED = 2
EXIT_UNDECIDED = 11
"""A requirement in scope was not verified, or nothing was. pytest itself uses 0 to 5."""

_UNTESTED = (Outcome.NOT_TESTED, Outcome.NOT_COVERED)

WAIVER_LINE = "{status}: {requirement} for objects '{object}', until {expiry}, by {owner}: {reason}"
"""Formats an entry of `waivers` in compliance.json."""

EXCLUSIONS_LINE = "scope.exclude no longer needs {}; until you remove that, an inconclusive verdict passes the gate"


def is_advisory(row: RequirementResult, results: RunResults) -> bool:
    """Return whether a requirement is violated without a ground to fail the default gate."""
    if row.verdict is not Outcome.VIOLATED:
        return False
    if any(each.finding.advisory is False for check in row.checks for each in check.violations):
        return False
    only_risks = row.deciding_check is not None and row.deciding_check.advisory
    return row.requirement.level is Level.SHOULD or only_risks or bool(_overruling(row, results))


def describe_risk(row: RequirementResult, results: RunResults) -> str:
    """Return the harm that an advisory risks, and the measurements that overrule it; "" for any other result."""
    if not is_advisory(row, results):
        return ""
    met = _overruling(row, results)
    return row.requirement.risk + (f" The traffic works now ({format_list(met)})." if met else "")


def count_advisories(count: int) -> str:
    """Return "1 advisory" or "2 advisories"; "" for none."""
    return f"{count} {'advisory' if count == 1 else 'advisories'}" if count else ""


def _overruling(row: RequirementResult, results: RunResults) -> list[str]:
    return met_controls(row.requirement.overruled_by, {each.requirement.id: each.verdict for each in results.rows})


def _has_gaps(row: RequirementResult) -> bool:
    """Return whether a violated requirement would be undecided without its violations."""
    return any(
        check.verdict is Outcome.INCONCLUSIVE
        or (check.verdict is Outcome.NOT_TESTED and not check.opt_in)
        or (check.advisory and check.has_gaps)
        for check in row.checks
    )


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
        requirement = row.requirement
        if row.verdict is Outcome.NOT_APPLICABLE:
            return False
        questions = (each.name for each in self.results.questions if requirement.id in each.essential)
        names = (requirement.id, *questions, requirement.area, ALL)
        if self.requested:
            by_area = requirement.area in self.requested and requirement.id not in self.scope.exclude
            required = not row.opt_in or any(name in self.scope.include for name in names)
            return (by_area and required) or requirement.id in self.requested
        for name in names:
            if name in self.scope.include + self.scope.exclude:
                return name in self.scope.include
        return not self.filters if row.verdict is Outcome.NOT_COVERED else not row.opt_in

    def blocks(self, row: RequirementResult) -> bool:
        """Return whether this requirement fails the gate. A violation does so outside the scope too."""
        must_be_decided = self.level == "all" or (row.requirement.level is Level.MUST and not row.only_advisory_gaps)
        return self._is_failure(row) or (must_be_decided and self._is_undecided(row) and self.in_scope(row))

    def _is_failure(self, row: RequirementResult) -> bool:
        return row.verdict is Outcome.VIOLATED and (self.level == "all" or not is_advisory(row, self.results))

    def _is_undecided(self, row: RequirementResult) -> bool:
        if row.verdict is Outcome.VIOLATED:  # an advisory must not hide that the rest is unknown
            return _has_gaps(row) and not _overruling(row, self.results)
        return row.verdict in (Outcome.INCONCLUSIVE, *_UNTESTED)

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
        return EXIT_UNDECIDED if self.blocking or not self.verified else EXIT_MET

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
