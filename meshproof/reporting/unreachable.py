"""Report an unreachable cluster in every run, whatever the selection, the scope and the waivers are."""

from collections.abc import Sequence

from meshproof.model.unreachable import REQUIREMENT, UnreachableCluster, unreachable_verdict
from meshproof.reporting.aggregation import CheckResult
from meshproof.storage.selection import SelectedCheck

_NODE_ID = "setup::clusters_respond"


def with_unreachable(
    selected: Sequence[SelectedCheck], results: Sequence[CheckResult], clusters: Sequence[UnreachableCluster]
) -> tuple[Sequence[SelectedCheck], Sequence[CheckResult]]:
    """Add a check and its result, unless the requirement's own check has reported all the clusters."""
    verdict = unreachable_verdict(clusters)
    own = (result for result in results if result.requirement == REQUIREMENT)
    reported = {(each, each.status) for result in own for each in result.findings}
    if all((each, each.status) in reported for each in verdict.findings):
        return selected, results
    check = SelectedCheck(_NODE_ID, REQUIREMENT, needs_environment=True)
    return [check, *selected], [CheckResult.of(_NODE_ID, REQUIREMENT, verdict), *results]
