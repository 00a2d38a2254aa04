"""Cause seeded random events in a running lab: evictions, rollouts, client churn and a restart of an API server.

A seed determines the events, their regions and their times. The pod that an eviction hits also depends on which exist.
"""

import heapq
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from random import Random
from typing import Protocol

from meshproof.analysis.formation.members import database_of
from meshproof.kube.labels import RUN
from meshproof.lab.admin import CNI_AGENTS, FaultError, LabAdmin, RunningLabAdmin, in_node, node_location
from meshproof.lab.cluster.manifests import kube_object
from meshproof.lab.in_use.tenants import SHOP, WEB, has_tenants, idle_pod_spec, require_simulated_cni
from meshproof.lab.kube.objects import is_ready
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.plan import CLIENT, PolicyPlan
from meshproof.polling import poll

LOG = "events.log"
"""The name of the event log, in the lab's log directory."""

INTERVAL_S = (4.0, 12.0)
"""The range of the time between two events, apart from client churn."""

CLIENT_INTERVAL_S = 10.0

RETRY_TIMEOUT = timedelta(seconds=60)
"""How long an event waits for its API server, or for a pod to evict."""

_CLIENT_POD = "short-lived-client"
_KILL_API_SERVER = "kill -KILL $(grep -lsx kube-apiserver /proc/[0-9]*/comm | cut -d/ -f3)"


class Action(Protocol):
    """An ordinary change to a cluster, from which it recovers by itself."""

    def apply(self, admin: LabAdmin, region: LabRegion, random: Random) -> str:
        """Start the change in a region and return a description of it. Raises FaultError if it is not possible now."""


@dataclass(frozen=True)
class Evict:
    """Evict one of the Ready pods that match a label selector."""

    selector: str

    def apply(self, admin: LabAdmin, region: LabRegion, random: Random) -> str:
        """Evict a random Ready pod that matches the selector, and return a description of the event.

        It uses the Eviction API, as a drain does. Raises FaultError if no such pod exists.
        """
        pods = (admin.get(region.name, f"/api/v1/pods?labelSelector={self.selector}") or {})["items"]
        ready = [pod["metadata"] for pod in pods if is_ready(pod) and "deletionTimestamp" not in pod["metadata"]]
        if not ready:
            raise FaultError(f"no Ready pod matches {self.selector}")
        pod = random.choice(ready)
        eviction = kube_object("policy/v1", "Eviction", pod["name"], pod["namespace"])
        admin.create(region.name, f"/api/v1/namespaces/{pod['namespace']}/pods/{pod['name']}/eviction", eviction)
        return f"evicted pod {pod['namespace']}/{pod['name']}"


@dataclass(frozen=True)
class RollOut:
    """Replace the pods of the workload at an API path."""

    path: str

    def apply(self, admin: LabAdmin, region: LabRegion, random: Random) -> str:
        """Restart the workload as `kubectl rollout restart` does, and return a description of the event."""
        annotations = {"kubectl.kubernetes.io/restartedAt": datetime.now(UTC).isoformat()}
        admin.patch(region.name, self.path, {"spec": {"template": {"metadata": {"annotations": annotations}}}})
        return f"started a rollout of {self.path.partition('/namespaces/')[2]}"


@dataclass(frozen=True)
class RestartApiServer:
    """Restart a cluster's only API server."""

    def apply(self, admin: LabAdmin, region: LabRegion, random: Random) -> str:
        """Kill the region's kube-apiserver, which the kubelet restarts, and return a description of the event."""
        node = region.nodes[0]
        admin.run(node_location(node), in_node(node, "sh", "-c", _KILL_API_SERVER))
        return "restarted kube-apiserver"


@dataclass(frozen=True)
class ChurnClient:
    """Create or delete a pod that has the label of the database's clients."""

    def apply(self, admin: LabAdmin, region: LabRegion, random: Random) -> str:
        """Delete the short-lived database client pod if it exists, else create it; return what was done."""
        path = _client_path(admin, region)
        if admin.get(region.name, path):
            admin.delete(region.name, path)
            return f"deleted pod {_CLIENT_POD}"
        role = (admin.plan.policy or PolicyPlan()).role(CLIENT)
        pod = kube_object("v1", "Pod", _CLIENT_POD, labels={role.key: role.value}, spec=idle_pod_spec())
        admin.create(region.name, path.rpartition("/")[0], pod)
        return f"created pod {_CLIENT_POD}"


_ON_TENANTS = (Evict(f"app={WEB}"), RollOut(f"/apis/apps/v1/namespaces/{SHOP}/deployments/{WEB}"))


@dataclass(frozen=True)
class Event:
    """An action that is due `at` seconds after the start."""

    at: float
    region: LabRegion
    action: Action


def schedule(topology: LabTopology, seed: str) -> Iterator[Event]:
    """Return the endless sequence of events for a seed, in order of time."""
    random = Random(seed)  # noqa: S311 - must be reproducible
    region = random.choice(topology.regions)
    times = count(random.uniform(0, CLIENT_INTERVAL_S), CLIENT_INTERVAL_S)
    client_churn = (Event(at, region, ChurnClient()) for at in times)
    return heapq.merge(client_churn, _rounds(topology, random), key=lambda event: event.at)


def _rounds(topology: LabTopology, random: Random) -> Iterator[Event]:
    """Yield random events endlessly: first every kind of action once, then only actions on other teams' workloads.

    This order lets even a short run see every kind of action.
    """
    actions: list[Action] = [
        Evict(RUN),
        Evict("k8s-app=kube-dns"),
        RollOut("/apis/apps/v1/namespaces/kube-system/deployments/coredns"),
        RollOut(CNI_AGENTS[topology.cni]),
        *_ON_TENANTS,
        RestartApiServer(),
    ]
    at = 0.0
    while True:
        for action in random.sample(actions, len(actions)):
            at += random.uniform(*INTERVAL_S)
            yield Event(at, random.choice(topology.regions), action)
        actions = [*_ON_TENANTS]


@contextmanager
def random_events(admin: RunningLabAdmin, seed: str) -> Iterator[list[str]]:
    """Cause seeded random evictions, rollouts and restarts in a lab during the block. Rollouts may outlast it.

    Yields:
        A growing list with the line "TIME seed SEED +SECONDS s REGION: WHAT" for each event. `LOG` gets the same lines.

    Raises:
        FaultError: the lab has no simulated Calico or Cilium, or an API server is down at the start or stays down at
            the end.
    """
    require_simulated_cni(admin.topology)
    runner = _EventRunner(admin, seed)
    with ThreadPoolExecutor(1, thread_name_prefix="events") as thread:
        running = thread.submit(runner.run)
        try:
            yield runner.lines
        finally:
            runner.stopped.set()
    running.result()


class _EventRunner:
    """Applies and logs a seed's random cluster events, one at a time. An event that waits delays later ones."""

    def __init__(self, admin: RunningLabAdmin, seed: str) -> None:
        self.lines: list[str] = []
        self.stopped = threading.Event()
        self._admin = admin
        self._seed = seed
        self._skipped = () if has_tenants(admin) else _ON_TENANTS
        self._started = time.monotonic()

    def run(self) -> None:
        previous = 0.0
        for event in schedule(self._admin.topology, self._seed):
            if self.stopped.wait(event.at - previous):
                break
            previous = event.at
            if event.action not in self._skipped:
                self._log(event.region, self._apply(event))
        poll(
            self._delete_clients,
            until=lambda _: True,
            within=RETRY_TIMEOUT,
            transient=lambda error: isinstance(error, FaultError),
        )

    def _apply(self, event: Event) -> str:
        try:
            return poll(
                lambda: event.action.apply(self._admin, event.region, Random(event.at)),  # noqa: S311
                within=RETRY_TIMEOUT,
                transient=lambda error: isinstance(error, FaultError) and not self.stopped.is_set(),
            )
        except FaultError as error:
            return f"skipped {event.action}: {error}"

    def _delete_clients(self) -> None:
        for region in self._admin.topology.regions:
            self._admin.delete(region.name, _client_path(self._admin, region))

    def _log(self, region: LabRegion, what: str) -> None:
        now = datetime.now(UTC).isoformat(timespec="milliseconds")
        line = f"{now} seed {self._seed} +{time.monotonic() - self._started:.1f} s {region.name}: {what}"
        self.lines.append(line)
        with (self._admin.folder.logs / LOG).open("a") as log:
            log.write(f"{line}\n")


def _client_path(admin: LabAdmin, region: LabRegion) -> str:
    return f"/api/v1/namespaces/{database_of(admin.plan).namespace(region.name)}/pods/{_CLIENT_POD}"
