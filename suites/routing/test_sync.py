"""Verify the node lists and security identities of Cilium agents (NET-ROUTE)."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from itertools import product

from meshproof import Finding, NodeRef, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.advice import NextCheck
from meshproof.model.cidr import covers
from meshproof.model.facts import (
    Addressing,
    Federation,
    IdentityCount,
    Inventory,
    KnownNode,
    Node,
)
from meshproof.model.facts.findings import describe_nodes, missing_node_gaps, remote_ref
from meshproof.model.facts.shared_rows import distinct_rows, equivalent_nodes, node_tables
from meshproof.model.formatting import NodeKey, format_list, group_by_location
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups
from meshproof.model.plan import RegionPlan, regions_by_mesh_name
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Unplanned

_OPT_IN = "annotate it with clustermesh.cilium.io/global=true"
_MISNAMED = "a cluster's name differs from the plan or duplicates another cluster's"
_MISSED_DELETION = "the agent missed the deletion of the node"
_MOVED = "the node was replaced or renumbered, and the agent missed the update"
_LAYERS: dict[str | None, Layer] = {_MOVED: Layer.ADDRESSING}
_NOT_SYNCED = "the node is missing from its cluster's kvstore, or the agent has not synchronized"
_UNKNOWN_CLUSTER = "a cluster outside the mesh is treated as a part of it"
_UNPLANNED: dict[str | None, Unplanned] = dict.fromkeys((_MISNAMED, _UNKNOWN_CLUSTER), Unplanned())
_BETWEEN_CLUSTERS = "NET-POD-002"
_CHECK_DELETED = NextCheck(
    "Check whether the remote cluster still has a CiliumNode of that name. If not, look for the deletion in the logs "
    "of its clustermesh-apiserver. The entry can misdirect traffic once another node gets its pod CIDR."
)


@requirement("NET-ROUTE-019", needs=["cilium-agents"], supplementary=True)
def test_remote_nodes_are_synchronized(
    plan: Plan, inventory: Inventory, addressing: Addressing, federation: Federation
) -> Verdict:
    """Verify that every agent lists every remote node with its cluster, address and pod CIDRs (NET-ROUTE-019)."""
    regions = regions_by_mesh_name(plan)
    present = None if inventory.gaps else {(node.region, node.name) for node in inventory.registered_nodes}
    blocks = _listed_pod_cidrs(addressing)
    lists = node_tables(federation.nodes, list)
    deviations: list[tuple[NodeKey, _EntryProblem]] = []
    examined = 0
    nodes = planned_nodes(plan, inventory)
    for agents in equivalent_nodes(((node.region, node.name) for node in nodes), lists):
        region, _ = agents[0]
        entries = lists[agents[0]]
        others = [node for node in nodes if node.region != region]
        examined += len(agents) * len(others)
        for problem in (
            *_missing_or_wrong_entries(entries, regions, others, blocks),
            *_surplus_entries(entries, regions, present),
        ):
            deviations += product(agents, [problem])
    return conclude(
        expected="every agent lists every remote node with its cluster name, current address and pod CIDRs",
        examined=examined,
        what="remote node entries",
        measured=format_groups((entry.cluster, entry.address) for entry, _ in distinct_rows(federation.nodes)),
        violations=_node_list_findings(inventory, deviations),
        gaps=[
            *gap_findings([*inventory.gaps, *addressing.gaps]),
            *missing_node_gaps(nodes, lists, "the agent's node list", federation.gaps),
        ],
    )


_EntryProblem = tuple[str, str, str, str | None]
"""A node, its expected and observed entries in an agent's list, and the likely cause."""


def _listed_pod_cidrs(addressing: Addressing) -> dict[NodeKey, set[IPv4Network]]:
    blocks: defaultdict[NodeKey, set[IPv4Network]] = defaultdict(set)
    for block in addressing.blocks:
        # The node list shows neither the CIDRs of multi-pool IPAM nor the addresses that a VPC allocates.
        if block.node is not None and not block.pool and block.cidr.num_addresses > 1:
            blocks[block.region, block.node].add(block.cidr)
    return blocks


def _missing_or_wrong_entries(
    entries: Iterable[KnownNode],
    regions: Mapping[str, RegionPlan],
    nodes: Iterable[Node],
    blocks: Mapping[NodeKey, set[IPv4Network]],
) -> Iterator[_EntryProblem]:
    by_node = {(regions[entry.cluster].name, entry.name): entry for entry in entries if entry.cluster in regions}
    for node in nodes:
        key = node.region, node.name
        if key not in by_node:
            yield NodeRef(*key), "listed", "not in the agent's list", _NOT_SYNCED
            continue
        for expected, observed, cause in _node_mismatches(by_node[key], node, blocks.get(key, set())):
            yield NodeRef(*key), expected, observed, cause


def _surplus_entries(
    entries: Iterable[KnownNode], regions: Mapping[str, RegionPlan], present: set[NodeKey] | None
) -> Iterator[_EntryProblem]:
    """Report the entries in a Cilium agent's node list that belong to an unplanned cluster or to a deleted node.

    `present` has the nodes that exist; if it is None, deleted nodes are not reported.
    """
    for entry in entries:
        name = f"{entry.cluster}/{entry.name}"
        if entry.cluster not in regions:
            actual = f"unknown cluster{did_you_mean(entry.cluster, regions)}"
            yield name, "nodes of planned clusters only", actual, _MISNAMED
        elif present is not None and (regions[entry.cluster].name, entry.name) not in present:
            yield name, "not listed", "listed, but the cluster has no such node", _MISSED_DELETION


def _node_list_findings(inventory: Inventory, deviations: Iterable[tuple[NodeKey, _EntryProblem]]) -> Iterator[Finding]:
    for affected, problems in group_by_location(deviations):
        for target, expected, observed, cause in problems:
            subject = "agents on " + describe_nodes(affected, inventory) + ": node " + target
            finding = Finding(subject, expected, observed, cause=cause, layer=_LAYERS.get(cause))
            if cause == _MISSED_DELETION:
                finding = replace(finding, controls=(_BETWEEN_CLUSTERS,), advice=_CHECK_DELETED)
            yield replace(finding, unplanned=_UNPLANNED.get(cause))


@requirement("NET-ROUTE-015", needs=["cilium", "cilium-agents"])
def test_tunnel_peers_are_in_node_subnets(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every agent has tunnel peers in each remote node subnet and none outside the plan (NET-ROUTE-015)."""
    regions = regions_by_mesh_name(plan)
    lists = node_tables(federation.nodes, list)
    deviations: list[tuple[NodeKey, tuple[str, str, str]]] = []
    nodes = planned_nodes(plan, inventory)
    examined = 0
    for agents in equivalent_nodes(((node.region, node.name) for node in nodes), lists):
        region, _ = agents[0]
        remote = _tunnel_peers(lists[agents[0]], region, regions)
        examined += len(agents) * len(remote)
        for problem in (*_subnets_without_peer(plan.others(region), remote, regions), *_unplanned_peers(plan, remote)):
            deviations += product(agents, [problem])
    return conclude(
        expected="every agent has tunnel peers in each remote node subnet and none outside the planned subnets",
        examined=examined,
        what="remote tunnel peers",
        measured=format_groups((entry.cluster, entry.address) for entry, _ in distinct_rows(federation.nodes)),
        violations=[
            Finding(
                "agents on " + describe_nodes(agents, inventory),
                expected,
                observed,
                cause=cause,
                unplanned=_UNPLANNED.get(cause),
            )
            for agents, failures in group_by_location(deviations)
            for observed, expected, cause in failures
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_node_gaps(nodes, lists, "the agent's node list", federation.gaps),
        ],
    )


def _tunnel_peers(entries: Iterable[KnownNode], region: str, regions: Mapping[str, RegionPlan]) -> list[KnownNode]:
    return [entry for entry in entries if entry.address is not None and not _is_local(entry, region, regions)]


def _subnets_without_peer(
    others: Iterable[RegionPlan], peers: list[KnownNode], regions: Mapping[str, RegionPlan]
) -> Iterator[tuple[str, str, str]]:
    """Yield (observed, expected, cause) for each remote region in which an agent has no tunnel peer."""
    for other in others:
        if not any(_is_node_of(other, entry.address, regions.get(entry.cluster, other)) for entry in peers):
            actual = f"no node in {format_list(other.node_cidrs)}, the node subnet of {other.name}"
            cause = "packets from that region are not recognized as pod traffic"
            yield actual, "peers in the node subnets of all other regions", cause


def _unplanned_peers(plan: Plan, peers: Iterable[KnownNode]) -> Iterator[tuple[str, str, str]]:
    """Yield (observed, expected, cause) for each tunnel peer outside all node subnets."""
    subnets, regions = plan.node_cidrs, regions_by_mesh_name(plan)
    for entry in peers:
        if not any(entry.address in subnet for subnet in subnets):
            actual = f"{entry.address} ({entry.cluster}/{entry.name})"
            cause = "a host outside the mesh is treated as a node" if entry.cluster in regions else _UNKNOWN_CLUSTER
            yield actual, "peers in planned node subnets only", cause


@requirement("NET-ROUTE-020", needs=["cilium", "cilium-agents"])
def test_identities_are_synchronized(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every agent has all identities of every cluster, in that cluster's numeric range (NET-ROUTE-020)."""
    names = regions_by_mesh_name(plan)
    known: defaultdict[NodeKey, dict[str, int]] = defaultdict(dict)
    deviations: list[tuple[NodeKey, _IdentityProblem]] = []
    for listing in federation.identities:
        key = (listing.region, listing.node)
        known[key][listing.cluster] = listing.identities
        deviations += product([key], _wrong_identities(listing, names))
    nodes = planned_nodes(plan, inventory)
    examined = 0
    for node in nodes:
        key = (node.region, node.name)
        if key in known:
            examined += len(names)
            deviations += product([key], _clusters_without_identities(names, known[key]))
    return conclude(
        expected=f"every agent has all identities of the clusters {format_list(names, limit=8)}",
        examined=examined,
        what="per-cluster identity lists of agents",
        measured=format_groups(
            ((listing.cluster, listing.identities) for listing in federation.identities), "identity count"
        ),
        violations=_identity_findings(plan, inventory, deviations),
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_node_gaps(nodes, known, "the agent's identity list", federation.gaps),
            *gap_findings(gap for gap in federation.gaps_naming("identities") if not gap.node),
            *_unconfirmed_shortfalls(plan, federation),
        ],
    )


_IdentityProblem = tuple[str, str, str, str | None]
"""A cluster, its expected and observed identities in an agent's list, and the likely cause."""


def _wrong_identities(item: IdentityCount, names: Mapping[str, RegionPlan]) -> Iterator[_IdentityProblem]:
    """Report a problem with the Cilium identities that one agent lists for one cluster.

    Either the cluster is not in the plan, or some identities are outside its numeric range, or some are missing.
    """
    if item.cluster not in names:
        actual = f"{item.identities} identities{did_you_mean(item.cluster, names)}"
        yield item.cluster, "a planned cluster name", actual, _MISNAMED
    elif item.out_of_range:
        actual = f"{item.out_of_range} of {item.identities} out of range"
        cause = "the cluster's id was changed, or another cluster uses its name"
        yield item.cluster, "identities in the numeric range of its cluster id", actual, cause
    elif item.missing:
        actual = f"identity {format_list(item.missing)} missing"
        cause = "the agent missed an update: policy on that node drops traffic of those workloads"
        if item.withheld_namespace and names[item.cluster].name != item.region:
            cause = f"{item.withheld_namespace} is not a global namespace: {_OPT_IN}"
        yield item.cluster, "all identities that the cluster's own agents list", actual, cause


def _clusters_without_identities(names: Iterable[str], counts: Mapping[str, int]) -> Iterator[_IdentityProblem]:
    for name in names:
        if not counts.get(name):
            yield name, "identities of its pods", "no identities", "its kvstore is empty or not synchronized"


def _identity_findings(
    plan: Plan, inventory: Inventory, deviations: Iterable[tuple[NodeKey, _IdentityProblem]]
) -> Iterator[Finding]:
    for agents, failures in group_by_location(deviations):
        for cluster, expected, observed, cause in failures:
            subject = "agents on " + describe_nodes(agents, inventory) + ": " + remote_ref(plan, cluster)
            yield Finding(subject, expected, observed, cause=cause, unplanned=_UNPLANNED.get(cause))


def _unconfirmed_shortfalls(plan: Plan, federation: Federation) -> Iterator[Finding]:
    """Yield a gap for each agent that lists fewer Cilium identities of a cluster than another agent does.

    This covers only agents whose lists could not be compared over time. In one sample, a recent change can explain it.
    """
    highest: defaultdict[str, int] = defaultdict(int)
    for listing in federation.identities:
        highest[listing.cluster] = max(highest[listing.cluster], listing.identities)
    for listing in federation.identities:
        if listing.missing is None and listing.identities < highest[listing.cluster]:
            yield Finding(
                "agent on " + NodeRef(listing.region, listing.node) + ": " + remote_ref(plan, listing.cluster),
                "as many identities as other agents list",
                f"{listing.identities} of {highest[listing.cluster]}, in a single sample",
            )


def _node_mismatches(entry: KnownNode, node: Node, blocks: set[IPv4Network]) -> list[tuple[str, str, str | None]]:
    """Return (expected, observed, cause) for each difference between an agent's entry and the node."""
    mismatches: list[tuple[str, str, str | None]] = []
    if entry.address != node.internal_ip:
        mismatches.append((f"at {node.internal_ip}", f"at {entry.address or 'no address'}", _MOVED))
    missing = sorted(blocks - set(entry.pod_cidrs))
    if missing:
        observed = f"listed with {format_list(entry.pod_cidrs) or 'no pod CIDR'}"
        mismatches.append((f"pod CIDR {format_list(missing)}", observed, "packets for its pods are misrouted"))
    return mismatches


def _is_local(entry: KnownNode, region: str, regions: Mapping[str, RegionPlan]) -> bool:
    return entry.cluster in regions and regions[entry.cluster].name == region


def _is_node_of(region: RegionPlan, address: IPv4Address | None, named: RegionPlan) -> bool:
    """Return whether the address of an entry in a Cilium agent's node list belongs to a node of `region`.

    `named` is the region that the entry claims. If the address is in the node CIDRs of both, it belongs to `named`.
    """
    return covers(region.node_cidrs, address) and (named.name == region.name or not covers(named.node_cidrs, address))
