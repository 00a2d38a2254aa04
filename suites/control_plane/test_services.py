"""Mesh control plane: global (Cilium) and federated (Calico) Services."""

import time

import pytest

from meshproof.analysis.control_plane.global_services import (
    NEEDS_CONTROLLER,
    judge_global_services,
    judge_load_balancing,
    ready_remotes,
    supports_global_services,
)
from meshproof.analysis.routing.convergence import judge_convergence
from meshproof.model.plan import mesh_name
from meshproof.model.verdict import not_tested
from meshproof.probes.runtime.polling import poll


@pytest.mark.supplementary
@pytest.mark.requirement("MESH-CP-018")
def test_global_services_span_clusters(plan, facts, require):
    require(judge_global_services(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-018")
@pytest.mark.tested_if("the clusters run Cilium, or Calico's federated Services controller")
def test_connections_reach_all_clusters(plan, facts, require):
    require(judge_load_balancing(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-018")
def test_deleted_backend_is_withdrawn(plan, facts, churn, global_service, evidence, require):
    region, budget = plan.regions[-1].name, plan.budgets.convergence
    expected = (
        f"within {budget.total_seconds():g} s of deleting a global Service's last backend in {region}, remote "
        "clusters have removed it, and connections that succeeded before succeed again"
    )
    if not supports_global_services(facts.federation):
        require(not_tested(expected, NEEDS_CONTROLLER))
        return
    observers = connected_observers(facts.federation, plan.regions[-1], churn.remote_observers(outside=region))
    pod = churn.start(region, churn.probe_pods(on_host=False, inside=region)[-1].node)
    if global_service.create(region):
        delete_backend(churn, global_service, pod, observers, budget)

    churn.save_evidence(evidence)
    require(judge_convergence(expected, churn.history))


def delete_backend(churn, service, pod, observers, budget):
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


def connected_observers(federation, region, observers):
    """Return the observers that are connected to the region. MESH-CP-002 reports the others."""
    return [
        observer
        for observer in observers
        if mesh_name(region) in ready_remotes(federation.remotes, observer.region, observer.node)
    ]
