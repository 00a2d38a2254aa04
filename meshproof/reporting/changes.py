"""Report what changed in the clusters during a run."""

from meshproof.storage.changes import ChangeLog
from meshproof.storage.run_folder import Run


def describe_changes(run: Run) -> list[str]:
    """Return one line per change in the clusters during a run: network changes first, workload changes last."""
    changes = sorted(ChangeLog(run).read().changes, key=lambda change: change.dependency)
    return [f"{change} at {change.start:%H:%M:%S}" for change in changes]
