"""Mesh control plane: global (Cilium) and federated (Calico) Services."""

import time

import pytest

from analysis.control_plane.global_services import (
    UNSERVED,
    are_served,
    followed_clusters,
    judge_balance,
    judge_global_services,
)
from analysis.core.plan import mesh_name
from analysis.core.verdict import not_tested
from analysis.routing.convergence import judge_followed
from probes.runtime.polling import poll
from scenarios.pod_churn import SETTLED_WITHIN


@pytest.mark.supplementary
@pytest.mark.requirement("MESH-CP-018")
def test_global_services_span_clusters(plan, facts, require):
    require(judge_global_services(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-018")
def test_connections_reach_all_clusters(plan, facts, require):
    require(judge_balance(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-018")
def test_deleted_backend_is_withdrawn(plan, facts, churn, global_service, evidence, require):
    region, budget = plan.regions[-1].name, plan.budgets.convergence
    expected = (
        f"within {budget.total_seconds():g} s of deleting a global Service's last backend in {region}, remote "
        "clusters have removed it, and connections that succeeded before succeed again"
    )
    if not are_served(facts.federation):
        require(not_tested(expected, UNSERVED))
        return
    observers = followers(facts.federation, plan.regions[-1], churn.lookouts(outside=region))
    pod = churn.start(region, churn.standing(on_host=False, inside=region)[-1].node)
    if global_service.is_declared(region):
        take_a_backend_away(churn, global_service, pod, observers, budget)

    churn.keep(evidence)
    require(judge_followed(expected, churn.history))


def take_a_backend_away(churn, service, pod, observers, budget):
    """Delete a region's only backend, then wait until remote nodes remove it and connections stop failing."""
    subject = f"backend {pod.address} of the global test Service in {pod.region}"
    has_backend, fails = service.has_behind(pod), service.loses_connections(pod)
    if not churn.in_order(pod.region, observers, has_backend, what=subject):
        return
    failed_before = poll(lambda: churn.noticed(observers, fails), until=lambda fail: not fail, within=SETTLED_WITHIN)
    churn.stop(pod)
    deleted_at = time.monotonic()
    cause = f"{pod.region} did not withdraw the backend, or remote clusters missed the update"
    if not churn.follow(subject, observers, has_backend, appears=False, budget=budget, cause=cause, since=deleted_at):
        return
    if failed_before:
        churn.remark("connections to the Service already failed before the deletion, so they were not verified")
        return
    subject, cause = "failing connections to the global test Service", "the datapath still uses the deleted backend"
    churn.follow(subject, observers, fails, appears=False, budget=budget, cause=cause, since=deleted_at)


def followers(federation, region, observers):
    """Return the observers that are connected to the region. MESH-CP-002 reports the others."""
    return [
        observer
        for observer in observers
        if mesh_name(region) in followed_clusters(federation.remotes, observer.region, observer.node)
    ]
