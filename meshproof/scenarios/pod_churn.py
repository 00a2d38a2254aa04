"""Create and delete probe pods, and measure how quickly other nodes converge on each change."""

import json
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network
from itertools import count

from meshproof.analysis.reachability.partition import NodePaths
from meshproof.analysis.routing.convergence import (
    ConvergenceHistory,
    ExpectedChange,
    Sample,
    TimelineEntry,
    build_timeline,
)
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import DeadlineExceeded, ProbeError
from meshproof.kube.labels import RUN, churn_prefix
from meshproof.model.cni import Cni
from meshproof.model.facts import Addressing, Gap
from meshproof.model.formatting import format_list
from meshproof.model.layer import Layer
from meshproof.model.plan import BgpTopology
from meshproof.model.subjects import NodeRef, RegionRef, Subject, locate
from meshproof.polling import poll
from meshproof.probes.messages import BatchSpec
from meshproof.probes.observers.calico.routing import unsynchronized_peers
from meshproof.probes.observers.cilium.federation import unsynced_clusters
from meshproof.probes.observers.cilium.forwarding import tunnelled_prefixes
from meshproof.probes.observers.observer import observe
from meshproof.probes.observers.routing.kernel import routed_prefixes
from meshproof.probes.runtime import deploy, ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.storage.evidence import Evidence

type Condition = Callable[[Cluster, ProbePod], tuple[bool, str]]
"""Evaluated at an observer pod; returns (holds, detail) or raises ProbeError."""

type Invariant = tuple[str, Sequence[ProbePod], Condition]
"""(subject, observers, condition) for a condition that must hold continuously."""

OVERRUN = timedelta(seconds=2)
"""Polling continues this long past the budget, so that a verdict can report the overrun."""

CONTROL_TIMEOUT = timedelta(seconds=5)
"""The timeout of the positive control. An earlier check may have restarted a component."""

DELETE_TIMEOUT = timedelta(seconds=30)

STABLE_SAMPLES = 2
"""The consecutive matching samples after which an observer has converged."""

PROBE_TIMEOUT_S = 1.0
IP_ADDRS_ANNOTATION = "cni.projectcalico.org/ipAddrs"
"""Calico's pod annotation for requesting a specific IP address."""


class PodChurn:
    """Creates and deletes temporary probe pods, and records samples from the run's long-lived probe pods.

    Attributes:
        run: the run label of the temporary pods. It is distinct so that they can be deleted separately.
        dead_paths: the paths between nodes that the reachability matrix found dead; no reply is awaited on them.
    """

    dead_paths: NodePaths = frozenset()

    def __init__(self, clusters: Clusters, probe_set: ProbeSet) -> None:
        self._clusters = clusters
        self._probe_set = probe_set
        # The suffix separates checks that run concurrently in different workers.
        self.run = churn_prefix(probe_set.run) + secrets.token_hex(3)
        self._numbers = count(1)
        self._created = False
        self._started: dict[str, ProbePod] = {}
        self._changes: list[ExpectedChange] = []
        self._samples: list[Sample] = []
        self._gaps: list[Gap] = []
        self._remarks: list[str] = []

    def take_over(self, previous: PodChurn) -> None:
        """Adopt the temporary pods that another check's `PodChurn` has left. Call it before starting any."""
        self.run, self._numbers, self._started = previous.run, previous._numbers, previous._started
        self._created, previous._created = previous._created, False

    @property
    def history(self) -> ConvergenceHistory:
        """The changes (objects added or removed) and convergence samples that were recorded so far.

        A change ends when the next change of the same object starts.
        """
        changes = []
        for index, change in enumerate(self._changes):
            later = [other.at for other in self._changes[index + 1 :] if other.subject == change.subject]
            changes.append(replace(change, until=min(later, default=time.monotonic())))
        return ConvergenceHistory(tuple(changes), tuple(self._samples), tuple(self._gaps), tuple(self._remarks))

    def save_evidence(self, evidence: Evidence) -> None:
        """Save the history as JSON and as a Markdown timeline."""
        evidence.json("history.json", self.history)
        evidence.text("timeline.md", format_timeline(build_timeline(self.history)))

    def probe_pods(
        self, *, on_host: bool, inside: str | None = None, outside: str | None = None
    ) -> tuple[ProbePod, ...]:
        """Return the long-lived probe pods in region `inside`, or in every region except `outside`.

        Raises:
            ObservationError: the region `inside` has none.
        """
        pods = self._probe_set.on_hosts() if on_host else self._probe_set.on_pods()
        if inside and all(pod.region != inside for pod in pods):
            raise self._probe_set.absence(inside)
        return tuple(pod for pod in pods if pod.region != outside and inside in (None, pod.region))

    def remote_observers(self, *, outside: str) -> tuple[ProbePod, ...]:
        """Return one probe pod of each region except `outside`.

        One is enough, because other checks verify that the nodes of a region agree.
        """
        pods = {pod.region: pod for pod in self.probe_pods(on_host=False, outside=outside)}
        return tuple(pods.values())

    def has_dead_path(self, observers: Sequence[ProbePod], *regions: str) -> bool:
        """Return whether `dead_paths` has a path from the node of one of `observers` to a node in `regions`.

        Waiting for a reply over such a path is futile.
        """
        sources = {observer.node_key for observer in observers}
        return any(source in sources and target[0] in regions for source, target in self.dead_paths)

    def start(self, region: str, node: str, address: IPv4Address | None = None, **spec: object) -> ProbePod:
        """Create a probe pod and wait until it is ready.

        Args:
            region: the target cluster.
            node: the node name; "" leaves the choice to the scheduler.
            address: the IP address to request (Calico only).
            spec: overrides for the pod spec.

        Raises:
            ProbeError: the pod did not become ready.
        """
        self._created = True
        name = deploy.pod_name(self.run, node, f"c{next(self._numbers)}")
        pod = ProbePod(region, node, self._probe_set.namespace, name, on_host=False)
        manifest = deploy.pod_manifest(self._clusters.fleet, pod, self.run, self._probe_set.expires)
        if address is not None:
            manifest["metadata"]["annotations"][IP_ADDRS_ANNOTATION] = json.dumps([str(address)])
        manifest["spec"] |= spec
        deploy.PodBatch(self._clusters, self._probe_set).create_test_pod(self._clusters.cluster(region), manifest)
        probe_set = replace(self._probe_set, run=self.run, pods=(pod,), gaps=(), unprobed=(), is_temporary=True)
        started = deploy.wait_ready(self._clusters, probe_set)
        if started.unprobed:
            raise ProbeError(str(started.unprobed[0]))
        self._started[name] = started.pods[0]
        return self._started[name]

    def reuse_or_start(self, region: str, node: str) -> ProbePod:
        """Return a ready temporary pod on a node, reused or new, and delete the region's other temporary pods.

        Raises:
            ProbeError: the pod did not become ready, an API request failed, or a deletion timed out.
        """
        namespace, cluster = self._probe_set.namespace, self._clusters.cluster(region)
        path, reused = f"/api/v1/namespaces/{namespace}/pods", None
        for item in cluster.items(path, labelSelector=f"{RUN}={self.run}") if self._created else ():
            name = item["metadata"]["name"]
            pod = self._started.get(name) or ProbePod(region, "", namespace, name, on_host=False)
            if reused is None and pod.node == node and _still_listens(pod, item):
                reused = pod
            else:
                self.stop(pod)
        return reused or self.start(region, node)

    def stop(self, pod: ProbePod, *, evicted: bool = False) -> None:
        """Delete or evict a pod and wait until the API no longer lists it.

        Raises:
            ProbeError: an API request failed or the deletion timed out.
        """
        cluster = self._clusters.cluster(pod.region)
        path = f"/api/v1/namespaces/{pod.namespace}/pods"
        if evicted:
            metadata = {"name": pod.name, "namespace": pod.namespace}
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata}
            cluster.create(f"{path}/{pod.name}/eviction", eviction)
        else:
            cluster.delete(f"{path}/{pod.name}", grace_seconds=1)
        selector = f"{RUN}={self.run}"
        timeout = self._extended(DELETE_TIMEOUT)
        exists = poll(
            lambda: any(item["metadata"]["name"] == pod.name for item in cluster.items(path, labelSelector=selector)),
            until=lambda listed: not listed,
            within=timeout,
        )
        if exists:
            raise DeadlineExceeded(f"{pod.identity} still exists {timeout.total_seconds():g} s after it was deleted")

    def _extended(self, timeout: timedelta) -> timedelta:
        return self._clusters.fleet.plan.budgets.extend(timeout)

    def record_gap(self, region: str, subject: str, error: Exception | str) -> None:
        """Record a step or observation that failed."""
        self._gaps.append(Gap.of(region, subject, error))

    def remark(self, text: str) -> None:
        """Add a remark to the verdict."""
        self._remarks.append(text)

    def await_convergence(
        self,
        subject: str,
        observers: Sequence[ProbePod],
        condition: Condition,
        *,
        appears: bool,
        budget: timedelta,
        cause: str | None = None,
        layer: Layer | None = None,
        since: float | None = None,
    ) -> bool:
        """Record a change, poll until all observers converge or time out, and return whether all converged.

        Args:
            subject: the object that was added or removed.
            observers: the probe pods at which the condition is evaluated.
            condition: tests whether the subject is present.
            appears: true for an addition, false for a removal.
            budget: the allowed convergence time.
            cause: the likely cause if the budget is exceeded.
            layer: the layer of that cause, if it differs from the requirement's.
            since: the time of the change (s, monotonic); now by default.
        """
        names = tuple(map(_refer_to, observers))
        at = time.monotonic() if since is None else since
        self._changes.append(
            ExpectedChange(
                subject=self._located(subject),
                at=at,
                appears=appears,
                until=float("inf"),
                observers=names,
                budget=budget,
                cause=cause,
                layer=layer,
            )
        )
        streaks = dict.fromkeys(observers, 0)

        def all_converged() -> bool:
            waiting = [observer for observer in observers if streaks[observer] < STABLE_SAMPLES]
            for observer, sample in self._sample_all([(subject, observer, condition) for observer in waiting]):
                if sample.present is not None:
                    streaks[observer] = streaks[observer] + 1 if sample.present is appears else 0
            return all(streak >= STABLE_SAMPLES for streak in streaks.values())

        return poll(all_converged, until=bool, within=budget + OVERRUN)

    def watch(self, invariants: Sequence[Invariant], *, duration: timedelta, cause: str | None = None) -> None:
        """Evaluate conditions that must always hold, repeatedly for `duration`, and record the samples.

        `cause` is reported as the likely cause if one of them is violated.
        """
        checks = self._register_invariants(invariants, cause)
        poll(lambda: self._sample_all(checks), until=lambda _: False, within=duration)

    @contextmanager
    def watching(self, invariants: Sequence[Invariant], *, cause: str | None = None) -> Iterator[None]:
        """Sample invariants in a background thread until the context exits."""
        checks, stopped = self._register_invariants(invariants, cause), threading.Event()
        with ThreadPoolExecutor(max_workers=1, thread_name_prefix="watching") as executor:
            future = executor.submit(
                lambda: poll(lambda: self._sample_all(checks), until=lambda _: stopped.is_set(), within=timedelta.max)
            )
            try:
                yield
            finally:
                stopped.set()
        future.result()

    def _register_invariants(
        self, invariants: Sequence[Invariant], cause: str | None
    ) -> list[tuple[str, ProbePod, Condition]]:
        """Record that each invariant must hold from now on; return (subject, observer, condition) for each observer.

        An invariant is stored as an `ExpectedChange` that is allowed no time to converge.
        """
        at = time.monotonic()
        for subject, observers, _ in invariants:
            names = tuple(map(_refer_to, observers))
            self._changes.append(
                ExpectedChange(
                    subject=self._located(subject),
                    at=at,
                    appears=True,
                    until=float("inf"),
                    observers=names,
                    budget=timedelta(0),
                    cause=cause,
                )
            )
        return [
            (subject, observer, condition) for subject, observers, condition in invariants for observer in observers
        ]

    def _sample_all(self, checks: Sequence[tuple[str, ProbePod, Condition]]) -> list[tuple[ProbePod, Sample]]:
        """Evaluate each (subject, observer, condition) concurrently; record and return (observer, sample) for each."""

        def take_sample(cluster: Cluster, item: tuple[str, ProbePod, Condition]) -> Sample:
            subject, observer, condition = item
            started = time.monotonic()
            present, detail = condition(cluster, observer)
            return Sample(observer.identity, subject, started, time.monotonic(), present, detail)

        results = []
        for (subject, observer, _), sample in self._clusters.each(checks, lambda check: check[1].region, take_sample):
            if not isinstance(sample, Sample):
                now = time.monotonic()
                sample = Sample(observer.identity, subject, now, now, None, str(sample))
            self._samples.append(sample)
            results.append((observer, sample))
        return results

    def check_baseline(
        self,
        region: str,
        observers: Sequence[ProbePod],
        condition: Condition,
        *,
        what: str,
        within: timedelta | None = None,
    ) -> bool:
        """Run the positive control: return whether the condition holds at every observer before any change.

        A failure is recorded as a gap in `region`, with `what` as its subject. For an object that was just created,
        pass the convergence budget as `within`; the default is CONTROL_TIMEOUT, or one attempt over a dead path.
        """

        def first_failure() -> str:
            for observer, result in self._clusters.each(observers, lambda observer: observer.region, condition):
                present, detail = result if isinstance(result, tuple) else (False, str(result))
                if not present:
                    return f"control failed at {observer.identity} before any change: {detail}"
            return ""

        if within is None and self.has_dead_path(observers, region):
            failure = first_failure()
        else:
            timeout = within or self._extended(CONTROL_TIMEOUT)
            failure = poll(first_failure, until=lambda failure: not failure, within=timeout)
        if failure:
            self.record_gap(region, what, failure)
        return not failure

    def _located(self, subject: str) -> str:
        """Return `subject`, the name of a changed object. If it carries no location, attach all regions as one."""
        return subject if locate(subject).places else Subject(subject, *map(RegionRef, self._clusters.regions))

    def holds_anywhere(self, observers: Sequence[ProbePod], condition: Condition, *, if_unknown: bool = False) -> bool:
        """Return whether the condition holds at any observer, without recording samples.

        An observer at which it cannot be evaluated counts as `if_unknown`.
        """
        results = self._clusters.each(observers, lambda observer: observer.region, condition)
        return any(result[0] if isinstance(result, tuple) else if_unknown for _, result in results)

    def addressing(self) -> Addressing:
        """Read the current IP pools and IPAM blocks."""
        addressing: Addressing = observe("addressing", self._clusters, self._probe_set)
        return addressing

    def wait_for_block(self, cidr: IPv4Network, *, owned: bool, within: timedelta) -> bool:
        """Wait until the IPAM block `cidr` belongs to a node if `owned`, or else to none; return False on timeout."""
        return (
            poll(
                lambda: any(block.cidr == cidr and block.node for block in self.addressing().blocks),
                until=lambda found: found is owned,
                within=self._extended(within),
            )
            is owned
        )

    @staticmethod
    def reachable(target: ProbePod) -> Condition:
        """Return a condition: `target` answers a TCP probe with its identity. Ping may be filtered, so is ignored."""

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            outcomes = _probe(cluster, observer, target)
            return outcomes["TCP"][0] == "open", _format_outcomes(outcomes)

        return condition

    @staticmethod
    def still_reachable(target: ProbePod) -> Condition:
        """Return a condition: `target` responds to ICMP, or identifies itself over TCP."""

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            outcomes = _probe(cluster, observer, target)
            return any(outcome == "open" for outcome, _ in outcomes.values()), _format_outcomes(outcomes)

        return condition

    def has_routes(self, prefixes: Collection[IPv4Network]) -> Condition:
        """Return a condition to test at a probe pod: its node's FIB or tunnel map has an entry for each of `prefixes`.

        The prefix must match exactly, except where the VPC routes pod traffic: a covering route suffices there.
        """
        forwarded = self._for_cni(routed_prefixes, tunnelled_prefixes)
        plan = self._clusters.fleet.plan

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            if plan.vpc_routes_pods:  # nodes need no route per block
                routes = routed_prefixes(cluster, observer, plan)
                missing = {prefix for prefix in prefixes if not any(map(prefix.subnet_of, routes))}
            else:
                missing = set(prefixes) - forwarded(cluster, observer, plan)
            return not missing, f"no route to {format_list(sorted(missing))}" if missing else ""

        return condition

    def peers_synchronized(self) -> Condition:
        """Return a condition: the routing agent on the given probe pod's node has synchronized with all its peers.

        The FIB cannot show this, because it retains stale routes during a graceful restart.
        """
        if self._clusters.fleet.plan.bgp is BgpTopology.NONE:
            return lambda _cluster, _observer: (True, "")
        lost = self._for_cni(unsynchronized_peers, unsynced_clusters)

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            missing = lost(cluster, observer)
            return not missing, f"down or not synchronized: {format_list(sorted(missing))}" if missing else ""

        return condition

    def _for_cni[T](self, calico: T, cilium: T) -> T:
        match self._clusters.fleet.plan.cni:
            case Cni.CALICO_BGP:
                return calico
            case Cni.CILIUM_CLUSTERMESH:
                return cilium
            case Cni.NATIVE:
                raise LookupError("native routing has no agents that exchange routes")

    def close(self) -> None:
        """Delete all temporary pods."""
        if self._created:
            deploy.remove(self._clusters, replace(self._probe_set, run=self.run), keep_namespace=True)


def format_timeline(lines: Sequence[TimelineEntry]) -> str:
    """Format a convergence timeline as a Markdown table."""
    rows = ["| s | change | observer | after (s) | budget (s) | |", "| --- | --- | --- | --- | --- | --- |"]
    for line in lines:
        late = line.budget is not None and (line.after is None or line.after > line.budget)
        after = "never" if line.after is None else f"{line.after:g}"
        budget = "-" if line.budget is None else f"{line.budget:g}"
        remark = f"LATE; {line.remark}" if late else line.remark
        rows.append(f"| {line.at:g} | {line.event} | {line.observer} | {after} | {budget} | {remark} |")
    return "\n".join(rows) + "\n"


def _still_listens(pod: ProbePod, item: KubeObject) -> bool:
    """Return whether a probe pod's listeners are still up, according to its current API object `item`.

    A restart or deletion ends the listeners. The pod must also still have the same IP address.
    """
    ended = item["metadata"].get("deletionTimestamp") or deploy.restart_count(item)
    return not ended and deploy.pod_state(item).address == pod.address


def _refer_to(pod: ProbePod) -> Subject:
    return Subject(pod.identity, NodeRef(pod.region, pod.node))


def _probe(cluster: Cluster, observer: ProbePod, target: ProbePod) -> dict[str, tuple[str, str]]:
    """Probe `target` from `observer` by ping and TCP, and return {"ping" | "TCP": (outcome, detail)}.

    Raises ProbeError if the observer's control probe fails.
    """
    address, port, identity = target.control
    batches = [
        BatchSpec(kind="icmp", targets=[(address, 0, identity)], timeout=PROBE_TIMEOUT_S, tries=2),
        BatchSpec(kind="tcp", targets=[(address, port, identity)], timeout=PROBE_TIMEOUT_S, tries=1),
    ]
    operation = ops.probe(batches=batches)
    response = run_operation(cluster, observer, operation, within=timedelta(seconds=4 * PROBE_TIMEOUT_S))
    results = zip(("ping", "TCP"), response["batches"], strict=True)
    return {kind: (column(batch, "outcome")[0], column(batch, "detail")[0] or "") for kind, batch in results}


def _format_outcomes(outcomes: dict[str, tuple[str, str]]) -> str:
    return "; ".join(
        f"{kind} {outcome}" + (f": {detail}" if detail else "") for kind, (outcome, detail) in outcomes.items()
    )
