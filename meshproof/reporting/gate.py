"""The gate: whether a run passes, given its verdicts, the scope and the waivers (docs/reference/gate.md). No I/O."""

from dataclasses import asdict, dataclass, replace
from datetime import date

from meshproof.model.catalogue import ALL, Level, Requirement
from meshproof.model.formatting import pluralize
from meshproof.model.plan import GateScope, Waiver
from meshproof.model.verdict import Outcome
from meshproof.reporting.aggregation import RequirementResult, RunResults
from meshproof.reporting.model import format_counts

EXIT_MET = 0
EXIT_VIOLATED = 1
EXIT_INTERRUPTED = 2
EXIT_UNDECIDED = 11
"""A requirement in scope was not verified, or nothing was. pytest itself uses 0 to 5."""

_UNTESTED = (Outcome.NOT_TESTED, Outcome.NOT_COVERED)

WAIVER_LINE = "{status}: {requirement} for {object}, until {expiry}, by {owner}: {reason}"
"""Formats an entry of `waivers` in compliance.json."""

EXCLUSIONS_LINE = "scope.exclude no longer needs {}; until you remove that, an inconclusive verdict passes the gate"


@dataclass(frozen=True)
class Gate:
    """The decision about one run.

    Attributes:
        level: "must", or "all" to gate on SHOULD requirements too.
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
        unverified = row.verdict in (Outcome.INCONCLUSIVE, *_UNTESTED) and self.in_scope(row)
        return self._gates(row.requirement) and (unverified or row.verdict is Outcome.VIOLATED)

    def _gates(self, requirement: Requirement) -> bool:
        return self.level == "all" or requirement.level is Level.MUST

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
        if self.expired or any(row.verdict is Outcome.VIOLATED for row in self.blocking):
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
        parts = (
            f"{self.verified} of {len(rows)} {'selected ' if self.filters else ''}requirements met",
            format_counts(row.verdict for row in rows if row.verdict is not Outcome.MET),
            pluralize(len(self.expired), "expired waiver") if self.expired else "",
        )
        return ", ".join(filter(None, parts)) + (f" ({' '.join(self.filters)})" if self.filters else "")
