"""The clusters that a run has given up on. All its processes read them from the facts, and so does a replay."""

from dataclasses import dataclass

from meshproof.model.unreachable import UnreachableCluster
from meshproof.storage.facts import facts_file, lock_path, read_facts, write_facts
from meshproof.storage.locks import lock_file
from meshproof.storage.run_folder import Run

_NAME = "unreachable-clusters"


@dataclass(frozen=True)
class _Record:
    clusters: tuple[UnreachableCluster, ...]


def read_unreachable(run: Run) -> tuple[UnreachableCluster, ...]:
    """Return the clusters that the run has recorded as unreachable, oldest first. Raises OSError."""
    path = facts_file(run.facts, _NAME)
    return read_facts(path, _Record).clusters if path.exists() else ()


def add_unreachable(run: Run, cluster: UnreachableCluster) -> None:
    """Record a cluster as unreachable for the rest of the run. Raises OSError."""
    with lock_file(lock_path(run.facts, _NAME)):
        write_facts(facts_file(run.facts, _NAME), _Record((*read_unreachable(run), cluster)))
