"""Judge whether test pods of earlier runs remain in the clusters (NET-POD-014)."""

from __future__ import annotations

from collections import defaultdict

from meshproof import ClusterRef, requirement
from meshproof.model.facts import (
    Inventory,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, missing_region_gaps
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict, conclude


@requirement("NET-POD-014")
def test_no_test_pods_are_left_behind(plan: Plan, inventory: Inventory) -> Verdict:
    """Verify that no test pod of an earlier run remains (NET-POD-014)."""
    by_region: defaultdict[str, list[str]] = defaultdict(list)
    for pod in inventory.leftover_pods:
        by_region[pod.region].append(f"{pod.namespace}/{pod.name}")
    known = {node.region for node in inventory.nodes}
    return conclude(
        expected="no test pod of an earlier run is left in any cluster",
        examined=sum(region.name in known for region in plan.regions),
        what="clusters",
        measured=f"{len(inventory.leftover_pods)} left over, {len(inventory.pods)} pods listed",
        violations=[
            Finding(ClusterRef(region), "no leftover pods", f"{len(names)} left over: {format_list(sorted(names))}")
            for region, names in sorted(by_region.items())
        ],
        gaps=gap_findings(inventory.gaps) + missing_region_gaps(plan, known, "its pods"),
        cause="an earlier run ended before it could clean up" if by_region else None,
    )
