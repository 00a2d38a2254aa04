"""Simulate the Tigera operator's status reporting: derive TigeraStatus from the state of Calico's workloads."""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

from meshproof.lab.calico.control_plane import CALICO_NODE, KUBE_CONTROLLERS, NAMESPACE, TIGERA_STATUSES, TYPHA
from meshproof.lab.kube.client import DAEMON_SETS, DEPLOYMENTS, ApiClient, KubeObject, Reflector, reconcile
from meshproof.lab.kube.objects import timestamp

STATUS = "calico"
_REQUIRED = (("DaemonSet", CALICO_NODE), ("Deployment", TYPHA), ("Deployment", KUBE_CONTROLLERS))


def check_workloads(workloads: Iterable[KubeObject]) -> list[dict[str, str]]:
    """Return the TigeraStatus conditions of Calico's DaemonSet and Deployments, without `lastTransitionTime`."""
    by_name = {(workload["kind"], workload["metadata"]["name"]): workload for workload in workloads}
    missing = "; ".join(
        f'{kind} "{NAMESPACE}/{name}" is missing' for kind, name in _REQUIRED if (kind, name) not in by_name
    )
    unready = "; ".join(
        f'{kind} "{NAMESPACE}/{name}" is not available (awaiting {pending} of {desired})'
        for kind, name in _REQUIRED
        for workload in filter(None, [by_name.get((kind, name))])
        for desired, pending in [_pod_counts(workload)]
        if pending or not desired
    )
    available = not unready and not missing
    return [
        _condition("Available", available, "AllObjectsAvailable", "All objects available", "ResourceNotReady"),
        _condition("Progressing", bool(unready), "ResourceNotReady", unready, "AllObjectsAvailable"),
        _condition("Degraded", bool(missing), "ResourceMissing", missing, "AllObjectsAvailable"),
    ]


def _pod_counts(workload: KubeObject) -> tuple[int, int]:
    """Return the desired number of pods, and how many of them are not ready or not updated."""
    status = workload.get("status") or {}
    if workload["kind"] == "DaemonSet":
        desired, ready = status.get("desiredNumberScheduled", 0), status.get("numberReady", 0)
        updated = status.get("updatedNumberScheduled", desired)
    else:
        desired = workload["spec"].get("replicas", 1)
        ready, updated = status.get("readyReplicas", 0), status.get("updatedReplicas", 0)
    return desired, desired - min(ready, updated, desired)


def _condition(kind: str, is_true: bool, reason: str, message: str, false_reason: str) -> dict[str, str]:
    if is_true:
        return {"type": kind, "status": "True", "reason": reason, "message": message}
    return {"type": kind, "status": "False", "reason": false_reason, "message": ""}


class TigeraOperator:
    """Maintains TigeraStatus/calico in one cluster. `client` authenticates as the operator."""

    def __init__(self, client: ApiClient) -> None:
        self._client = client
        self._workloads = tuple(Reflector(client, kind, namespace=NAMESPACE) for kind in (DAEMON_SETS, DEPLOYMENTS))
        self._statuses = Reflector(client, TIGERA_STATUSES)

    async def run(self) -> None:
        """Keep TigeraStatus/calico in sync with the state of Calico's workloads until cancelled."""
        await reconcile(self._update_status, *self._workloads, self._statuses)

    async def _update_status(self) -> None:
        status = self._statuses.get(STATUS)
        if status is None:
            await self._client.create(TIGERA_STATUSES, {"metadata": {"name": STATUS}, "spec": {}})
        current = {item["type"]: item for item in ((status or {}).get("status") or {}).get("conditions", ())}
        conditions = check_workloads(item for workloads in self._workloads for item in workloads)
        if any(_differs(condition, current.get(condition["type"])) for condition in conditions):
            now = timestamp(datetime.now(UTC))
            timestamped = [
                condition | {"lastTransitionTime": _transition_time(condition, current, now)}
                for condition in conditions
            ]
            await self._client.patch_status(TIGERA_STATUSES, STATUS, {"conditions": timestamped})


def _differs(condition: Mapping[str, str], current: Mapping[str, Any] | None) -> bool:
    return current is None or any(current.get(key) != value for key, value in condition.items())


def _transition_time(condition: Mapping[str, str], current: Mapping[str, Mapping[str, str]], now: str) -> str:
    previous = current.get(condition["type"])
    return previous["lastTransitionTime"] if previous and previous["status"] == condition["status"] else now
