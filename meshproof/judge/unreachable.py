"""Report an unreachable cluster in every run, whatever the selection, the scope and the waivers are."""

from collections.abc import Sequence
from dataclasses import replace

from meshproof.judge.results import CheckResult
from meshproof.model.facts import Gap
from meshproof.model.unreachable import REQUIREMENT, UnreachableCluster, unreachable_verdict
from meshproof.model.verdict import GapReason, Outcome, conclude
from meshproof.storage.selection import SelectedCheck

_NODE_ID = "setup::clusters_respond"


def with_unreachable(
    selected: Sequence[SelectedCheck], results: Sequence[CheckResult], clusters: Sequence[UnreachableCluster]
) -> tuple[Sequence[SelectedCheck], Sequence[CheckResult]]:
    """Return the checks and results, with a check added that reports the unreachable `clusters` if none does yet.

    If a cluster became unreachable during the run, the results that were met become inconclusive.
    """
    if late := [cluster for cluster in clusters if cluster.during_run]:
        results = [_outdated(result, late) if result.outcome is Outcome.MET else result for result in results]
    verdict = unreachable_verdict(clusters)
    own = (result for result in results if result.requirement == REQUIREMENT)
    reported = {(finding, finding.status) for result in own for finding in result.findings}
    if all((finding, finding.status) in reported for finding in verdict.findings):
        return selected, results
    check = SelectedCheck(_NODE_ID, REQUIREMENT, needs_environment=True)
    return [check, *selected], [CheckResult(_NODE_ID, REQUIREMENT, verdict), *results]


def _outdated(met: CheckResult, clusters: Sequence[UnreachableCluster]) -> CheckResult:
    """Return a check result changed from met to inconclusive, because `clusters` became unreachable during the run.

    The result may predate the loss of those clusters, so each one's present state is recorded as unobserved.
    """
    error = "its cluster became unreachable during the run"
    gaps = [Gap(cluster.region, "the present state", error, reason=GapReason.UNOBSERVED) for cluster in clusters]
    earlier = met.verdict
    remarks = [*earlier.remarks, earlier.observed]
    return replace(
        met, verdict=conclude(expected=earlier.expected, examined=earlier.examined, gaps=gaps, remarks=remarks)
    )
