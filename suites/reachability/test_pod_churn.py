"""Pod-to-pod reachability: convergence after pod creation, deletion and IP reuse."""

from collections.abc import Sequence
from datetime import timedelta

from meshproof import Plan, Verdict, requirement
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.concurrency import map_concurrently
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.storage.evidence import Evidence

REUSE_ATTEMPTS = 3
"""Not every CNI honors a requested IP, and other workloads may be allocated it first."""


@requirement("NET-POD-010")
def test_new_pods_are_reachable_within_budget(plan: Plan, churn: PodChurn, evidence: Evidence) -> Verdict:
    budget = plan.budgets.pod_ready
    map_concurrently(lambda region: start_pod(churn, region.name, budget), plan.regions)

    churn.save_evidence(evidence)
    return check_convergence(
        f"a new pod is reachable from every other cluster within {budget.total_seconds():g} s of starting",
        churn.history,
    )


def start_pod(churn: PodChurn, region: str, budget: timedelta) -> None:
    """Create a pod, and wait until the other regions reach it."""
    control = churn.probe_pods(on_host=False, inside=region)[-1]
    observers = churn.remote_observers(outside=region)
    if churn.check_baseline(region, observers, churn.reachable(control), what=f"the pod {control.address}"):
        pod = churn.start(region, control.node)
        subject = f"new pod {pod.address} on {control.node}"
        churn.await_convergence(subject, observers, churn.reachable(pod), appears=True, budget=budget)


@requirement("NET-POD-011", exclusive=True)
def test_pod_ip_is_released_and_reused(plan: Plan, churn: PodChurn, evidence: Evidence) -> Verdict:
    region, budget = plan.regions[0], plan.budgets.pod_ready
    control = churn.probe_pods(on_host=False, inside=region.name)[-1]
    observers = churn.remote_observers(outside=region.name)
    if churn.check_baseline(region.name, observers, churn.reachable(control), what=f"the pod {control.address}"):
        reuse_pod_ip(churn, region.name, control.node, observers, budget)

    churn.save_evidence(evidence)
    return check_convergence(
        "a deleted pod's IP stops responding and, if reused, reaches the new pod, each within "
        f"{budget.total_seconds():g} s",
        churn.history,
    )


def reuse_pod_ip(churn: PodChurn, region: str, node: str, observers: Sequence[ProbePod], budget: timedelta) -> None:
    """Create and delete a pod, then request its IP for a new pod, monitoring reachability at each step."""
    first = churn.start(region, node)
    subject = f"first pod at {first.address}"
    churn.await_convergence(subject, observers, churn.reachable(first), appears=True, budget=budget)
    churn.stop(first)
    cause = "a stale interface or route remains, or the IP was reassigned"
    churn.await_convergence(subject, observers, churn.still_reachable(first), appears=False, budget=budget, cause=cause)
    for _ in range(REUSE_ATTEMPTS):
        second = churn.start(region, node, address=first.address)
        if second.address == first.address:
            cause = "the IP is still routed to the deleted pod's interface"
            subject = f"second pod at {second.address}"
            churn.await_convergence(
                subject, observers, churn.reachable(second), appears=True, budget=budget, cause=cause
            )
            return
    churn.remark(f"IP reuse was not tested: the CNI assigned {first.address} to none of the next {REUSE_ATTEMPTS} pods")
