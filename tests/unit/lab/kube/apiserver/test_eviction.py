"""Which evictions a disruption budget allows."""

import pytest

from lab.kube.apiserver.errors import ApiError
from lab.kube.apiserver.eviction import budget_to_charge
from lab.kube.apiserver.store import Stored


def pod(phase="Running", ready="True", **metadata):
    conditions = [{"type": "Ready", "status": ready}]
    labels = {"app": "db", "tier": "1"}
    return {
        "metadata": {"name": "db-0", "namespace": "east", "labels": labels, **metadata},
        "status": {"phase": phase, "conditions": conditions},
    }


def budget(allowed=0, healthy=2, desired=2, seen=1, namespace="east", selector=None, **spec):
    status = {"disruptionsAllowed": allowed, "currentHealthy": healthy, "desiredHealthy": desired}
    return Stored(
        {
            "metadata": {"name": "db", "namespace": namespace, "generation": 1},
            "spec": {"selector": {"matchLabels": {"app": "db"}} if selector is None else selector, **spec},
            "status": {**status, "observedGeneration": seen},
        },
        1,
    )


def test_a_budget_with_room_is_charged():
    with_room = budget(allowed=1)
    assert budget_to_charge(pod(), [budget(namespace="west"), with_room]) is with_room


@pytest.mark.parametrize(
    ("found", "why"), [(budget(), "needs 2 healthy pods and has 2 currently"), (budget(allowed=1, seen=0), "processed")]
)
def test_a_budget_without_room_or_not_counted_yet_refuses(found, why):
    with pytest.raises(ApiError) as caught:
        budget_to_charge(pod(), [found])
    assert (caught.value.code, caught.value.reason) == (429, "TooManyRequests")
    assert why in caught.value.details["causes"][0]["message"]


@pytest.mark.parametrize(
    "going", [pod("Pending"), pod("Succeeded"), pod("Failed"), pod(deletionTimestamp="2026-11-22T12:00:00Z")]
)
def test_a_pod_that_serves_nobody_needs_none(going):
    assert budget_to_charge(going, [budget()]) is None


@pytest.mark.parametrize(
    ("selector", "covered"),
    [
        ({}, True),
        ({"matchLabels": {"app": "web"}}, False),
        ({"matchExpressions": [{"key": "tier", "operator": "In", "values": ["1", "2"]}]}, True),
        ({"matchExpressions": [{"key": "tier", "operator": "NotIn", "values": ["1"]}]}, False),
        ({"matchExpressions": [{"key": "app", "operator": "Exists"}, {"key": "x", "operator": "DoesNotExist"}]}, True),
    ],
)
def test_the_selector_says_whose_budget_it_is(selector, covered):
    found = budget(allowed=1, selector=selector)
    assert budget_to_charge(pod(), [found]) is (found if covered else None)


def test_a_pod_that_is_not_ready_goes_while_enough_others_are():
    unready = pod(ready="False")
    assert budget_to_charge(unready, [budget(healthy=2, desired=2)]) is None
    assert budget_to_charge(unready, [budget(healthy=1, unhealthyPodEvictionPolicy="AlwaysAllow")]) is None
    with pytest.raises(ApiError):
        budget_to_charge(unready, [budget(healthy=1, desired=2)])


def test_two_budgets_are_one_too_many():
    with pytest.raises(ApiError, match="more than one PodDisruptionBudget"):
        budget_to_charge(pod(), [budget(allowed=1), budget(allowed=1)])
