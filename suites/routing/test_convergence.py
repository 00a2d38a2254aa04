"""Check route convergence after pod creation and deletion, a node drain and a CNI agent restart."""

import time
from collections.abc import Sequence
from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network

from meshproof import NodeRef, Plan, RegionRef, Subject, Verdict, requirement
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.analysis.routing.expected import departed_owners, is_reflector, remote_blocks
from meshproof.model import disruption
from meshproof.model.cidr import ADDRESS_BITS, PrefixTable, covers
from meshproof.model.facts import (
    Addressing,
    Inventory,
    IpamBlock,
    Node,
)
from meshproof.model.layer import Layer
from meshproof.model.plan import RegionPlan
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.control_plane_outage import ControlPlaneOutage, in_ipcache
from meshproof.scenarios.node_drain import NodeDrain
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.storage.evidence import Evidence
from meshproof.suites import skips

IPAM_TIMEOUT = timedelta(seconds=5)
"""The time allowed for Calico IPAM to record or release a block affinity."""

_NO_SPARE_NODE = skips.not_applicable_if(
    lambda plan: all(region.node_count < 2 for region in plan.regions), "every cluster has a single node"
)


@requirement("NET-ROUTE-017", needs=["bgp"], disrupts=disruption.CHURN_ROUTES)
def test_routes_converge_within_budget(
    plan: Plan, inventory: Inventory, churn: PodChurn, evidence: Evidence
) -> Verdict:
    region, budget = plan.regions[0], plan.budgets.convergence
    observers = churn.probe_pods(on_host=True, outside=region.name)
    addressing = churn.addressing()
    departed = departed_owners(inventory, addressing)
    owned = (block for block in addressing.blocks if block.node and (block.region, block.node) not in departed)
    cidrs = [block.cidr for block in owned if block.region == region.name]
    if churn.check_baseline(region.name, observers, churn.has_routes(cidrs), what=f"the routes to {region.name}"):
        if borrowed := find_borrowable_address(region, inventory, addressing):
            borrow_and_return(churn, *borrowed, observers, budget)
        elif spare := find_free_block(region, addressing):
            claim_and_release(churn, churn.probe_pods(on_host=True, inside=region.name)[-1], spare, observers, budget)
        else:
            churn.record_gap(region.name, "a new block", "every block of the pod CIDRs is allocated")

    churn.save_evidence(evidence)
    return check_convergence(
        f"a route advertisement and its withdrawal each reach all remote nodes within {budget.total_seconds():g} s",
        churn.history,
    )


def borrow_and_return(
    churn: PodChurn, node: Node, address: IPv4Address, observers: Sequence[ProbePod], budget: timedelta
) -> None:
    """Start and stop a pod with an address of another node's block, and time its /32's advertisement and withdrawal."""
    pod = churn.start(node.region, node.name, address=address)
    if pod.address != address:
        churn.record_gap(node.region, f"a pod at {address}", f"the CNI assigned {pod.address} instead")
        return
    route = IPv4Network(address)
    subject = f"{route} of " + NodeRef(node.region, node.name)
    cause = f"{node.name} does not advertise it, or a BGP filter drops it"
    churn.await_convergence(subject, observers, churn.has_routes([route]), appears=True, budget=budget, cause=cause)
    churn.stop(pod)
    cause = f"{node.name} still advertises it, or its withdrawal was lost"
    churn.await_convergence(subject, observers, churn.has_routes([route]), appears=False, budget=budget, cause=cause)


def claim_and_release(
    churn: PodChurn, host: ProbePod, block: IPv4Network, observers: Sequence[ProbePod], budget: timedelta
) -> None:
    """Run a pod in an unallocated block, and time the block's advertisement and withdrawal."""
    pod = churn.start(host.region, host.node, address=block[1])
    since = time.monotonic()
    subject = f"{block} of " + NodeRef(host.region, host.node)
    if churn.wait_for_block(block, owned=True, within=IPAM_TIMEOUT):
        cause = f"{host.node} does not advertise it, or a BGP filter drops it"
        churn.await_convergence(
            subject, observers, churn.has_routes([block]), appears=True, budget=budget, cause=cause, since=since
        )
    else:
        churn.record_gap(host.region, f"block {block}", "no node claimed the block of the requested pod IP")
    churn.stop(pod)
    if churn.wait_for_block(block, owned=False, within=IPAM_TIMEOUT):
        cause = f"{host.node} still advertises it, or its withdrawal was lost"
        churn.await_convergence(
            subject, observers, churn.has_routes([block]), appears=False, budget=budget, cause=cause
        )
    else:
        reason = f"{host.node} keeps the empty block until Calico's leakGracePeriod expires (15 minutes by default)"
        churn.record_gap(host.region, f"the withdrawal of {block}", reason)


@requirement("NET-ROUTE-017", needs=["cilium"], disrupts=disruption.CHURN_ROUTES)
def test_ipcache_converges_within_budget(plan: Plan, churn: PodChurn, evidence: Evidence) -> Verdict:
    region, budget = plan.regions[0], plan.budgets.convergence
    existing = churn.probe_pods(on_host=False, inside=region.name)[-1]
    observers = churn.probe_pods(on_host=False, outside=region.name)
    control = f"the pod {existing.address}"
    if churn.check_baseline(region.name, observers, in_ipcache(existing), what=control):
        pod = churn.start(region.name, existing.node)
        subject, condition = f"the address {pod.address} of a pod on {pod.node}", in_ipcache(pod)
        cause = f"the IP was not written to the kvstore of {region.name}, or the agent does not watch that kvstore"
        churn.await_convergence(subject, observers, condition, appears=True, budget=budget, cause=cause)
        churn.stop(pod)
        cause = f"the IP remains in the kvstore of {region.name}, or the agent missed the deletion"
        churn.await_convergence(subject, observers, condition, appears=False, budget=budget, cause=cause)

    churn.save_evidence(evidence)
    return check_convergence(
        f"remote agents learn a new pod IP, and its removal, within {budget.total_seconds():g} s each",
        churn.history,
    )


@requirement("NET-ROUTE-017", disrupts=disruption.CORDON_NODE, skip_if=[_NO_SPARE_NODE])
def test_drained_node_stays_reachable(plan: Plan, churn: PodChurn, drain: NodeDrain, evidence: Evidence) -> Verdict:
    budget = plan.budgets.convergence
    expected = (
        f"an evicted pod becomes unreachable, and its replacement reachable, within {budget.total_seconds():g} s each; "
        "pods that remain on the drained node stay reachable"
    )
    region = next(region for region in plan.regions if region.node_count > 1)
    remaining = churn.probe_pods(on_host=False, inside=region.name)[-1]
    observers = churn.remote_observers(outside=region.name)
    control = f"pod {remaining.address}, which stays on {remaining.node}"
    if drain.is_allowed(remaining) and churn.check_baseline(
        region.name, observers, churn.reachable(remaining), what=control
    ):
        cause = f"{remaining.node} was removed from the mesh when it was cordoned"
        with churn.watching([(control, observers, churn.reachable(remaining))], cause=cause):
            drain_and_uncordon(churn, drain, region.name, remaining.node, observers, budget)

    churn.save_evidence(evidence)
    return check_convergence(expected, churn.history)


def drain_and_uncordon(
    churn: PodChurn, drain: NodeDrain, region: str, node: str, observers: Sequence[ProbePod], budget: timedelta
) -> None:
    """Cordon a node, evict a pod and schedule a replacement; then uncordon the node and schedule a pod on it."""
    evicted = churn.start(region, node)
    subject = Subject(f"pod {evicted.address} on {node}", RegionRef(evicted.region))
    churn.await_convergence(subject, observers, churn.reachable(evicted), appears=True, budget=budget)
    with drain.cordoned(region, node):
        churn.stop(evicted, evicted=True)
        cause = "the pod's interface or route was not deleted"
        churn.await_convergence(
            subject, observers, churn.still_reachable(evicted), appears=False, budget=budget, cause=cause
        )
        replacement = drain.schedule(region)
        if replacement.node == node:
            churn.record_gap(region, f"{node}, drained", "the scheduler placed a pod on the cordoned node")
        subject = Subject(f"replacement pod {replacement.address} on {replacement.node}", RegionRef(replacement.region))
        churn.await_convergence(subject, observers, churn.reachable(replacement), appears=True, budget=budget)
    new_pod = drain.schedule(region, node)
    subject = Subject(f"pod {new_pod.address} on {node} after uncordon", RegionRef(new_pod.region))
    churn.await_convergence(subject, observers, churn.reachable(new_pod), appears=True, budget=budget)


@requirement("NET-ROUTE-021", disrupts=disruption.DELETE_CNI_AGENT)
def test_routes_recover_after_agent_restart(
    plan: Plan,
    inventory: Inventory,
    addressing: Addressing,
    churn: PodChurn,
    control_plane: ControlPlaneOutage,
    evidence: Evidence,
) -> Verdict:
    region, budget = plan.regions[0], plan.budgets.convergence
    host = churn.probe_pods(on_host=True, inside=region.name)[-1]
    observers = churn.probe_pods(on_host=True, outside=region.name)
    outbound = [block.cidr for block in remote_blocks(plan, inventory, addressing)[region.name] if not block.vacated]
    inbound = [block.cidr for block in addressing.blocks if (block.region, block.node) == (region.name, host.node)]

    refused = "the peers do not accept the restarted agent's connections"
    changed = "the agent loaded a different configuration on restart"
    expected = (
        (f"sessions of the routing agent of {host.node}", [host], churn.peers_synchronized(), refused, None),
        (f"routes of {host.node} to the other clusters", [host], churn.has_routes(outbound), changed, Layer.RIB),
        (f"routes of the other clusters to {host.node}", observers, churn.has_routes(inbound), changed, Layer.RIB),
    )
    if all(
        churn.check_baseline(region.name, pods, condition, what=subject) for subject, pods, condition, *_ in expected
    ):
        control_plane.restart_agent(region.name, host.node, within=budget)
        restarted = time.monotonic()
        for subject, pods, condition, cause, layer in expected:
            churn.await_convergence(
                subject, pods, condition, appears=True, budget=budget, cause=cause, layer=layer, since=restarted
            )

    churn.save_evidence(evidence)
    return check_convergence(
        f"within {budget.total_seconds():g} s after the routing agent of {host.node} restarted, "
        "its sessions and the routes from and to the node are restored",
        churn.history,
    )


def find_borrowable_address(
    region: RegionPlan, inventory: Inventory, addressing: Addressing
) -> tuple[Node, IPv4Address] | None:
    """Return a Ready node, and a free address in another node's IPAM block for it to borrow; or None.

    The borrower advertises the address as a /32. A node exports no route inside its own blocks, so a route reflector
    would not pass that /32 on. Its blocks are therefore used only if the borrower is a route reflector too.
    """
    nodes = {node.name: node for node in inventory.nodes if node.region == region.name and node.ready}
    for borrower in sorted(nodes.values(), key=lambda node: is_reflector(region, node)):
        for block in addressing.blocks:
            if not _may_borrow(region, borrower, block, lender=nodes.get(block.node or "")):
                continue
            if free := set(block.cidr.hosts()) - set(block.addresses):
                return borrower, max(free)
    return None


def _may_borrow(region: RegionPlan, borrower: Node, block: IpamBlock, *, lender: Node | None) -> bool:
    if not (block.region == region.name and covers(region.pod_cidrs, block.cidr) and block.confirmed):
        return False
    if lender is None or lender is borrower:
        return False
    return is_reflector(region, borrower) or not is_reflector(region, lender)


def find_free_block(region: RegionPlan, addressing: Addressing) -> IPv4Network | None:
    """Return the highest block in the region's pod CIDR that overlaps no allocated block, or None."""
    allocated = PrefixTable((block.cidr, block) for block in addressing.blocks)
    owned = {block.cidr for block in addressing.blocks}
    for pods in region.pod_cidrs:
        for index in reversed(range(2 ** (region.block_size - pods.prefixlen))):
            cidr = IPv4Network((pods[index << (ADDRESS_BITS - region.block_size)], region.block_size))
            if not allocated.longest(cidr) and not any(other.subnet_of(cidr) for other in owned):
                return cidr
    return None
