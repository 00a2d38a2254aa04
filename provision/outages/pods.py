"""Select the target pods of an outage, delete them, and watch until they have terminated."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from http import HTTPStatus

from analysis.core.fleet import ClusterHandle
from analysis.facts.outage import PodEnd
from kube.cluster import KubeObject
from kube.errors import suppress_status
from provision.connection import connected
from provision.outages import OutageError
from provision.outages.replicas import listed, pods_of

GONE_AFTER_GRACE = timedelta(seconds=60)
"""Time beyond the grace period for the kubelet and the API server to remove a pod."""

DEFAULT_GRACE_S = 30.0
"""The Kubernetes default of terminationGracePeriodSeconds."""


@dataclass(frozen=True)
class Doomed:
    """Pods of one namespace that an outage terminates.

    Attributes:
        selector: a label selector that matches at least these pods.
        resource_version: of the list, to start a watch from.
        listed_at: seconds on the monotonic clock.
    """

    handle: ClusterHandle
    namespace: str
    selector: str
    pods: tuple[KubeObject, ...]
    version: str
    found: float


def find(handle: ClusterHandle, namespace: str, selector: str, predicate: Callable[[KubeObject], bool]) -> Doomed:
    """Return the pods that match both the label selector and the predicate.

    Raises:
        OutageError: no pod matches, or an API request failed.
    """
    with connected(handle, OutageError) as api:
        pods, version = listed(api, namespace, selector)
    targets = tuple(filter(predicate, pods))
    if not targets:
        raise OutageError("no matching pod", where=f"{handle.region}: {namespace}", expected=selector)
    return Doomed(handle, namespace, selector, targets, version, time.monotonic())


def delete(targets: Doomed, *, grace: int | None = None) -> None:
    """Delete the pods with a grace period of `grace` seconds, by default their own. Raises `OutageError`."""
    with connected(targets.handle, OutageError) as api:
        for pod in targets.pods:
            api.delete(f"{pods_of(targets.namespace)}/{pod['metadata']['name']}", grace_seconds=grace)


def all_ends(targets: Sequence[Doomed]) -> tuple[PodEnd, ...]:
    """Wait until all pods are removed and return their termination status.

    Raises:
        OutageError: a pod still exists `DELETION_MARGIN` after its grace period.
    """
    # The threads only watch, so an interrupted caller can heal at once without racing against them.
    pool = ThreadPoolExecutor(max_workers=max(1, len(targets)))
    try:
        return tuple(end for ends in pool.map(_ends, targets) for end in ends)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _ends(targets: Doomed) -> list[PodEnd]:
    namespace, selector, version = targets.namespace, targets.selector, targets.version
    pending = {pod["metadata"]["uid"]: pod for pod in targets.pods}
    longest = max(map(_grace, targets.pods), default=0.0)
    deadline = targets.found + longest + GONE_AFTER_GRACE.total_seconds()
    terminations: list[PodEnd] = []
    with connected(targets.handle, OutageError) as api:
        while pending:
            remaining = timedelta(seconds=deadline - time.monotonic())
            if remaining <= timedelta():
                raise OutageError(
                    "pods are stuck terminating",
                    where=f"{api.region}: {namespace}",
                    expected=f"removal within {GONE_AFTER_GRACE.total_seconds():g} s after {longest:g} s of grace",
                    observed=", ".join(str(pod["metadata"]["name"]) for pod in pending.values()),
                    cause="their node is unreachable",
                )
            with suppress_status(HTTPStatus.GONE):
                for kind, pod in api.watch(pods_of(namespace), since=version, within=remaining, labelSelector=selector):
                    if (uid := pod["metadata"]["uid"]) in pending:
                        pending[uid] = pod
                        if kind == "DELETED":
                            terminations.append(_end(api.region, pending.pop(uid), time.monotonic() - targets.found))
                    if not pending:
                        return terminations
            existing, version = listed(api, namespace, selector)  # the watch expired and may have missed deletions
            for uid in pending.keys() - {pod["metadata"]["uid"] for pod in existing}:
                terminations.append(_end(api.region, pending.pop(uid), None))
    return terminations


def _end(region: str, pod: KubeObject, seconds: float | None) -> PodEnd:
    """Read the last status of the database container, which is the pod's first."""
    name = pod["spec"]["containers"][0]["name"]
    states = {each["name"]: each for each in pod.get("status", {}).get("containerStatuses") or ()}
    terminated = states.get(name, {}).get("state", {}).get("terminated") or {}
    return PodEnd(region, pod["metadata"]["name"], seconds, terminated.get("exitCode"), _grace(pod))


def _grace(pod: KubeObject) -> float:
    return float(pod["spec"].get("terminationGracePeriodSeconds", DEFAULT_GRACE_S))
