"""The fact cache: each family is gathered once, under a file lock, and every process reads it from the run folder.

`prefetch` normally holds the locks from the start. A family that it did not foresee is gathered on first use.
"""

import gc
from collections.abc import Iterable
from concurrent.futures import CancelledError
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Any

from meshproof.analysis.diagnosis.partition import Partitions, find_partitions
from meshproof.gathering.source import Source
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.fleet import Fleet
from meshproof.probes.observers.observer import families, predecessors
from meshproof.storage.facts import GATHERING, facts_file, read_facts, read_failure, write_facts, write_failure
from meshproof.storage.locks import lock_file
from meshproof.storage.run_folder import Run


class FactCache:
    """The facts of a run, stored as one JSON file per family and gathered at most once.

    Failures are cached too: every check that needs the family is inconclusive with the same error.
    """

    def __init__(self, source: Source, run: Run, fleet: Fleet) -> None:
        self._source = source
        self._run = run
        self._fleet = fleet
        self._folder = run.facts
        self._loaded: dict[str, object] = {}
        self.cancelled = False

    def file(self, family: str) -> Path:
        """Return the path of a family's file."""
        return facts_file(self._folder, family)

    def read(self, family: str) -> Any:
        """Return a family, gathering it if necessary. Raises RequirementInconclusive if that fails."""
        if family not in self._loaded:
            path, failure = self.file(family), self._failure_file(family)
            with self.lock(family):
                if not (path.exists() or failure.exists()):
                    self.await_predecessors(family)
                    self.gather(family)
            if family not in self._loaded:
                if not path.exists():
                    raise read_failure(failure)
                self._loaded[family] = read_facts(path, families()[family].kind)
                gc.freeze()  # facts live until exit; spare the collector from scanning them repeatedly
        return self._loaded[family]

    def lock(self, family: str) -> AbstractContextManager[object]:
        """Return the lock that is held while a family is pending or being gathered."""
        return lock_file(self._folder / f".{family}.lock")

    def await_families(self, names: Iterable[str]) -> None:
        """Wait for those of the families that are pending or being gathered."""
        for family in names:
            with self.lock(family):
                pass

    def await_predecessors(self, family: str) -> None:
        """Wait until the family may be gathered."""
        self.await_families(predecessors(family))

    def gather(self, family: str) -> None:
        """Write a family or the reason for its failure. The caller holds its lock.

        Raises:
            CancelledError: `cancelled` was set, so the facts may be incomplete. Nothing is written.
            OSError: the run folder is not writable.
        """
        marker = self._folder / f"{family}{GATHERING}"
        marker.touch()
        try:
            facts = self._observe(family)
        except Exception as error:
            self._raise_if_cancelled()
            prefix = "" if isinstance(error, RequirementInconclusive) else f"cannot gather {family} facts: "
            write_failure(self._failure_file(family), prefix + (str(error) or type(error).__name__), error)
            return
        finally:
            marker.unlink()
        self._raise_if_cancelled()
        write_facts(self.file(family), facts)
        self._loaded[family] = facts

    def _observe(self, family: str) -> object:
        self._raise_if_cancelled()
        if self._source.live and families()[family].cross_region:
            require_connected_underlay(self)
        self._source.settle(family, self._run, self._fleet, lambda: detect_partitions(self))
        self._raise_if_cancelled()
        return self._source.observe(family, self._run, self._fleet)

    def _failure_file(self, family: str) -> Path:
        return self._folder / f"{family}.failed"

    def _raise_if_cancelled(self) -> None:
        if self.cancelled:
            raise CancelledError


def detect_partitions(facts: FactCache, *, nodes: bool = False) -> Partitions:
    """Return the partitions (see `find_partitions`), or none if reachability facts are unavailable."""
    with suppress(RequirementInconclusive):
        return find_partitions(facts.read("reachability"), nodes=nodes)
    return Partitions()


def require_connected_underlay(facts: FactCache) -> None:
    """Raise RequirementInconclusive if two regions have neither pod nor node connectivity."""
    pairs = sorted(" and ".join(sorted(pair)) for pair in detect_partitions(facts, nodes=True).pairs)
    if pairs:
        raise RequirementInconclusive(f"not attempted: no pod or node connectivity between {'; '.join(pairs)}")
