"""Mesh control plane: traffic during, and convergence after, an outage of Typha or clustermesh-apiserver."""

import time
from collections.abc import Callable
from datetime import timedelta

from meshproof import Plan, Verdict, requirement
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.model import disruption
from meshproof.model.plan import mesh_name
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.control_plane_outage import ControlPlaneOutage, connected_to, in_ipcache
from meshproof.scenarios.pod_churn import Condition, PodChurn
from meshproof.storage.evidence import Evidence

WATCH_DURATION = timedelta(seconds=3)
"""How long traffic is monitored during the outage: long enough for every agent to detect it."""

MAX_POD_ATTEMPTS = 3
"""The number of pods to create in search of an IP without a stale ipcache entry."""

CAUSE = "the datapath depends on the control plane of another cluster"


@requirement("MESH-CP-010", disrupts=disruption.STOP_MESH_CONTROL_PLANE)
def test_traffic_continues_during_outage(
    plan: Plan, churn: PodChurn, control_plane: ControlPlaneOutage, evidence: Evidence
) -> Verdict:
    failed = plan.regions[-1]
    watches = [
        (
            f"pod {target.address} of {target.region}",
            churn.remote_observers(outside=target.region),
            churn.reachable(target),
        )
        for target in (churn.probe_pods(on_host=False, inside=region.name)[-1] for region in plan.regions)
    ]
    if all(
        churn.check_baseline(failed.name, observers, condition, what=subject)
        for subject, observers, condition in watches
    ):
        with control_plane.stopped(failed.name):
            churn.watch(watches, duration=WATCH_DURATION, cause=CAUSE)

    churn.save_evidence(evidence)
    return check_convergence(
        f"pods of all clusters remain reachable while the control plane of {failed.name} is down",
        churn.history,
    )


@requirement("MESH-CP-010", needs=["cilium", "cni-agents"], disrupts=disruption.STOP_MESH_CONTROL_PLANE)
def test_other_clusters_stay_connected(
    plan: Plan, churn: PodChurn, control_plane: ControlPlaneOutage, evidence: Evidence
) -> Verdict:
    failed = plan.regions[-1]
    watches = [
        (
            f"connections of {region.name} to the remaining clusters",
            churn.probe_pods(on_host=False, inside=region.name),
            connected_to([mesh_name(other) for other in plan.others(region.name) if other is not failed]),
        )
        for region in plan.others(failed.name)
    ]
    if all(
        churn.check_baseline(failed.name, observers, condition, what=subject)
        for subject, observers, condition in watches
    ):
        with control_plane.stopped(failed.name):
            churn.watch(watches, duration=WATCH_DURATION, cause="agents drop all remote clusters when one fails")

    churn.save_evidence(evidence)
    return check_convergence(
        f"the other clusters stay connected to each other while the control plane of {failed.name} is down",
        churn.history,
    )


@requirement("MESH-CP-011", needs=["bgp"], disrupts=disruption.STOP_MESH_CONTROL_PLANE)
def test_new_pod_is_reachable_after_recovery(
    plan: Plan, churn: PodChurn, control_plane: ControlPlaneOutage, evidence: Evidence
) -> Verdict:
    create_pod_during_outage(plan, churn, control_plane, churn.reachable, "new")

    churn.save_evidence(evidence)
    return check_convergence(
        describe_expectation(plan, "remote pods reach a pod created during the outage"), churn.history
    )


@requirement("MESH-CP-011", needs=["cilium", "cni-agents"], disrupts=disruption.STOP_MESH_CONTROL_PLANE)
def test_ipcache_converges_after_recovery(
    plan: Plan, churn: PodChurn, control_plane: ControlPlaneOutage, evidence: Evidence
) -> Verdict:
    create_pod_during_outage(
        plan,
        churn,
        control_plane,
        in_ipcache,
        "ipcache entry of new",
        initially_false=True,
    )

    churn.save_evidence(evidence)
    return check_convergence(
        describe_expectation(plan, "remote ipcaches have a pod created during the outage"), churn.history
    )


def create_pod_during_outage(
    plan: Plan,
    churn: PodChurn,
    control_plane: ControlPlaneOutage,
    condition: Callable[[ProbePod], Condition],
    description: str,
    *,
    initially_false: bool = False,
) -> None:
    """Create a pod while its region's mesh control plane is down, and check that remote nodes catch up afterwards.

    They have caught up when `condition(pod)` holds on them. With `initially_false`, the condition must not hold during
    the outage, because a stale entry for the pod's IP would prove nothing.
    """
    region = plan.regions[-1]
    control_pod = churn.probe_pods(on_host=False, inside=region.name)[-1]
    observers = churn.remote_observers(outside=region.name)
    if not churn.check_baseline(region.name, observers, condition(control_pod), what=f"the pod {control_pod.address}"):
        return
    with control_plane.stopped(region.name):
        for _ in range(MAX_POD_ATTEMPTS):
            pod = churn.start(region.name, control_pod.node)
            stale = initially_false and churn.holds_anywhere(observers, condition(pod), if_unknown=True)
            if not stale:
                break
    recovered_at = time.monotonic()
    if stale:
        observed = f"remote agents have a stale entry for {pod.address}, or could not be read"
        churn.record_gap(region.name, "a pod with an unused IP", observed)
        return
    cause = "the control plane lost changes made during the outage, or remote clusters did not resynchronize"
    churn.await_convergence(
        f"{description} pod {pod.address} on {pod.node}",
        observers,
        condition(pod),
        appears=True,
        budget=plan.budgets.convergence,
        cause=cause,
        since=recovered_at,
    )


def describe_expectation(plan: Plan, outcome: str) -> str:
    return f"within {plan.budgets.convergence.total_seconds():g} s of control plane recovery, {outcome}"
