"""An eviction is a deletion that asks first whether the pod's disruption budget can spare it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from lab.kube.apiserver.errors import ApiError
from lab.kube.apiserver.selectors import LabelSelector
from lab.kube.apiserver.store import Stored

_SERVES_NOBODY = ("Pending", "Succeeded", "Failed")
_ASK_AGAIN_S = 10


def budget_to_charge(pod: Mapping[str, Any], budgets: Iterable[Stored]) -> Stored | None:
    """The disruption budget that an eviction of this pod draws on; None where the pod may go without one.

    Raises:
        ApiError: 429, the budget does not allow it now; 500, the pod has several.
    """
    metadata, state = pod["metadata"], pod["status"]
    if state.get("phase") in _SERVES_NOBODY or "deletionTimestamp" in metadata:
        return None
    found = [budget for budget in budgets if _covers(budget.data, metadata)]
    if len(found) > 1:
        what = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support."
        raise ApiError(500, "", what)
    if not found or (not _is_ready(state) and _spares_unready(found[0].data)):
        return None
    budget = found[0].data
    name, now = budget["metadata"]["name"], budget["status"]
    if now.get("observedGeneration", 0) < budget["metadata"]["generation"]:
        raise _refusal(f"The disruption budget {name} is still being processed by the server.", _ASK_AGAIN_S)
    if not now["disruptionsAllowed"]:
        needed, present = now["desiredHealthy"], now["currentHealthy"]
        raise _refusal(f"The disruption budget {name} needs {needed} healthy pods and has {present} currently")
    return found[0]


def _covers(budget: Mapping[str, Any], metadata: Mapping[str, Any]) -> bool:
    selector = budget["spec"].get("selector")
    return (
        selector is not None
        and budget["metadata"]["namespace"] == metadata["namespace"]
        and LabelSelector.of(selector).matches(metadata.get("labels") or {})
    )


def _is_ready(state: Mapping[str, Any]) -> bool:
    return any(each["type"] == "Ready" and each["status"] == "True" for each in state.get("conditions") or ())


def _spares_unready(budget: Mapping[str, Any]) -> bool:
    """Whether a pod that is not Ready may go whatever the budget allows: as long as enough others are, by default."""
    now = budget["status"]
    always = budget["spec"].get("unhealthyPodEvictionPolicy") == "AlwaysAllow"
    return always or bool(now["currentHealthy"] >= now["desiredHealthy"] > 0)


def _refusal(why: str, ask_again_s: int = 0) -> ApiError:
    return ApiError(
        429,
        "TooManyRequests",
        "Cannot evict pod as it would violate the pod's disruption budget.",
        causes=[{"reason": "DisruptionBudget", "message": why}],
        **({"retryAfterSeconds": ask_again_s} if ask_again_s else {}),
    )
