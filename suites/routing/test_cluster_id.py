"""Verify each cluster's identifiers in the mesh: its BGP ASN, or its Cilium cluster name and id."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from meshproof import ClusterRef, NodeRef, RegionRef, requirement
from meshproof.analysis.routing.calico_objects import as_number_advice
from meshproof.model.advice import Advice, NextCheck
from meshproof.model.cni import Cni
from meshproof.model.facts import (
    Inventory,
    MeshConfiguration,
    MeshIdentity,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, missing_region_gaps
from meshproof.model.measurements import format_groups
from meshproof.model.plan import BgpTopology, Plan, RegionPlan, mesh_name
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Finding, Verdict, conclude
from meshproof.suites import skips

AS, NAME, ID = "AS", "cluster name", "cluster id"

_UNSET = {(NAME, "default"), (ID, 0)}
"""Cilium's defaults, with which a cluster cannot join a mesh."""

_NO_BGP = skips.not_applicable_if(lambda plan: plan.bgp is BgpTopology.NONE, "cni.bgp is none")


@requirement("NET-ROUTE-001", skip_if=[_NO_BGP])
def test_cluster_identifiers_are_unique(plan: Plan, inventory: Inventory, configuration: MeshConfiguration) -> Verdict:
    """Verify that every cluster has its planned identifiers and shares only a planned ASN (NET-ROUTE-001)."""
    planned = {region.name: region for region in plan.regions}
    # A cluster can appear twice: with its agents' running values, and with those that apply after a restart.
    identities = [identity for identity in configuration.identities if identity.region in planned]
    observed = {identity.region for identity in identities}
    violations: list[Finding] = []
    clusters_by_id: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for identity in identities:
        violations += _unplanned_identifiers(plan, identity, configuration, inventory)
        for kind, value in _observed_identity(identity).items():
            clusters_by_id[kind, str(value)].add(identity.region)
    violations += _overridden_asns(planned, configuration)
    violations += _shared_identifiers(plan, clusters_by_id)
    violations += _differing_max_connected_clusters(identities)
    return conclude(
        expected="every cluster has its planned identifiers: "
        + format_list((_describe_identity(plan, region) for region in plan.regions), limit=8),
        examined=len(observed),
        what="clusters",
        measured=format_groups((name, " ".join(key)) for key, names in clusters_by_id.items() for name in names),
        violations=dict.fromkeys(_with_helm_values(plan, identities, violations)),
        gaps=gap_findings(configuration.gaps) + missing_region_gaps(plan, observed, "its ASN or cluster name and id"),
    )


def _unplanned_identifiers(
    plan: Plan, identity: MeshIdentity, configuration: MeshConfiguration, inventory: Inventory
) -> Iterator[Finding]:
    region = plan.region(identity.region)
    actual = _observed_identity(identity)
    for kind, value in _planned_identity(plan, region).items():
        if actual.get(kind) != value:
            observed = f"{kind} {actual[kind]}" if kind in actual else f"no {kind}"
            finding = Finding(
                ClusterRef(region.name), f"{kind} {value}", observed, cause=_mismatch_cause(region, kind), refutes=()
            )
            if kind == AS:
                yield _with_as_advice(
                    finding, plan, identity, as_number_advice(plan, identity, configuration, inventory)
                )
            elif (kind, actual.get(kind)) in _UNSET:
                cause = "that is Cilium's default, with which a cluster cannot join a mesh"
                yield replace(finding, cause=cause, refutes=None, correction=Correction(SetupStep.CLUSTER_IDS))
            else:
                yield finding


def _with_as_advice(finding: Finding, plan: Plan, identity: MeshIdentity, advice: Advice) -> Finding:
    if identity.has_default_as:
        cause = "no BGPConfiguration sets an ASN, so the cluster has Calico's default"
    else:
        cause = f"its BGPConfiguration differs from the planned AS {plan.region(identity.region).as_number}"
    return replace(finding, cause=cause, advice=advice, correction=Correction(SetupStep.AS_NUMBERS))


def _with_helm_values(plan: Plan, identities: Sequence[MeshIdentity], findings: Sequence[Finding]) -> Iterator[Finding]:
    """Yield the findings; those about Cilium's cluster name or id get advice that lists the planned Helm values."""
    planned = "; ".join(dict.fromkeys(filter(None, (_planned_values(plan, identity) for identity in identities))))
    advice = NextCheck(
        f"Compare Cilium's Helm values with the environment file, which has {planned}. "
        "Another name or id takes effect only when every pod of that cluster has restarted."
    )
    for finding in findings:
        if planned and finding.correction and finding.correction.step is SetupStep.CLUSTER_IDS:
            yield replace(finding, advice=advice)
        else:
            yield finding


def _planned_values(plan: Plan, identity: MeshIdentity) -> str:
    planned, actual = _planned_identity(plan, plan.region(identity.region)), _observed_identity(identity)
    values = [
        f"`{key}={planned[kind]}`"
        for kind, key in ((NAME, "cluster.name"), (ID, "cluster.id"))
        if planned.get(kind) != actual.get(kind)
    ]
    return f"{format_list(values)} for {identity.region}" if values else ""


def _overridden_asns(planned: Mapping[str, RegionPlan], configuration: MeshConfiguration) -> Iterator[Finding]:
    for override in configuration.node_overrides:
        cluster = planned.get(override.region)
        if cluster and override.as_number is not None and override.as_number != cluster.as_number:
            yield Finding(
                "node " + NodeRef(override.region, override.node),
                f"{AS} {cluster.as_number} of its cluster",
                f"overridden with {AS} {override.as_number}",
                refutes=(),
            )


def _shared_identifiers(plan: Plan, clusters_by_id: Mapping[tuple[str, str], set[str]]) -> Iterator[Finding]:
    for (kind, shared), clusters in sorted(clusters_by_id.items()):
        planned_asn = kind == AS and all(shared == str(plan.region(name).as_number) for name in clusters)
        if len(clusters) == 1 or planned_asn:
            continue
        yield Finding(
            format_list(map(RegionRef, sorted(clusters))),
            "distinct identifiers",
            f"share {kind} {shared}",
            cause="AS path loop detection drops the routes of the other cluster"
            if kind == AS
            else "each cluster treats the other's nodes and security identities as local",
            correction=None if kind == AS else Correction(SetupStep.CLUSTER_IDS),
        )


def _differing_max_connected_clusters(identities: list[MeshIdentity]) -> Iterator[Finding]:
    limits = {identity.region: identity.max_clusters for identity in identities if identity.max_clusters}
    for limit, _ in Counter(limits.values()).most_common()[1:]:
        yield Finding(
            format_list(ClusterRef(region) for region in limits if limits[region] == limit),
            "the same max-connected-clusters in all clusters",
            f"max-connected-clusters {limit}",
            cause="Cilium does not connect to a cluster that has another value",
            advice=NextCheck(
                "Compare the Helm value `clustermesh.maxConnectedClusters`, which is fixed at installation."
            ),
        )


def _mismatch_cause(region: RegionPlan, kind: str) -> str | None:
    if kind == AS:
        return None
    if kind == NAME and region.cluster_name is None:
        return "the environment file has no cluster_name for this region, so it defaults to the region name"
    return f"Cilium was installed with a different {kind}"


def _planned_identity(plan: Plan, region: RegionPlan) -> dict[str, object]:
    """Return a region's planned ASN, and Cilium cluster name and id, by kind; unset ones are omitted.

    The route reflector cluster id is not included, because NET-ROUTE-003 covers it.
    """
    identifiers: dict[str, object] = {}
    if region.as_number is not None:
        identifiers[AS] = region.as_number
    if plan.cni is Cni.CILIUM_CLUSTERMESH:
        identifiers[NAME] = mesh_name(region)
        if region.cluster_id is not None:
            identifiers[ID] = int(region.cluster_id)
    return identifiers


def _observed_identity(identity: MeshIdentity) -> dict[str, object]:
    identifiers = {AS: identity.as_number, NAME: identity.cluster_name, ID: identity.cluster_id}
    return {kind: value for kind, value in identifiers.items() if value is not None}


def _describe_identity(plan: Plan, region: RegionPlan) -> str:
    identifiers = (f"{kind} {value}" for kind, value in _planned_identity(plan, region).items())
    return f"{region.name} {', '.join(identifiers) or 'any'}"
