"""Note which checks were repeated because the clusters changed during a run."""

from collections.abc import Iterable
from dataclasses import replace

from meshproof.judge.results import CheckResult
from meshproof.model.formatting import format_list
from meshproof.storage.changes import ChangeLog
from meshproof.storage.run_folder import Run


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
        verdict = replace(result.verdict, remarks=result.verdict.remarks + remarks)
        return replace(result, verdict=verdict, evidence=tuple(map(log.locate, result.evidence)))

    return list(map(annotate, results))
