"""Collect the fact family "crashes" from the updates of pods that the run has watched."""

import math
from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import datetime, timedelta

from meshproof.kube.availability import workload_of
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import is_member
from meshproof.kube.labels import OWNED
from meshproof.kube.pods import has_terminated
from meshproof.kube.view import PODS
from meshproof.model.changes import Dependency
from meshproof.model.cni import MESHES
from meshproof.model.facts import Crash, Crashes, PodCrashes, PodPurpose
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan
from meshproof.probes.observers.observer import Phase, merge_regions, observer
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import CALICO_NAMESPACES
from meshproof.probes.runtime.probe_pods import ProbeSet

RECENT = timedelta(hours=1)

_CNI_WORKLOADS = {name for mesh in MESHES for name in (mesh.agent, mesh.control_plane)}
"""The workloads whose crash is a finding. Operators and controllers exit by design when they lose their Lease."""

_NODE_RESTARTED = ("Unknown", "ContainerStatusUnknown")


@observer(
    "crashes",
    phase=Phase.LAST,
    after=["performance", "idle"],
    needs=(),
    depends_on=Dependency.WORKLOADS,
    covers_run=True,
)
def observe_crashes(clusters: Clusters, _probe_set: ProbeSet) -> Crashes:
    """Collect the crashes of database and CNI pods, after the run's last probe and before its first disruption."""

    def read(cluster: Cluster) -> Crashes:
        current = cluster.items(PODS)
        earlier = [update.before for update in cluster.view.changes(PODS, -math.inf) if update.before]
        return Crashes(tuple(follow_pods([*earlier, *current], clusters.fleet.plan, cluster.region, clusters.created)))

    return merge_regions(clusters, Crashes, read, "pods")


def follow_pods(states: Iterable[KubeObject], plan: Plan, region: str, start: datetime) -> Iterator[PodCrashes]:
    """Yield each database and CNI pod's recent crashes, from successive Pod objects of a run that began at `start`."""
    by_pod = grouped(
        ((pod["metadata"]["name"], purpose, pod["metadata"].get("uid")), pod)
        for pod in states
        if (purpose := purpose_of(pod, plan, region))
    )
    for (name, purpose, _), history in by_pod.items():
        yield PodCrashes(region, name, purpose, _recent_crashes(history, start))


def _recent_crashes(history: Iterable[KubeObject], start: datetime) -> tuple[Crash, ...]:
    found: dict[tuple[str, str], Crash] = {}
    was_ready: set[str] = set()  # a container that is starting may exit until its dependencies are there
    for pod in history:
        for crash in last_crashes(pod):
            finished = datetime.fromisoformat(crash.finished)
            if finished > start - RECENT:
                during_run = crash.container in was_ready and finished > start
                found.setdefault((crash.container, crash.finished), replace(crash, during_run=during_run))
        was_ready.update(container["name"] for container in _containers(pod) if container.get("ready"))
    return tuple(found.values())


def purpose_of(pod: KubeObject, plan: Plan, region: str) -> PodPurpose | None:
    """Return `DATABASE` or `CNI` for a pod of either, whose crash is a finding; None for any other pod."""
    metadata = pod["metadata"]
    if OWNED in (metadata.get("labels") or {}):
        return None
    if plan.database and is_member(pod, plan.database, region):
        return PodPurpose.DATABASE
    workload = workload_of(pod)
    is_cni = workload in _CNI_WORKLOADS and metadata["namespace"] in (*CALICO_NAMESPACES, plan.cni_namespace)
    return PodPurpose.CNI if is_cni else None


def last_crashes(pod: KubeObject) -> Iterator[Crash]:
    """Yield the abnormal exits that a pod's status shows, unless the pod or its node was being stopped."""
    conditions = pod.get("status", {}).get("conditions") or ()
    evicted = any(condition["type"] == "DisruptionTarget" and condition["status"] == "True" for condition in conditions)
    if evicted or pod["metadata"].get("deletionTimestamp") or has_terminated(pod):
        return
    for container in _containers(pod):
        for state in ("lastState", "state"):
            ended = (container.get(state) or {}).get("terminated") or {}
            if ended.get("exitCode") and ended.get("finishedAt") and ended.get("reason") not in _NODE_RESTARTED:
                yield Crash(
                    container=container["name"],
                    exit_code=ended["exitCode"],
                    reason=ended.get("reason") or "Error",
                    finished=ended["finishedAt"],
                    restarts=container.get("restartCount", 0),
                )


def _containers(pod: KubeObject) -> list[KubeObject]:
    return pod.get("status", {}).get("containerStatuses") or []
