"""Give a failed measurement the cause that other facts of the run show."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Protocol

from meshproof.judge.diagnosis.root_cause import LocatedFinding
from meshproof.model.advice import Fix
from meshproof.model.verdict import Finding


class Clue(Protocol):
    """What several fact families show together, and no single check sees."""

    def explain(self, requirement: str, located: LocatedFinding) -> Finding | None:
        """Return a finding of `requirement` with this clue as its cause; None if the clue is not about it."""


def with_clues(requirement: str, located: LocatedFinding, clues: Iterable[Clue]) -> LocatedFinding:
    """Return a finding as the first fitting clue explains it; unchanged if none fits, or if its cause is known."""
    finding = located.finding
    if finding.setting or finding.state or isinstance(finding.advice, Fix):
        return located
    if finding.correction and not finding.correction.is_inferred:
        return located
    explained = filter(None, (clue.explain(requirement, located) for clue in clues))
    return replace(located, finding=next(explained, finding))
