"""Verify Cilium Cluster Mesh without access to its agents, from its objects and its effects (NET-ROUTE).

With that access, `test_remote_clusters.py` and `test_sync.py` verify the same requirements on the agents' own state.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from meshproof import NodeRef, PathRef, requirement
from meshproof.analysis.probed_routes import probe_gaps, probed_addresses
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import Federation, Inventory, LoadBalancingTrial, ProbeOutcome, ReachabilityMatrix
from meshproof.model.facts.findings import OUTCOME_TEXT, describe_nodes, gap_findings, node_gap, remote_ref
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import NodeKey, format_list, group_by_location, missing_region_gaps
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan, mesh_name
from meshproof.model.verdict import Finding, GapReason, Verdict, conclude
from meshproof.suites import skips

_KVSTORE = "clustermesh-apiserver"
_PROBES_FAILED = "needs the tier node-access, because the probes failed"
_NOT_SHARED = "needs the tier node-access, because no cluster used the remote backends of a global Service"
_EFFECT = "new pods of that cluster cannot reach a database behind policy here"


class _Explanation(NamedTuple):
    """Why a cluster receives no updates. All fields are empty if the facts do not show it."""

    cause: str = ""
    layer: Layer | None = None
    remedy: str = ""


@requirement("NET-ROUTE-006", needs=["cilium"], skip_if=[skips.agents_are_queried])
def test_nodes_receive_updates_of_remote_clusters(
    fleet: Fleet, plan: Plan, inventory: Inventory, federation: Federation
) -> Verdict:
    """Verify that every node learns the backends of a new global Service from each other cluster (NET-ROUTE-006).

    A node lacks a cluster's backends only if all its connections succeed elsewhere: unreachable ones would fail some.
    """
    trials = federation.balance
    lacking: list[tuple[NodeKey, str]] = []
    undecided: list[tuple[NodeKey, str]] = []
    for trial in trials:
        for region in _unserved(plan, trial):
            (undecided if trial.failed else lacking).append(((trial.region, trial.node), region))
    is_shared = any(region != trial.region for trial in trials for region, _ in trial.served_by)
    budget = plan.budgets.convergence.total_seconds()
    violations: list[Finding] = []
    gaps = [_unsupported(path, _PROBES_FAILED) for path, _, _ in _paths(plan, inventory, undecided)]
    for path, local, remote in _paths(plan, inventory, lacking):
        cause, layer, remedy = _explain(plan, inventory, federation, local, remote)
        if not (is_shared or cause):  # nothing shows that global Services work in this mesh at all
            gaps.append(_unsupported(path, _NOT_SHARED))
            continue
        observed = f"receives no updates: after {budget:g} s, it lacks that cluster's backends of a new global Service"
        violations.append(
            Finding(
                path,
                "connected and synchronized",
                f"{observed}; {_EFFECT}",
                cause=cause or _side_at_fault(trials, local, remote),
                layer=layer,
                remedy=remedy,
                refutes=("routes",),
            )
        )
    unsampled = len(planned_nodes(plan, inventory)) - len(trials)
    return conclude(
        expected=f"every node receives the updates of all {len(plan.regions) - 1} remote clusters",
        examined=len(trials) * (len(plan.regions) - 1),
        what="updates from a remote cluster" + (f" (sampled: {unsampled} nodes not tested)" if unsampled > 0 else ""),
        measured=format_groups(((each.region, name) for each in trials for name, _ in each.served_by), "served by"),
        violations=violations,
        gaps=[*gaps, *gap_findings([*inventory.gaps, *federation.gaps_in("balance")])],
        reference_gaps=_service_gaps(plan, federation),
    )


def _service_gaps(plan: Plan, federation: Federation) -> list[Finding]:
    """A cluster in which the Service could not be created has no backends to share."""
    tested = (trial.region for trial in federation.balance)
    missing = missing_region_gaps(plan, tested, "a global Service")
    return gap_findings(federation.gaps, "balance") + missing if missing else []


def _unserved(plan: Plan, trial: LoadBalancingTrial) -> list[str]:
    served = dict(trial.served_by)
    return [other.name for other in plan.others(trial.region) if other.name not in served]


def _paths(plan: Plan, inventory: Inventory, pairs: list[tuple[NodeKey, str]]) -> Iterator[tuple[PathRef, str, str]]:
    """Group (node, remote region) by the two regions, and yield (subject, local region, remote region)."""
    for nodes, directions in group_by_location((node, (node[0], remote)) for node, remote in pairs):
        for local, remote in directions:
            target = remote_ref(plan, mesh_name(plan.region(remote)))
            yield PathRef(describe_nodes(nodes, inventory), target), local, remote


def _unsupported(subject: str, reason: str) -> Finding:
    return Finding(subject, "to be observed", reason, reason=GapReason.UNSUPPORTED)


def _explain(plan: Plan, inventory: Inventory, federation: Federation, local: str, remote: str) -> _Explanation:
    """Return why `local` cannot read the kvstore of `remote`."""
    replicas = [pod for pod in inventory.pods if ("k8s-app", _KVSTORE) in pod.labels]
    ready = {pod.region for pod in replicas if pod.ready}
    if ready and not inventory.gaps:  # otherwise the mesh may use external kvstores
        for region in (remote, local):  # with KVStoreMesh, the agents read the local one
            if region not in ready:
                remedy = f"Restore the Deployment {_KVSTORE} in {region}: check its replicas, and its pods' events."
                return _Explanation(f"no replica of {_KVSTORE} is Ready in {region}", Layer.CONTROL, remedy)
    name = mesh_name(plan.region(remote))
    probes = [each for each in federation.connects if (each.region, each.remote) == (local, name)]
    all_failed = all(each.outcome in OUTCOME_TEXT for each in probes)
    if not probes or not all_failed:
        return _Explanation()
    endpoints = format_list(f"{each.address}:{each.port} ({OUTCOME_TEXT[each.outcome]})" for each in probes)
    is_dropped = all(each.outcome is ProbeOutcome.DROPPED for each in probes)
    cause = f"a pod on {probes[0].node} cannot connect to the Service {_KVSTORE} of {remote} at {endpoints}"
    if is_dropped:
        remedy = f"Allow that port from the nodes of {local}, in security groups and host firewalls."
        return _Explanation(cause, Layer.UNDERLAY, remedy)
    return _Explanation(cause)


def _side_at_fault(trials: Sequence[LoadBalancingTrial], local: str, remote: str) -> str:
    """Return the likely cause, from the pairs of clusters that do exchange updates."""
    working = {(each.region, region) for each in trials for region, _ in each.served_by if region != each.region}
    if (local, remote) in working:
        return f"other nodes of {local} receive them, so the agents on these nodes are disconnected or stuck"
    readers = sorted(reader for reader, source in working if source == remote)
    sources = sorted(source for reader, source in working if reader == local)
    if readers and not sources:
        evidence = f"{local} reads no cluster, while {format_list(readers)} can read {remote}"
        return f"the client certificate, trusted CA or KVStoreMesh of {local} is at fault: {evidence}"
    if sources and not readers:
        evidence = f"no cluster reads {remote}, while {local} can read {format_list(sources)}"
        return f"the {_KVSTORE} of {remote}, or its certificate, is at fault: {evidence}"
    return f"{local} has the wrong name, address, port or certificates for {remote}, or cannot reach its kvstore"


@requirement("NET-ROUTE-019", skip_if=[skips.agents_are_queried])
def test_published_nodes_are_current_and_reached(
    fleet: Fleet, plan: Plan, inventory: Inventory, reachability: ReachabilityMatrix, federation: Federation
) -> Verdict:
    """Verify that each CiliumNode has its node's address, and that remote nodes reach its pods (NET-ROUTE-019)."""
    published = {(each.region, each.name): each.addresses for each in federation.published_nodes}
    nodes = planned_nodes(plan, inventory)
    violations: list[Finding] = []
    gaps = gap_findings(inventory.gaps) + gap_findings(federation.gaps_naming("published_nodes"))
    for node in nodes:
        addresses = published.get((node.region, node.name))
        if not (addresses and node.internal_ip):
            gaps.append(node_gap(node, "the address in its CiliumNode", federation.gaps))
        elif node.internal_ip not in addresses:
            subject = "CiliumNode " + NodeRef(node.region, node.name)
            cause = "the CiliumNode is stale, so all agents send this node's traffic to another address"
            observed = f"address {format_list(addresses)}, but the Node has {node.internal_ip}"
            violations.append(Finding(subject, f"address {node.internal_ip}", observed, cause, Layer.ADDRESSING))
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
            (each.region, address) for each in federation.published_nodes for address in each.addresses
        ),
        violations=violations,
        gaps=gaps,
    )
