"""Pods that are to end: found, told, and watched until they are gone."""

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
"""How much longer than its grace period a pod may take to be gone: kubelet and API server have their own pace."""

DEFAULT_GRACE_S = 30.0
"""What Kubernetes gives a pod that does not say."""


@dataclass(frozen=True)
class Doomed:
    """Pods of one namespace that are about to end.

    Attributes:
        selector: labels of theirs, and perhaps of others.
        version: from which changes of them can be watched.
        found: when that was (s, monotonic clock).
    """

    handle: ClusterHandle
    namespace: str
    selector: str
    pods: tuple[KubeObject, ...]
    version: str
    found: float


def find(handle: ClusterHandle, namespace: str, selector: str, chosen: Callable[[KubeObject], bool]) -> Doomed:
    """The pods that are to end.

    Args:
        handle: of the cluster.
        namespace: theirs.
        selector: labels of theirs ("k8s-app=calico-node").
        chosen: which of those that the selector finds.

    Raises:
        OutageError: there are none, or the API refuses.
    """
    with connected(handle, OutageError) as api:
        pods, version = listed(api, namespace, selector)
    doomed = tuple(filter(chosen, pods))
    if not doomed:
        raise OutageError("no such pod is there", where=f"{handle.region}: {namespace}", expected=selector)
    return Doomed(handle, namespace, selector, doomed, version, time.monotonic())


def delete(doomed: Doomed, *, grace: int | None = None) -> None:
    """Tell pods to end.

    Args:
        doomed: which.
        grace: how much time they get (s); what they ask for when it is None.

    Raises:
        OutageError: the API refuses.
    """
    with connected(doomed.handle, OutageError) as api:
        for pod in doomed.pods:
            api.delete(f"{pods_of(doomed.namespace)}/{pod['metadata']['name']}", grace_seconds=grace)


def all_ends(doomed: Sequence[Doomed]) -> tuple[PodEnd, ...]:
    """Return when all those pods are gone; and how each ended.

    Raises:
        OutageError: one is still there long after its grace period.
    """
    # Only watched in threads: whoever is interrupted here heals at once, and no thread does harm after that.
    pool = ThreadPoolExecutor(max_workers=max(1, len(doomed)))
    try:
        return tuple(end for ends in pool.map(_ends, doomed) for end in ends)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _ends(doomed: Doomed) -> list[PodEnd]:
    namespace, selector, version = doomed.namespace, doomed.selector, doomed.version
    left = {pod["metadata"]["uid"]: pod for pod in doomed.pods}
    longest = max(map(_grace, doomed.pods), default=0.0)
    deadline = doomed.found + longest + GONE_AFTER_GRACE.total_seconds()
    found: list[PodEnd] = []
    with connected(doomed.handle, OutageError) as api:
        while left:
            remaining = timedelta(seconds=deadline - time.monotonic())
            if remaining <= timedelta():
                raise OutageError(
                    "pods that were told to end are still there",
                    where=f"{api.region}: {namespace}",
                    expected=f"to be gone {GONE_AFTER_GRACE.total_seconds():g} s after their grace period of "
                    f"{longest:g} s",
                    observed=", ".join(str(pod["metadata"]["name"]) for pod in left.values()),
                    cause="their node does not answer",
                )
            with suppress_status(HTTPStatus.GONE):
                for kind, pod in api.watch(pods_of(namespace), since=version, within=remaining, labelSelector=selector):
                    if (uid := pod["metadata"]["uid"]) in left:
                        left[uid] = pod
                        if kind == "DELETED":
                            found.append(_end(api.region, left.pop(uid), time.monotonic() - doomed.found))
                    if not left:
                        return found
            there, version = listed(api, namespace, selector)  # the watch expired and may have missed deletions
            for uid in left.keys() - {pod["metadata"]["uid"] for pod in there}:
                found.append(_end(api.region, left.pop(uid), None))
    return found


def _end(region: str, pod: KubeObject, seconds: float | None) -> PodEnd:
    """How the pod's database container ended, which is its first, as its status told last."""
    name = pod["spec"]["containers"][0]["name"]
    states = {each["name"]: each for each in pod.get("status", {}).get("containerStatuses") or ()}
    terminated = states.get(name, {}).get("state", {}).get("terminated") or {}
    return PodEnd(region, pod["metadata"]["name"], seconds, terminated.get("exitCode"), _grace(pod))


def _grace(pod: KubeObject) -> float:
    return float(pod["spec"].get("terminationGracePeriodSeconds", DEFAULT_GRACE_S))
