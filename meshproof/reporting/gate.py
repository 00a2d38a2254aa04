"""The gate: whether a run passes, given its verdicts, the scope and the waivers (docs/reference/gate.md). No I/O."""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict, dataclass, replace
from datetime import date

from meshproof.model.catalogue import ALL, Level, Requirement
from meshproof.model.formatting import pluralize
from meshproof.model.plan import GateScope, Waiver
from meshproof.model.verdict import Outcome
from meshproof.reporting.aggregation import RequirementResult, RunResults

EXIT_MET = 0
EXIT_VIOLATED = 1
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
        narrowed: the command line selects only some of the checks.
    """

    results: RunResults
    level: str
    scope: GateScope
    waivers: tuple[Waiver, ...]
    today: date
    requested: tuple[str, ...] = ()
    narrowed: bool = False

    def in_scope(self, row: RequirementResult) -> bool:
        """Return whether the run has to verify this requirement."""
        requirement = row.requirement
        if row.verdict is Outcome.NOT_APPLICABLE:
            return False
        if self.requested:
            by_area = requirement.area in self.requested and requirement.id not in self.scope.exclude
            return by_area or requirement.id in self.requested
        for name in (requirement.id, requirement.area, ALL):
            if name in self.scope.include + self.scope.exclude:
                return name in self.scope.include
        return not self.narrowed if row.verdict is Outcome.NOT_COVERED else not row.opt_in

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
    def untested_in_scope(self) -> tuple[RequirementResult, ...]:
        """The requirements that fail the gate although no test has failed."""
        return tuple(row for row in self.blocking if row.verdict in _UNTESTED)

    @property
    def unneeded_exclusions(self) -> tuple[str, ...]:
        """The entries of `scope.exclude` that keep only met requirements out of the scope, and so can only hide."""

        def is_unneeded(name: str) -> bool:
            scope = replace(self.scope, exclude=tuple(each for each in self.scope.exclude if each != name))
            added = filter(replace(self, scope=scope).in_scope, self.results.rows)
            return {row.verdict for row in added if not self.in_scope(row)} == {Outcome.MET}

        return () if self.narrowed else tuple(filter(is_unneeded, self.scope.exclude))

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
        """The waivers as in compliance.json, each with its status."""
        return [
            asdict(waiver) | {"expiry": waiver.expiry.isoformat(), "status": self.status_of(waiver)}
            for waiver in self.waivers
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
        """Return FAILED for a nonzero exit code, INCOMPLETE if a requirement is undecided, and otherwise PASSED.

        Outages beyond the default ones are optional. `coverage` counts the requirements that lack only those.
        """
        if exit_code != EXIT_MET:
            return "FAILED"
        untested = (row.deciding_check for row in self.results.rows if row.verdict in _UNTESTED)
        incomplete = not all(check and check.needs_all_outages for check in untested)
        return "INCOMPLETE" if incomplete or self.results.with_outcome(Outcome.INCONCLUSIVE) else "PASSED"

    @property
    def coverage(self) -> str:
        """One line: how many requirements were verified, and what would enable the rest."""
        parts = [f"{self.verified} of {self.applicable} verified"]
        for outcome in (Outcome.VIOLATED, Outcome.INCONCLUSIVE, Outcome.WAIVED):
            if rows := self.results.with_outcome(outcome):
                advisory = sum(not self._gates(row.requirement) for row in rows)
                parts.append(f"{len(rows)} {outcome.value}" + (f" ({advisory} SHOULD)" if advisory else ""))
        if self.untested_in_scope:
            parts.append(f"{len(self.untested_in_scope)} in scope but not tested")
        if self.expired:
            parts.append(pluralize(len(self.expired), "expired waiver"))
        # A reason is "STEP" or "STEP: detail".
        steps = Counter(row.reason.partition(": ")[0] for row in self.results.rows if row.verdict in _UNTESTED)
        rest = ", ".join(f"{number} ({step})" for step, number in steps.most_common())
        return ", ".join(parts) + (f". Not tested: {rest}." if rest else ".")
