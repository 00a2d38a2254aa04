"""Verify Cilium Cluster Mesh without access to its agents, from its objects and its effects (NET-ROUTE).

With that access, `test_remote_clusters.py` and `test_sync.py` verify the same requirements on the agents' own state.
"""

from collections.abc import Iterator, Sequence

from meshproof import NodeRef, PathRef, requirement
from meshproof.analysis.probed_routes import probe_gaps, probed_addresses
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.routing.mesh_updates import Explanation, MeshUpdates
from meshproof.model.facts import Federation, Inventory, LoadBalancingTrial, Node, ReachabilityMatrix
from meshproof.model.facts.findings import describe_nodes, gap_findings, node_gap, remote_ref
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import NodeKey, format_list, group_by_location, missing_region_gaps
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan, mesh_name
from meshproof.model.setup import Correction
from meshproof.model.verdict import Finding, Findings, GapReason, Verdict, conclude
from meshproof.suites import skips

_PROBES_FAILED = "needs the tier node-access, because the probes failed"
_NOT_SHARED = "needs the tier node-access, because no cluster used the remote backends of a global Service"
_EFFECT = "policy here does not learn of that cluster's new labels"


@requirement("NET-ROUTE-006", needs=["cilium"], skip_if=[skips.agents_are_queried])
def test_nodes_receive_updates_of_remote_clusters(
    fleet: Fleet, plan: Plan, inventory: Inventory, federation: Federation
) -> Verdict:
    """Verify that every node learns the backends of a new global Service from each other cluster (NET-ROUTE-006).

    A node is taken to lack a cluster's backends only if they never answered it and none of its connections failed.
    Failed connections could mean that the node knows the backends but cannot reach them.
    """
    trials = federation.balance
    lacking, undecided = _nodes_without_backends(plan, trials)
    updates = _check_updates(plan, inventory, trials, lacking, MeshUpdates(fleet, inventory, federation))
    gaps = [_unsupported(path, _PROBES_FAILED) for path, _, _ in _paths(plan, inventory, undecided)]
    unsampled = len(planned_nodes(plan, inventory)) - len(trials)
    return conclude(
        expected=f"every node receives the updates of all {len(plan.regions) - 1} remote clusters",
        examined=len(trials) * (len(plan.regions) - 1),
        what="updates from a remote cluster" + (f" (sampled: {unsampled} nodes not tested)" if unsampled > 0 else ""),
        measured=format_groups(((trial.region, name) for trial in trials for name, _ in trial.served_by), "served by"),
        violations=updates.violations,
        gaps=[*gaps, *updates.gaps, *gap_findings([*inventory.gaps, *federation.gaps_in("balance")])],
        reference_gaps=_service_gaps(plan, federation),
    )


def _nodes_without_backends(
    plan: Plan, trials: Sequence[LoadBalancingTrial]
) -> tuple[list[tuple[NodeKey, str]], list[tuple[NodeKey, str]]]:
    """Return (lacking, undecided): the (node, region) pairs for which no backend in the region answered the node.

    A pair is lacking if all of the node's connections to the global Service succeeded, which shows that the node does
    not know the region's backends. It is undecided if some connections failed.
    """
    lacking: list[tuple[NodeKey, str]] = []
    undecided: list[tuple[NodeKey, str]] = []
    for trial in trials:
        for region in _unserved(plan, trial):
            (undecided if trial.failed else lacking).append(((trial.region, trial.node), region))
    return lacking, undecided


def _check_updates(
    plan: Plan,
    inventory: Inventory,
    trials: Sequence[LoadBalancingTrial],
    lacking: list[tuple[NodeKey, str]],
    mesh: MeshUpdates,
) -> Findings:
    """Report the nodes that lack a remote cluster's backends of the global test Service, with the likely cause."""
    reached = {(trial.region, region) for trial in trials for region in trial.direct}
    found = Findings()
    for path, local, remote in _paths(plan, inventory, lacking):
        why = mesh.explain(local, remote)
        if _has_no_backends(trials, remote):
            found.gaps.append(Finding(path, "to be observed", f"the new global Service has no backends in {remote}"))
        elif (
            why.needs_control and not mesh.working and (local, remote) in reached
        ):  # only global Services may be broken
            found.gaps.append(_unsupported(path, _NOT_SHARED))
        else:
            found.violations.append(_without_updates(plan, path, why))
    return found


def _has_no_backends(trials: Sequence[LoadBalancingTrial], region: str) -> bool:
    """Return whether the global Service works on a region's nodes, yet no node at all uses that region's backends.

    That happens when nothing writes the region's EndpointSlices. The Service works on a node if some backend answered
    the node, and either no connection failed or the node reaches the region's pods directly.
    """
    own = (trial for trial in trials if trial.region == region and trial.served_by)
    has_control = any(not trial.failed or region in trial.direct for trial in own)
    return has_control and not any(region in dict(trial.served_by) for trial in trials)


def _without_updates(plan: Plan, path: PathRef, why: Explanation) -> Finding:
    budget = plan.budgets.convergence.total_seconds()
    observed = f"receives no updates: after {budget:g} s, it lacks that cluster's backends of a new global Service"
    return Finding(
        path,
        "connected and synchronized",
        f"{observed}; {_EFFECT}",
        cause=why.cause,
        layer=why.layer,
        advice=why.advice,
        refutes=("routes",),
        correction=Correction(why.step, is_inferred=True) if why.step else None,
    )


def _service_gaps(plan: Plan, federation: Federation) -> list[Finding]:
    """Return a finding for each region in which the global Service was not tested; [] if it was tested in all.

    These findings are preceded by one for each error that the test recorded.
    """
    tested = (trial.region for trial in federation.balance)
    missing = missing_region_gaps(plan, tested, "a global Service")
    return gap_findings(federation.gaps, "balance") + missing if missing else []


def _unserved(plan: Plan, trial: LoadBalancingTrial) -> list[str]:
    served = dict(trial.served_by)
    return [other.name for other in plan.others(trial.region) if other.name not in served]


def _paths(plan: Plan, inventory: Inventory, pairs: list[tuple[NodeKey, str]]) -> Iterator[tuple[PathRef, str, str]]:
    """Group (node, remote region) `pairs` by region pair; yield (finding subject, local region, remote region)."""
    for nodes, directions in group_by_location((node, (node[0], remote)) for node, remote in pairs):
        for local, remote in directions:
            target = remote_ref(plan, mesh_name(plan.region(remote)))
            yield PathRef(describe_nodes(nodes, inventory), target), local, remote


def _unsupported(subject: str, reason: str) -> Finding:
    return Finding(subject, "to be observed", reason, reason=GapReason.UNSUPPORTED)


@requirement("NET-ROUTE-019", skip_if=[skips.agents_are_queried])
def test_published_nodes_are_current_and_reached(
    fleet: Fleet, plan: Plan, inventory: Inventory, reachability: ReachabilityMatrix, federation: Federation
) -> Verdict:
    """Verify that each CiliumNode has its node's address, and that remote nodes reach its pods (NET-ROUTE-019)."""
    nodes = planned_nodes(plan, inventory)
    published = _check_published_addresses(nodes, federation)
    gaps = gap_findings(inventory.gaps) + gap_findings(federation.gaps_naming("published_nodes")) + published.gaps
    probed = probed_addresses(reachability)
    gaps += probe_gaps(plan, inventory, reachability, probed)
    failing = [node for node, results in probed.items() if results.failed - results.reached]
    if failing:
        gaps.append(_unsupported(describe_nodes(failing, inventory), _PROBES_FAILED))
    return conclude(
        expected="every CiliumNode has the address of its node, and the other clusters reach the pods on that node",
        examined=len(nodes),
        what="CiliumNodes",
        measured=format_groups(
            (node.region, address) for node in federation.published_nodes for address in node.addresses
        ),
        violations=published.violations,
        gaps=gaps,
    )


def _check_published_addresses(nodes: Sequence[Node], federation: Federation) -> Findings:
    """Compare the addresses in each CiliumNode with the InternalIP of its Node."""
    published = {(node.region, node.name): node.addresses for node in federation.published_nodes}
    found = Findings()
    for node in nodes:
        addresses = published.get((node.region, node.name))
        if not (addresses and node.internal_ip):
            found.gaps.append(node_gap(node, "the address in its CiliumNode", federation.gaps))
        elif node.internal_ip not in addresses:
            found.violations.append(
                Finding(
                    "CiliumNode " + NodeRef(node.region, node.name),
                    f"address {node.internal_ip}",
                    f"address {format_list(addresses)}, but the Node has {node.internal_ip}",
                    cause="the CiliumNode is stale, so all agents send this node's traffic to another address",
                    layer=Layer.ADDRESSING,
                )
            )
    return found
