"""Mesh control plane: services that several clusters answer for."""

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
def test_backends_that_are_gone_leave_in_time(plan, facts, churn, global_service, evidence, require):
    lost, budget = plan.regions[-1].name, plan.budgets.convergence
    promise = (
        f"within {budget.total_seconds():g} s after the last pod of {lost} behind a service is gone, the other "
        "clusters have forgotten it, and connections that succeeded before succeed again"
    )
    if not are_served(facts.federation):
        require(not_tested(promise, UNSERVED))
        return
    observers = followers(facts.federation, plan.regions[-1], churn.lookouts(outside=lost))
    pod = churn.start(lost, churn.standing(on_host=False, inside=lost)[-1].node)
    if global_service.is_declared(lost):
        take_a_backend_away(churn, global_service, pod, observers, budget)

    churn.keep(evidence)
    require(judge_followed(promise, churn.history))


def take_a_backend_away(churn, service, pod, observers, budget):
    """The only pod of a region behind a service goes; the observers look for it, and then at their connections."""
    subject = f"{pod.address}, the only pod of {pod.region} behind a service that spans clusters,"
    is_known, fails = service.has_behind(pod), service.loses_connections(pod)
    if not churn.in_order(pod.region, observers, is_known, what=subject):
        return
    failed_before = poll(lambda: churn.noticed(observers, fails), until=lambda fail: not fail, within=SETTLED_WITHIN)
    churn.stop(pod)
    gone = time.monotonic()
    cause = f"{pod.region} did not withdraw it from what it shares, or the others did not hear of that"
    if not churn.follow(subject, observers, is_known, appears=False, budget=budget, cause=cause, since=gone):
        return
    if failed_before:
        churn.remark("connections to the service failed before anything was changed, and were not looked at after")
        return
    subject, cause = "failing connections to that service", "nodes still send some to a backend that is forgotten"
    churn.follow(subject, observers, fails, appears=False, budget=budget, cause=cause, since=gone)


def followers(federation, region, observers):
    """Those who hear of that region's services at all: that the others do not, other requirements say."""
    return [
        observer
        for observer in observers
        if mesh_name(region) in followed_clusters(federation.remotes, observer.region, observer.node)
    ]
