"""The checks selected for a run. Each process that collects writes them to selection/ before any check starts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from analysis.core.fleet import Capability
from storage.run_folder import Run
from storage.serialization import from_json


class SelectionError(Exception):
    """The collected checks cannot run."""


@dataclass(frozen=True)
class SelectedCheck:
    """One test that was collected.

    Attributes:
        requirement: the id it speaks about; None for a test that judges no requirement.
        needs: what the environment must offer, in the words of its requirement and of its own marks.
        supplementary: the other checks of its requirement suffice without it.
        deselected: it was collected, and the command line left it out.
    """

    nodeid: str
    requirement: str | None
    needs_environment: bool
    needs: frozenset[Capability] = frozenset()
    supplementary: bool = False
    deselected: bool = False


@dataclass(frozen=True)
class Selection:
    """All that one process collected; `problem` tells why nothing of it can run."""

    checks: tuple[SelectedCheck, ...] = ()
    problem: str | None = None


def read_selection(run: Run, *, deselected: bool = False) -> Sequence[SelectedCheck]:
    """The checks that are to run, or else the deselected ones, each once and in order.

    Raises:
        SelectionError: a process found that what it collected cannot run.
    """
    checks: dict[str, SelectedCheck] = {}
    for path in sorted(run.selection.glob("*.json")):
        selection = from_json(Selection, path.read_bytes())
        if selection.problem:
            raise SelectionError(selection.problem)
        checks |= {check.nodeid: check for check in selection.checks if check.deselected == deselected}
    return tuple(checks.values())
