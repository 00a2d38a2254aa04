"""Follow the views of the clusters, and write the changes that can affect an observation to the run's change log."""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from ipaddress import IPv4Network

from meshproof.analysis.routing.expected import is_reflector
from meshproof.gathering import lifecycle
from meshproof.gathering.lifecycle import PROGRESS_DEADLINE, Event
from meshproof.kube.absence import list_unfiltered, read_unavailable_nodes, unavailable_nodes
from meshproof.kube.cluster import KubeObject
from meshproof.kube.database import controller_of
from meshproof.kube.errors import ProbeError
from meshproof.kube.labels import OWNED
from meshproof.kube.nodes import excluding_label, is_unreachable
from meshproof.kube.objects import is_ready
from meshproof.kube.pod_status import warning_events
from meshproof.kube.view import MAX_AGE, NODES, PODS, ClusterView
from meshproof.logs import ignore_errors, log
from meshproof.model.changes import RESUME_TIME, ClusterChange, Dependency
from meshproof.model.plan import Plan
from meshproof.probes.observers.crashes import last_crashes, purpose_of
from meshproof.probes.observers.inventory import read_node
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import run_label
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.storage.changes import ChangeLog

POLL_INTERVAL = timedelta(milliseconds=250)
"""The time between two reads of the cluster views. A view that is current answers from memory."""

RECONNECT_INTERVAL = timedelta(seconds=2)

RELIST_INTERVAL = timedelta(seconds=30)
"""The time between two lists of all pods, which show the changes if the permission to watch is missing."""


class ChangeTracker:
    """Turns the updates of one cluster's pods and nodes into `changes`. Not thread-safe.

    The methods' argument `kind` is PODS or NODES. A node that is already down, or a pod that is already stuck, when the
    run begins does not count as a change, and is not waited for. If it recovers later, it counts as a restart that has
    lasted since the run began.

    Attributes:
        lost_in_setup: for each node that was down after the setup, why the mesh or database needs it, or "".
    """

    def __init__(
        self,
        plan: Plan,
        region: str,
        run: str,
        change_log: ChangeLog,
        events_of: Callable[[str], Sequence[KubeObject]] = lambda _namespace: (),
    ) -> None:
        self.lost_in_setup: Mapping[str, str] = {}
        self._events_of = events_of
        self._recovered: set[str] = set()  # the nodes that have become Ready again
        self._old_states: dict[str, datetime] = {}  # when the run first saw them, by subject
        self._down_nodes: dict[str, str] = {}  # why they are needed, by name
        self._evictions: Counter[tuple[str, ...]] = Counter()  # from needed nodes that are down, by controller
        self._changes: list[ClusterChange] = []
        self._disconnection: ClusterChange | None = None
        self._plan = plan
        self._region = region
        self._run = run
        self._log = change_log
        self._unfinished: dict[str, int] = {}  # the index in `_changes`, by subject
        self._crash_loops: dict[str, int] = {}  # the same for the pods that are Ready in a crash loop
        self._blocks: set[tuple[str, IPv4Network]] = set()
        self._reflectors: set[str] = set()

    @property
    def changes(self) -> list[ClusterChange]:
        """The changes of pods and nodes so far."""
        return list(filter(None, [*map(self._discount_lost_node, self._changes), self._disconnection]))

    def _discount_lost_node(self, change: ClusterChange) -> ClusterChange | None:
        """Return a change, with its end capped if it is unfinished and its node has been down since the run's setup.

        If the mesh or database needs that node, return None to drop the change: a retry would fail anyway.
        """
        if change.completed or change.node not in self.lost_in_setup or change.node in self._recovered:
            return change
        if self.lost_in_setup[change.node]:
            return None
        return replace(change, end=min(change.end, change.start + Event.UNREACHABLE.delay))

    def add_cluster(self, nodes: Sequence[KubeObject], pods: Sequence[KubeObject], now: datetime) -> None:
        """Note the state of all nodes and pods when the run begins."""
        for node in nodes:  # first, because they say which pods are route reflectors
            self.add_existing(NODES, node, now)
        unavailable = unavailable_nodes(self._plan, self._region, nodes, pods)
        joining = {change.node for change in self._changes}
        self._down_nodes = {name: reason for name, reason in unavailable.items() if name not in joining}
        for pod in sorted(pods, key=lifecycle.is_terminating, reverse=True):  # an eviction precedes its replacement
            self.add_existing(PODS, pod, now)

    def add_existing(self, kind: str, item: KubeObject, now: datetime) -> None:
        """Record a pod or node that is starting, terminating or already down when the run begins."""
        if kind == PODS and (block := lifecycle.block_of(item, self._plan, self._region)):
            self._blocks.add(block)
        if kind == NODES:
            self._note_reflector(item)
        if lifecycle.is_complete(item) or _is_own(item) or not (dependency := self._dependency(kind, item)):
            return
        event, deadline = lifecycle.event_in_progress(item, now, is_node=kind == NODES) or (None, now)
        is_recent = deadline > now
        if kind == NODES:
            is_old_state = is_unreachable(item) or not is_recent
        elif not is_recent or self._follows_from_down_node(event, item):
            return
        else:
            events = self._events_of(item["metadata"]["namespace"]) if dependency < Dependency.WORKLOADS else ()
            is_old_state = lifecycle.is_stuck(item, events)
        if is_old_state:
            self._old_states[_subject(kind, item)] = now
        elif event:
            self._begin(_subject(kind, item), event, dependency, now, deadline)
            self._place(kind, item)

    def _follows_from_down_node(self, event: Event | None, pod: KubeObject) -> bool:
        """Return whether a pod is on a node that was down from the start, or replaces a pod evicted from such a node.

        The call also counts evictions, to recognize their replacements, but only from nodes that the mesh or database
        needs. Other replacements stay ordinary changes, so that their start cannot fail a run that could pass.
        """
        node, controller = pod["spec"].get("nodeName"), (pod["metadata"]["namespace"], *controller_of(pod))
        if node in self._down_nodes and node not in self._recovered:
            if event is Event.DELETED and self._down_nodes[node] and controller_of(pod)[0] == "ReplicaSet":
                self._evictions[controller] += 1
            return True
        if event is Event.CREATED and self._evictions[controller]:
            self._evictions[controller] -= 1
            return True
        return False

    def update(self, kind: str, before: KubeObject | None, after: KubeObject | None, now: datetime) -> None:
        """Record the change that an update of a pod or node begins or ends."""
        item = after or before
        assert item is not None
        if kind == PODS:
            self._follow_blocks(item, now)
        else:
            self._note_reflector(item)
        if (dependency := self._dependency(kind, item)) is None:
            return
        subject = _subject(kind, item)
        event = lifecycle.node_event(before, after) if kind == NODES else lifecycle.pod_event(before, after)
        if kind == NODES and event is Event.READY:
            self._recovered.add(item["metadata"]["name"])
        if kind == PODS and self._follows_from_down_node(event, item):
            return
        if subject in self._old_states and lifecycle.is_complete(after) and not lifecycle.is_failing(item):
            self._begin(subject, event or Event.READY, dependency, self._old_states.pop(subject), now)
        elif event and not (self._is_intended(event, item) or self._is_crash(event, item)):
            grace = timedelta(seconds=item["metadata"].get("deletionGracePeriodSeconds", 0))
            self._begin(subject, event, dependency, now, now + grace + PROGRESS_DEADLINE)
        self._place(kind, item)
        # No observer uses a terminating workload pod, and the run replaces its own pods without delay.
        unused = _is_own(item) or (dependency is Dependency.WORKLOADS and lifecycle.is_terminating(item))
        if unused or lifecycle.is_complete(after):
            self._end(subject, now, completed=True)
        elif lifecycle.is_failing(item):
            self._end(subject, now, completed=False)
        if kind == PODS and dependency < Dependency.WORKLOADS and not _is_own(item):
            self._follow_crash_loop(subject, dependency, before, after, now)

    def _note_reflector(self, node: KubeObject) -> None:
        if is_reflector(self._plan.region(self._region), read_node(self._region, node)):
            self._reflectors.add(node["metadata"]["name"])

    def _place(self, kind: str, item: KubeObject) -> None:
        """Set the node name on the unfinished change of a pod or node, once known. A new pod has none at first."""
        index = self._unfinished.get(_subject(kind, item))
        if index is not None and not self._changes[index].node:
            node, node_only = lifecycle.node_of(item, is_node=kind == NODES)
            if node in self._reflectors and not _is_own(item):  # a probe pod reflects no routes
                node_only = False
            change = self._changes[index]
            services_only = kind == PODS and lifecycle.is_kube_proxy(item)
            self._changes[index] = replace(change, node=node, node_only=node_only, services_only=services_only)

    def _follow_blocks(self, pod: KubeObject, now: datetime) -> None:
        """Record the first use of a pod's IPAM block as a cluster change.

        A new block alters every node's routes, so routing tables that were read at different times may disagree.
        """
        block = lifecycle.block_of(pod, self._plan, self._region)
        if block is None or block in self._blocks:
            return
        self._blocks.add(block)
        if not _is_own(pod):
            subject = "block {1} on node {0}".format(*block)
            self._begin(subject, Event.FIRST_USE, Dependency.SERVICES, now, now)
            self._end(subject, now, completed=True)

    def _follow_crash_loop(
        self, subject: str, dependency: Dependency, before: KubeObject | None, after: KubeObject | None, now: datetime
    ) -> None:
        resumes = lifecycle.resumes_crash_loop(before, after, now)
        if (resumes or after is None or not is_ready(after)) and subject in self._crash_loops:
            index = self._crash_loops.pop(subject)
            self._changes[index] = replace(self._changes[index], end=min(now, self._changes[index].end))
        if resumes:
            self._crash_loops[subject] = len(self._changes)
            self._add(subject, Event.CRASH_LOOP, dependency, now, now + PROGRESS_DEADLINE)

    def set_connected(self, now: datetime, *, connected: bool) -> None:
        """Record whether the watches on the API server work. A lasting disconnection counts as a change.

        Watches end when an API server restarts.
        """
        if not connected and self._disconnection is None:
            description, deadline = f"the API server {Event.DISCONNECTED.value}", now + PROGRESS_DEADLINE
            self._disconnection = ClusterChange(
                self._region, description, Dependency.NETWORK, now, deadline, completed=False, tentative=True
            )
        elif connected and (change := self._disconnection):
            self._disconnection = None
            if now - change.start >= RESUME_TIME:
                log.info("observed a change in %s", change)
                self._changes.append(replace(change, end=now, completed=True, tentative=False))

    def abandon(self, now: datetime, regions: Collection[str]) -> None:
        """End all unfinished changes if this cluster is in the unreachable `regions`, so that no retry waits."""
        if self._region not in regions:
            return
        for subject in list(self._unfinished):
            self._end(subject, now, completed=False)
        if (change := self._disconnection) and change.tentative:
            # A view notices this late that its server has gone silent.
            self._disconnection = replace(change, start=change.start - MAX_AGE, end=now, tentative=False)

    def _dependency(self, kind: str, item: KubeObject) -> Dependency | None:
        if kind == PODS:
            return lifecycle.dependency_of(item, self._plan, self._region, self._run)
        return None if excluding_label(item, self._plan.region(self._region).exclude_nodes) else Dependency.NETWORK

    def _is_intended(self, event: Event, item: KubeObject) -> bool:
        if not _is_own(item):
            return False
        path = "/api/v1/namespaces/{namespace}/pods/{name}".format_map(item["metadata"])
        return event is Event.CREATED or self._log.is_own_deletion(path)

    def _is_crash(self, event: Event, pod: KubeObject) -> bool:
        """Return whether an event is a pod crash that the checks report. Such a crash must not justify a retry."""
        return event is Event.RESTARTED and any(last_crashes(pod)) and bool(purpose_of(pod, self._plan, self._region))

    def _begin(self, subject: str, event: Event, dependency: Dependency, now: datetime, deadline: datetime) -> None:
        self._end(subject, now, completed=False)
        self._unfinished[subject] = len(self._changes)
        self._add(subject, event, dependency, now, deadline)

    def _add(self, subject: str, event: Event, dependency: Dependency, now: datetime, deadline: datetime) -> None:
        description = f"{subject} {event.value}"
        log.info("observed a change in %s: %s", self._region, description)
        change = ClusterChange(self._region, description, dependency, now - event.delay, deadline, completed=False)
        self._changes.append(replace(change, crash_loop=event is Event.CRASH_LOOP))

    def _end(self, subject: str, now: datetime, *, completed: bool) -> None:
        if (index := self._unfinished.pop(subject, None)) is not None:
            self._changes[index] = replace(self._changes[index], end=now, completed=completed)


def _subject(kind: str, item: KubeObject) -> str:
    return ("node {name}" if kind == NODES else "pod {namespace}/{name}").format_map(item["metadata"])


def _is_own(item: KubeObject) -> bool:
    return OWNED in (item["metadata"].get("labels") or {})


class ChangeMonitor:
    """Watches the pods and nodes of all clusters, and writes their changes to the run's change log until stopped."""

    def __init__(self, clusters: Clusters, change_log: ChangeLog) -> None:
        self._clusters = clusters
        self._log = change_log
        self._stopped = threading.Event()
        self._lock = threading.Lock()  # for the fields below
        self._trackers: dict[ClusterView, ChangeTracker] = {}
        self._read_until: dict[tuple[ClusterView, str], float] = {}
        self._lost_in_setup: dict[ClusterView, Mapping[str, str]] = {}
        self._written: tuple[ClusterChange, ...] = ()

    def start(self) -> None:
        """Start the threads that watch each reachable cluster and write the change log."""
        threading.Thread(target=self._keep_flushing, name="changes", daemon=True).start()
        for region in self._clusters.reachable_regions:
            threading.Thread(target=self._follow, args=(region,), name=f"changes-{region}", daemon=True).start()

    def end_setup(self, probe_set: ProbeSet) -> None:
        """Record which nodes without a probe pod are down after the setup, so that retries do not wait for them.

        Kubernetes may have marked such a node as not Ready only during the setup, or may still show it as Ready.
        """
        lost: dict[ClusterView, Mapping[str, str]] = {}
        for region in {node.region for node in probe_set.unprobed}:
            cluster = self._clusters.cluster(region)
            down = read_unavailable_nodes(cluster, self._clusters.fleet.plan, probe_set.silent_nodes(region))
            lost[cluster.view] = {name: down[name] for name in probe_set.problems(region) if name in down}
        with self._lock:
            self._lost_in_setup = lost

    def stop(self) -> None:
        """Stop writing to the change log."""
        with self._lock:
            self._stopped.set()

    def flush(self) -> None:
        """Write the pod and node changes seen so far to the change log, without an API request. Raises OSError."""
        with self._lock:
            if not self._running:
                return
            changes: list[ClusterChange] = []
            for view, tracker in self._trackers.items():
                tracker.lost_in_setup = self._lost_in_setup.get(view, {})
                self._read_updates(view, tracker)
                changes += tracker.changes
            current = tuple(sorted(changes, key=lambda change: change.start))
            if current != self._written:
                self._log.set_changes(current)
                self._written = current

    @property
    def _running(self) -> bool:
        return not (self._stopped.is_set() or self._log.closed)

    def _keep_flushing(self) -> None:
        while self._running:
            pause = RECONNECT_INTERVAL
            with ignore_errors("writing the changes", OSError):
                self.flush()
                pause = POLL_INTERVAL
            self._stopped.wait(pause.total_seconds())

    def _follow(self, region: str) -> None:
        while self._running and region in self._clusters.reachable_regions:
            next_attempt = time.monotonic() + RECONNECT_INTERVAL.total_seconds()
            with ignore_errors(f"following the changes of {region}", ProbeError, OSError):
                view = self._connect(region)
                self.flush()
                while not self._stopped.is_set() and view.is_current(PODS, NODES):
                    self._stopped.wait(POLL_INTERVAL.total_seconds())
                self.flush()
                if view.is_watch_denied(PODS, NODES):
                    self._stopped.wait(RELIST_INTERVAL.total_seconds())
            self._stopped.wait(max(0, next_attempt - time.monotonic()))

    def _connect(self, region: str) -> ClusterView:
        cluster = self._clusters.cluster(region)
        since = cluster.view.mark(PODS, NODES)
        if cluster.view not in self._trackers:
            plan, run = self._clusters.fleet.plan, run_label(self._clusters.run_id)
            tracker = ChangeTracker(plan, region, run, self._log, cache(partial(warning_events, cluster)))
            tracker.add_cluster(cluster.items(NODES), list_unfiltered(cluster, PODS), datetime.now(UTC))
            with self._lock:
                self._read_until |= {(cluster.view, kind): since for kind in (PODS, NODES)}
                self._trackers[cluster.view] = tracker
        return cluster.view

    def _read_updates(self, view: ClusterView, tracker: ChangeTracker) -> None:
        now = datetime.now(UTC)
        tracker.set_connected(now, connected=view.is_current(PODS, NODES) or view.is_watch_denied(PODS, NODES))
        tracker.abandon(now, [cluster.region for cluster in self._clusters.unreachable])
        for kind in (NODES, PODS):
            for update in view.changes(kind, self._read_until[view, kind]):
                tracker.update(kind, update.before, update.after, now)
                self._read_until[view, kind] = math.nextafter(update.at, math.inf)
