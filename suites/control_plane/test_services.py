"""Mesh control plane: global (Cilium) and federated (Calico) Services."""

from __future__ import annotations

import time
from collections.abc import Sequence
from datetime import timedelta

from meshproof import Plan, Verdict, not_tested, requirement
from meshproof.analysis.cni_state import NEEDS_CONTROLLER, ready_remotes, supports_global_services
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.model.facts import (
    Federation,
)
from meshproof.model.plan import RegionPlan, mesh_name
from meshproof.polling import poll
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.global_service import GlobalServiceScenario
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.storage.evidence import Evidence


@requirement("MESH-CP-018")
def test_deleted_backend_is_withdrawn(
    plan: Plan, federation: Federation, churn: PodChurn, global_service: GlobalServiceScenario, evidence: Evidence
) -> Verdict:
    region, budget = plan.regions[-1].name, plan.budgets.convergence
    expected = (
        f"within {budget.total_seconds():g} s of deleting a global Service's last backend in {region}, remote "
        "clusters have removed it, and connections that succeeded before succeed again"
    )
    if not supports_global_services(federation):
        return not_tested(expected, NEEDS_CONTROLLER)
    observers = connected_observers(federation, plan.regions[-1], churn.remote_observers(outside=region))
    pod = churn.start(region, churn.probe_pods(on_host=False, inside=region)[-1].node)
    if global_service.create(region):
        delete_backend(churn, global_service, pod, observers, budget)

    churn.save_evidence(evidence)
    return check_convergence(expected, churn.history)


def delete_backend(
    churn: PodChurn, service: GlobalServiceScenario, pod: ProbePod, observers: Sequence[ProbePod], budget: timedelta
) -> None:
    """Delete a region's only backend, then wait until remote nodes remove it and connections stop failing."""
    subject = f"backend {pod.address} of the global test Service in {pod.region}"
    has_backend, fails = service.has_backend(pod), service.loses_connections(pod)
    if not churn.check_baseline(pod.region, observers, has_backend, what=subject, within=budget):
        return
    failed_before = poll(lambda: churn.holds_anywhere(observers, fails), until=lambda fail: not fail, within=budget)
    churn.stop(pod)
    deleted_at = time.monotonic()
    cause = f"{pod.region} did not withdraw the backend, or remote clusters missed the update"
    if not churn.await_convergence(
        subject, observers, has_backend, appears=False, budget=budget, cause=cause, since=deleted_at
    ):
        return
    if failed_before:
        churn.remark("connections to the Service already failed before the deletion, so they were not verified")
        return
    subject, cause = "failing connections to the global test Service", "the datapath still uses the deleted backend"
    churn.await_convergence(subject, observers, fails, appears=False, budget=budget, cause=cause, since=deleted_at)


def connected_observers(federation: Federation, region: RegionPlan, observers: Sequence[ProbePod]) -> list[ProbePod]:
    """Return the observers that are connected to the region. MESH-CP-002 reports the others."""
    return [
        observer
        for observer in observers
        if mesh_name(region) in ready_remotes(federation.remotes, observer.region, observer.node)
    ]
