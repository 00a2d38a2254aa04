"""Report what changed in the clusters during a run, and what was observed again because of it."""

from collections.abc import Iterable
from dataclasses import replace

from meshproof.model.formatting import format_list
from meshproof.reporting.aggregation import CheckResult
from meshproof.storage.changes import ChangeLog
from meshproof.storage.run_folder import Run


def describe_changes(run: Run) -> list[str]:
    """Return one line per change in the clusters during a run: network changes first, workload changes last."""
    changes = sorted(ChangeLog(run).read().changes, key=lambda change: change.dependency)
    return [f"{change} at {change.start:%H:%M:%S}" for change in changes]


def with_repetitions(results: Iterable[CheckResult], run: Run) -> list[CheckResult]:
    """Return the check results with a remark on each check that was repeated because the clusters changed.

    Evidence paths are updated for facts that a repetition has superseded.
    """
    log = ChangeLog(run)
    history = log.read()
    if not history.discarded:
        return list(results)

    def annotate(result: CheckResult) -> CheckResult:
        earlier = {
            discarded.observed: discarded.changes for discarded in history.discarded if discarded.check == result.nodeid
        }
        remarks = tuple(
            f"observed again, because the clusters changed ({format_list(changes)}); before: {observed}"
            for observed, changes in earlier.items()
            if observed != result.reason
        )
        if result.nodeid in history.unsettled:
            remarks += (
                "the clusters were still changing during the last repetition; run again when they have settled",
            )
        return replace(result, remarks=result.remarks + remarks, evidence=tuple(map(log.locate, result.evidence)))

    return list(map(annotate, results))
