"""Give observations the marks that the gate decided. Nothing else on the page chooses a colour."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Self

from meshproof.model.verdict import Outcome
from meshproof.reporting.model import Compliance, Mark, MarkEntry, RequirementEntry, worst_mark

_TESTED = (Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE, Outcome.WAIVED)


@dataclass(frozen=True)
class Observation:
    """A measured value to show in the HTML report, before it gets a colour.

    Attributes:
        deviates: a probe was lost, or a value is not the planned one. A check may still accept that.
        incomplete: some of its probes have no result.
    """

    text: str
    detail: str = ""
    deviates: bool = False
    incomplete: bool = False


@dataclass(frozen=True)
class Cell:
    """A value in the HTML report: its `text`, the `mark` that sets its colour, and its tooltip (`detail`)."""

    mark: Mark
    text: str
    detail: str = ""


@dataclass(frozen=True)
class Decisions:
    """The results of the requirements that decide the colours of one figure or matrix in the HTML report."""

    rows: tuple[RequirementEntry, ...]

    @classmethod
    def of(cls, compliance: Compliance, ids: Collection[str]) -> Self:
        """Select the results of the requirements `ids` from a run, leaving out those that were not tested."""
        return cls(tuple(row for row in compliance.requirements if row.id in ids and row.verdict in _TESTED))

    def without(self, identifier: str) -> Self:
        """Return a copy without the result of the requirement `identifier`."""
        return type(self)(tuple(row for row in self.rows if row.id != identifier))

    @property
    def mark(self) -> Mark:
        """The worst mark ("failed" to "ok") among these requirements; "neutral" if there are none."""
        return worst_mark(row.mark for row in self.rows)

    @property
    def worst(self) -> RequirementEntry | None:
        """The first of these requirements that has the worst mark; None if there are none."""
        return next((row for row in self.rows if row.mark == self.mark), None)

    def marks_at(self, regions: Collection[str] = (), outage: str = "") -> list[MarkEntry]:
        """Return the marks ("failed" etc.) of the findings in `regions` or, if it is given, in `outage`.

        A finding that names no region applies to all regions, and one that names no outage to all outages.
        """
        marks = [entry for row in self.rows for entry in row.marks]
        if outage:
            return [entry for entry in marks if entry.outage in ("", outage)]
        return [entry for entry in marks if set(entry.regions).issubset(regions)]

    def has_finding_about(self, regions: Collection[str]) -> bool:
        """Return whether a finding names exactly `regions`: one region, or the two ends of a link."""
        return any(set(entry.regions) == set(regions) for entry in self.marks_at(regions))

    def cell(self, observed: Observation, regions: Collection[str] = (), outage: str = "") -> Cell:
        """Return a table cell for a measured value, coloured by the findings in `regions` or `outage`.

        A deviation that is waived, or that has no finding, gets the mark "neutral".
        """
        marks = {entry.mark for entry in self.marks_at(regions, outage)}
        return Cell(self._mark_of(observed, marks), observed.text, observed.detail)

    def _mark_of(self, observed: Observation, marks: Collection[Mark]) -> Mark:
        if observed.deviates:
            return worst_mark(marks)
        if not observed.incomplete:
            return "ok" if self.rows and not marks else "neutral"  # a finding can rest on more than this value
        if "undecided" in marks:
            return "undecided"
        return "ok" if observed.text and self.mark == "ok" else "neutral"
