"""The interface that a live environment and a recording share as sources of facts."""

from collections.abc import Collection, Iterable
from typing import Protocol

from meshproof.model.fleet import Fleet
from meshproof.provision.errors import ProvisionError
from meshproof.provision.progress import Progress
from meshproof.storage.run_folder import Run


class Source(Protocol):
    """A source of facts. The controller opens and closes it; any process may call `observe`.

    Attributes:
        environment: the environment name.
        title: a short description for the session header.
        live: whether checks can access the clusters.
    """

    environment: str
    title: str
    live: bool

    def open(self, run: Run, progress: Progress) -> Fleet:
        """Set up the environment. Raises ProvisionError; `close` is called even then."""

    def close(self, run: Run) -> None:
        """Undo `open`, even if it failed midway. Idempotent."""

    def left_behind(self) -> Iterable[str]:
        """Describe what remains after `close`, each with the command that removes it."""

    def failure(self) -> ProvisionError | None:
        """Return the error if the environment has ceased to exist since `open`, as a lab can. Sends no request."""

    def cancel(self) -> None:
        """Make the observers that are running in this process fail soon. Their cleanup still works."""

    def settle(self, family: str, run: Run, fleet: Fleet) -> None:
        """Wait until what a fact family describes, such as the database, is stable enough to be observed.

        Raises:
            RequirementInconclusive: a network policy denies the clients of the database.
        """

    def probe_denial(self, run: Run, fleet: Fleet) -> str:
        """Return the network policy that denies the probes, so that a healthy mesh would appear broken, or ""."""

    def prepare_repetition(self, names: Collection[str], run: Run, fleet: Fleet) -> None:
        """Prepare for gathering these families again, after the clusters have changed."""

    def observe(self, family: str, run: Run, fleet: Fleet) -> object:
        """Gather one fact family, bypassing the cache."""

    def observe_again(self, family: str, run: Run, fleet: Fleet) -> object:
        """Return a fact family as it is now, without reusing measurements, waiting, or writing to the database."""
