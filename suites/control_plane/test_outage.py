"""Mesh control plane: traffic during, and convergence after, an outage of Typha or clustermesh-apiserver."""

import time
from datetime import timedelta

import pytest

from analysis.core.plan import mesh_name
from analysis.routing.convergence import judge_followed
from scenarios.control_plane_outage import connected_to, knows_address

WATCHED = timedelta(seconds=3)
"""Long enough for every agent to detect the outage."""

NEWCOMERS = 3
"""The number of pods to create in search of an IP without a stale ipcache entry."""

CAUSE = "the datapath depends on the control plane of another cluster"


@pytest.mark.disruptive
@pytest.mark.requirement("MESH-CP-010")
def test_traffic_continues_during_outage(plan, churn, control_plane, evidence, require):
    failed = plan.regions[-1]
    watches = [
        (f"pod {target.address} of {target.region}", churn.lookouts(outside=target.region), churn.answers(target))
        for target in (churn.standing(on_host=False, inside=region.name)[-1] for region in plan.regions)
    ]
    if all(
        churn.in_order(failed.name, observers, condition, what=subject) for subject, observers, condition in watches
    ):
        with control_plane.lost(failed.name):
            churn.watch(watches, lasting=WATCHED, cause=CAUSE)

    churn.keep(evidence)
    require(
        judge_followed(
            f"pods of all clusters remain reachable while the control plane of {failed.name} is down",
            churn.history,
        )
    )


@pytest.mark.disruptive
@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("MESH-CP-010")
def test_other_clusters_stay_connected(plan, churn, control_plane, evidence, require):
    failed = plan.regions[-1]
    watches = [
        (
            f"connections of {region.name} to the remaining clusters",
            churn.standing(on_host=False, inside=region.name),
            connected_to([mesh_name(other) for other in plan.others(region.name) if other is not failed]),
        )
        for region in plan.others(failed.name)
    ]
    if all(
        churn.in_order(failed.name, observers, condition, what=subject) for subject, observers, condition in watches
    ):
        with control_plane.lost(failed.name):
            churn.watch(watches, lasting=WATCHED, cause="agents drop all remote clusters when one fails")

    churn.keep(evidence)
    require(
        judge_followed(
            f"the other clusters stay connected to each other while the control plane of {failed.name} is down",
            churn.history,
        )
    )


@pytest.mark.disruptive
@pytest.mark.needs("bgp")
@pytest.mark.requirement("MESH-CP-011")
def test_new_pod_is_reachable_after_recovery(plan, churn, control_plane, evidence, require):
    make_a_pod_during_an_outage(plan, churn, control_plane, churn.answers, "is reachable from remote clusters")

    churn.keep(evidence)
    require(judge_followed(promise(plan, "remote pods reach a pod created during the outage"), churn.history))


@pytest.mark.disruptive
@pytest.mark.needs("tunnel-map")
@pytest.mark.requirement("MESH-CP-011")
def test_ipcache_converges_after_recovery(plan, churn, control_plane, evidence, require):
    make_a_pod_during_an_outage(
        plan,
        churn,
        control_plane,
        lambda pod: knows_address(pod.address),
        "is in the ipcache of remote agents",
        unheard_of=True,
    )

    churn.keep(evidence)
    require(judge_followed(promise(plan, "remote ipcaches have a pod created during the outage"), churn.history))


def make_a_pod_during_an_outage(plan, churn, control_plane, condition, description, *, unheard_of=False):
    """Create a pod while its control plane is down, and wait for `condition(pod)` on remote nodes after recovery.

    With `initially_false`, the condition must not hold during the outage, because a stale entry would prove nothing.
    """
    region = plan.regions[-1]
    control_pod = churn.standing(on_host=False, inside=region.name)[-1]
    observers = churn.lookouts(outside=region.name)
    if not churn.in_order(region.name, observers, condition(control_pod), what=f"the pod {control_pod.address}"):
        return
    with control_plane.lost(region.name):
        for _ in range(NEWCOMERS):
            pod = churn.start(region.name, control_pod.node)
            stale = unheard_of and churn.noticed(observers, condition(pod))
            if not stale:
                break
    recovered_at = time.monotonic()
    if stale:
        churn.miss(region.name, "a pod with an unused IP", f"remote agents have a stale entry for {pod.address}")
        return
    cause = "the control plane lost changes made during the outage, or remote clusters did not resynchronize"
    churn.follow(
        f"pod {pod.address} {description}",
        observers,
        condition(pod),
        appears=True,
        budget=plan.budgets.convergence,
        cause=cause,
        since=recovered_at,
    )


def promise(plan, outcome):
    return f"within {plan.budgets.convergence.total_seconds():g} s of control plane recovery, {outcome}"
