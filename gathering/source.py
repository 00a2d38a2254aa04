"""The interface that a live environment and a recording share as sources of facts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from analysis.core.fleet import Fleet
from analysis.diagnosis.partition import Cuts
from provision.progress import Progress
from storage.run_folder import Run


class Source(Protocol):
    """Where the facts of a run come from. The controller opens and closes it; every process may observe.

    Attributes:
        environment: the environment's name.
        title: a few words for the header of the report.
        live: whether checks can reach into the environment, beyond the facts.
    """

    environment: str
    title: str
    live: bool

    def open(self, run: Run, progress: Progress) -> Fleet:
        """Make the environment ready to be observed. Raises ProvisionError; `close` is called even then."""

    def close(self, run: Run) -> None:
        """Take away what `open` made, however far it came. Safe to call twice."""

    def settle(self, family: str, run: Run, fleet: Fleet, cuts: Callable[[], Cuts]) -> None:
        """Wait until what a family shows has settled, before it is gathered.

        Args:
            family: its name.
            run: the run that gathers it.
            fleet: the environment.
            cuts: tells which regions' pods do not reach each other.

        Raises:
            RequirementInconclusive: it cannot settle, and would show nothing.
        """

    def observe(self, family: str, run: Run, fleet: Fleet) -> object:
        """Gather one family of facts, now."""
