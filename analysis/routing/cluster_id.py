"""NET-ROUTE-001: what a cluster is known by in its mesh, and whether it is alone with it."""

from __future__ import annotations

from collections import defaultdict

from analysis.core.formatting import file_first, listed, qualified, unseen_regions
from analysis.core.plan import Cni, Plan, RegionPlan, mesh_name
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import ClusterIdentity, MeshConfiguration
from analysis.facts.findings import gap_findings

AS, NAME, ID = "AS", "cluster name", "cluster id"
"""Parts of a cluster's identity in a mesh, as they are told."""


def judge_identities(plan: Plan, configuration: MeshConfiguration) -> Verdict:
    """NET-ROUTE-001: every cluster has the planned identity, and shares no part of it with another.

    A cluster can have two: what its agents run by, and what they will run by once they start anew.
    """
    planned = {region.name: region for region in plan.regions}
    identities = [identity for identity in configuration.identities if identity.region in planned]
    seen = {identity.region for identity in identities}
    violations: list[Finding] = []
    holders: defaultdict[str, set[str]] = defaultdict(set)
    for identity in identities:
        name = identity.region
        wanted, present = _planned_identity(plan, planned[name]), _present_identity(identity)
        for part, value in present.items():
            holders[f"{part} {value}"].add(name)
        violations += [
            Finding(
                f"cluster {name}",
                f"{part} {value}",
                f"{part} {present[part]}" if part in present else f"no {part}",
                _why_another(planned[name], part),
            )
            for part, value in wanted.items()
            if present.get(part) != value
        ]
    for override in configuration.node_overrides:
        cluster = planned.get(override.region)
        if cluster and override.as_number is not None and override.as_number != cluster.as_number:
            violations.append(
                Finding(
                    f"node {qualified((override.region, override.node))}",
                    f"{AS} {cluster.as_number} of its cluster",
                    f"{AS} {override.as_number} of its own",
                )
            )
    violations += [
        Finding(
            listed(sorted(clusters)),
            "identities of their own",
            f"share {identity}",
            "each takes the other's routes for its own and drops them"
            if identity.startswith(AS)
            else "each takes the other's nodes and identities for its own",
        )
        for identity, clusters in sorted(holders.items())
        if len(clusters) > 1
    ]
    return conclude(
        expected="every cluster has an identity of its own: "
        + listed((_identity_words(plan, region) for region in plan.regions), limit=8),
        examined=len(seen),
        what="clusters",
        violations=dict.fromkeys(violations),
        gaps=gap_findings(configuration.gaps) + unseen_regions(plan, seen, "its identity in the mesh"),
        remedy=file_first("regions[].as_number, cluster_id and cluster_name", "correct the CNI's configuration"),
    )


def _why_another(region: RegionPlan, part: str) -> str | None:
    if part == AS:
        return None
    if part == NAME and region.cluster_name is None:
        return "the environment file has no cluster_name for it, so that the region's name was expected"
    return "the cluster was installed with another value, or misspelt in it"


def _planned_identity(plan: Plan, region: RegionPlan) -> dict[str, object]:
    """What the plan gives a cluster to be known by. A reflector's cluster id is no part of it (NET-ROUTE-003)."""
    parts: dict[str, object] = {}
    if region.as_number is not None:
        parts[AS] = region.as_number
    if plan.cni is Cni.CILIUM_CLUSTERMESH:
        parts[NAME] = mesh_name(region)
        if region.cluster_id is not None:
            parts[ID] = int(region.cluster_id)
    return parts


def _present_identity(identity: ClusterIdentity) -> dict[str, object]:
    parts = {AS: identity.as_number, NAME: identity.cluster_name, ID: identity.cluster_id}
    return {part: value for part, value in parts.items() if value is not None}


def _identity_words(plan: Plan, region: RegionPlan) -> str:
    parts = (f"{part} {value}" for part, value in _planned_identity(plan, region).items())
    return f"{region.name} {', '.join(parts) or 'any'}"
