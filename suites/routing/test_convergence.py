"""Route exchange: changes are known everywhere in time, and routes come back by themselves."""

import time
from datetime import timedelta
from ipaddress import IPv4Network

import pytest

from analysis.addressing.allocation import borrowable_address, spare_block
from analysis.core.layer import Layer
from analysis.core.verdict import not_applicable
from analysis.routing.convergence import judge_followed
from analysis.routing.expected import remote_blocks
from scenarios.control_plane_outage import knows_address

BOOKKEEPING = timedelta(seconds=5)
"""How long a cluster may take to note that a block was claimed, and whether it gives up an empty one."""


@pytest.mark.disruptive
@pytest.mark.needs("bgp")
@pytest.mark.requirement("NET-ROUTE-017")
def test_routes_come_and_go_everywhere_in_time(plan, facts, churn, evidence, require):
    region, budget = plan.regions[0], plan.budgets.convergence
    observers = churn.standing(on_host=True, outside=region.name)
    addressing = churn.addressing()
    known = [block.cidr for block in addressing.blocks if block.region == region.name and block.node]
    if churn.in_order(region.name, observers, churn.holds_routes(known), what=f"the routes to {region.name}"):
        if borrowed := borrowable_address(region, facts.inventory, addressing):
            borrow_and_return(churn, *borrowed, observers, budget)
        elif spare := spare_block(region, addressing):
            claim_and_release(churn, churn.standing(on_host=True, inside=region.name)[-1], spare, observers, budget)
        else:
            churn.miss(region.name, "a new block", f"every block of {region.pod_cidr} is taken")

    churn.keep(evidence)
    require(
        judge_followed(
            f"a new route is on every node of the other clusters within {budget.total_seconds():g} s, "
            "and a withdrawn one is gone within it",
            churn.history,
        )
    )


def borrow_and_return(churn, node, address, observers, budget):
    """Run a pod with an address from another node's block: its /32 is advertised, and withdrawn when the pod ends."""
    pod = churn.start(node.region, node.name, address=address)
    if pod.address != address:
        churn.miss(node.region, f"a pod at {address}", f"the CNI assigned {pod.address} instead")
        return
    route = IPv4Network(address)
    cause = f"{node.name} does not advertise it, or a BGP filter drops it"
    churn.follow(str(route), observers, churn.holds_routes([route]), appears=True, budget=budget, cause=cause)
    churn.stop(pod)
    cause = f"{node.name} still advertises it, or its withdrawal was lost"
    churn.follow(str(route), observers, churn.holds_routes([route]), appears=False, budget=budget, cause=cause)


def claim_and_release(churn, host, block, observers, budget):
    """A node claims a block for a pod and gives it up again; the observers look on."""
    since = time.monotonic()
    pod = churn.start(host.region, host.node, address=block[1])
    if churn.block_is(block, owned=True, within=BOOKKEEPING):
        cause = f"{host.node} does not announce it, or a filter on the way drops it"
        churn.follow(
            str(block), observers, churn.holds_routes([block]), appears=True, budget=budget, cause=cause, since=since
        )
    else:
        churn.miss(host.region, f"block {block}", "no node claimed it for the address that was asked for")
    churn.stop(pod)
    if churn.block_is(block, owned=False, within=BOOKKEEPING):
        cause = f"{host.node} goes on announcing it, or its withdrawal was lost"
        churn.follow(str(block), observers, churn.holds_routes([block]), appears=False, budget=budget, cause=cause)
    else:
        reason = f"{host.node} keeps the empty block until Calico's leakGracePeriod is over (15 minutes by default)"
        churn.miss(host.region, f"the withdrawal of {block}", reason)


@pytest.mark.disruptive
@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("NET-ROUTE-017")
def test_addresses_come_and_go_everywhere_in_time(plan, churn, evidence, require):
    region, budget = plan.regions[0], plan.budgets.convergence
    neighbour = churn.standing(on_host=False, inside=region.name)[-1]
    observers = churn.standing(on_host=False, outside=region.name)
    what = f"the pod {neighbour.address}"
    if churn.in_order(region.name, observers, knows_address(neighbour.address), what=what):
        pod = churn.start(region.name, neighbour.node)
        subject, look = f"the address {pod.address} of a pod on {pod.node}", knows_address(pod.address)
        cause = f"it did not come into the store of {region.name}, or the agent does not follow that store"
        churn.follow(subject, observers, look, appears=True, budget=budget, cause=cause)
        churn.stop(pod)
        cause = f"it stayed in the store of {region.name}, or the agent did not hear of its end"
        churn.follow(subject, observers, look, appears=False, budget=budget, cause=cause)

    churn.keep(evidence)
    require(
        judge_followed(
            f"the address of a new pod is known to agents of the other clusters within {budget.total_seconds():g} s, "
            "and that of a removed pod is forgotten within it",
            churn.history,
        )
    )


@pytest.mark.disruptive
@pytest.mark.requirement("NET-ROUTE-017")
def test_a_drained_node_stays_in_the_mesh(plan, churn, drain, evidence, require):
    budget = plan.budgets.convergence
    promise = (
        f"a pod evicted from a drained node falls silent within {budget.total_seconds():g} s, and one elsewhere in its "
        "place is reached within it; pods that stay answer all the time"
    )
    region = next((region for region in plan.regions if region.node_count > 1), None)
    if region is None:
        require(not_applicable(promise, "no cluster has a second node that pods could go to"))
        return
    stays = churn.standing(on_host=False, inside=region.name)[-1]
    observers = churn.lookouts(outside=region.name)
    what = f"pod {stays.address}, which stays on {stays.node}"
    if drain.is_allowed(stays) and churn.in_order(region.name, observers, churn.answers(stays), what=what):
        cause = f"{stays.node} was taken out of the mesh as soon as it got no new pods"
        with churn.watching([(what, observers, churn.answers(stays))], cause=cause):
            drain_and_give_back(churn, drain, region.name, stays.node, observers, budget)

    churn.keep(evidence)
    require(judge_followed(promise, churn.history))


def drain_and_give_back(churn, drain, region, node, observers, budget):
    """A pod is evicted from a node, another one gets a place elsewhere, and the next one on the node again."""
    leaves = churn.start(region, node)
    subject = f"pod {leaves.address} on {node}"
    churn.follow(subject, observers, churn.answers(leaves), appears=True, budget=budget)
    with drain.cordoned(region, node):
        churn.stop(leaves, evicted=True)
        cause = "its device or route was left behind"
        churn.follow(subject, observers, churn.still_answers(leaves), appears=False, budget=budget, cause=cause)
        moved = drain.place(region)
        if moved.node == node:
            churn.miss(region, f"{node}, drained", "the scheduler placed a pod there all the same")
        subject = f"pod {moved.address} in its place on {moved.node}"
        churn.follow(subject, observers, churn.answers(moved), appears=True, budget=budget)
    returned = drain.place(region, node)
    subject = f"pod {returned.address} on {node}, in use again"
    churn.follow(subject, observers, churn.answers(returned), appears=True, budget=budget)


@pytest.mark.disruptive
@pytest.mark.requirement("NET-ROUTE-021")
def test_routes_come_back_after_the_agent_restarts(plan, facts, churn, evidence, require):
    region, budget = plan.regions[0], plan.budgets.convergence
    host = churn.standing(on_host=True, inside=region.name)[-1]
    observers = churn.standing(on_host=True, outside=region.name)
    to_others = [block.cidr for block in remote_blocks(plan, facts.inventory, facts.addressing)[region.name]]
    to_node = [
        block.cidr for block in facts.addressing.blocks if (block.region, block.node) == (region.name, host.node)
    ]

    refused = "those whom it learns routes from do not let it in again"
    changed = "what it reads when it starts is not what it ran with before"
    expected = (
        (f"sessions of the routing agent of {host.node}", [host], churn.is_in_session(), refused, None),
        (f"routes of {host.node} to the other clusters", [host], churn.holds_routes(to_others), changed, Layer.RIB),
        (f"routes of the other clusters to {host.node}", observers, churn.holds_routes(to_node), changed, Layer.RIB),
    )
    if all(churn.in_order(region.name, watching, look, what=subject) for subject, watching, look, *_ in expected):
        churn.restart_routing_agent(region.name, host.node, within=budget)
        restarted = time.monotonic()
        for subject, watching, look, cause, layer in expected:
            churn.follow(
                subject, watching, look, appears=True, budget=budget, cause=cause, layer=layer, since=restarted
            )

    churn.keep(evidence)
    require(
        judge_followed(
            f"within {budget.total_seconds():g} s after the routing agent of {host.node} restarted, "
            "it is in session again, the node has its routes, and the others have theirs to it",
            churn.history,
        )
    )
