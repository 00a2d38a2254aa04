"""The checks selected for a run. Each process that collects writes them to selection/ before any check starts."""

from collections.abc import Sequence
from dataclasses import dataclass

from meshproof.model.errors import MeshproofError
from meshproof.model.fleet import Capability
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import from_json


class SelectionError(MeshproofError):
    """The collected checks cannot run."""


@dataclass(frozen=True)
class SelectedCheck:
    """A check that pytest has collected.

    Attributes:
        requirement: the id in its `requirement` marker, if any.
        needs: the capabilities that its requirement and markers need.
        supplementary: whether the other checks of its requirement suffice without it.
        deselected: whether the command line excluded it.
        families: the fact families that it reads.
        disruptive: whether it injects a fault.
        path: the source file that defines the check.
    """

    nodeid: str
    requirement: str | None
    needs_environment: bool
    needs: frozenset[Capability] = frozenset()
    supplementary: bool = False
    deselected: bool = False
    families: frozenset[str] = frozenset()
    disruptive: bool = False
    path: str = ""


@dataclass(frozen=True)
class Selection:
    """The checks that one process collected, and the error that prevents them from running, if any."""

    checks: tuple[SelectedCheck, ...] = ()
    problem: str | None = None


def read_selection(run: Run, *, deselected: bool = False) -> Sequence[SelectedCheck]:
    """Return the distinct selected (or deselected) checks in collection order.

    Raises:
        SelectionError: a process recorded a selection error.
    """
    checks: dict[str, SelectedCheck] = {}
    for path in sorted(run.selection.glob("*.json")):
        selection = from_json(Selection, path.read_bytes())
        if selection.problem:
            raise SelectionError(selection.problem)
        checks |= {check.nodeid: check for check in selection.checks if check.deselected == deselected}
    return tuple(checks.values())
