"""Pods that come and go while others watch: what checks of change over time do to an environment, and see of it."""

from __future__ import annotations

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
from typing import TYPE_CHECKING, TypeAlias, TypeVar

from analysis.core.formatting import listed
from analysis.core.layer import Layer
from analysis.core.plan import Cni
from analysis.facts import Addressing, Gap
from analysis.routing.convergence import Change, History, Noticed, Sample, timeline
from kube.labels import churn_prefix
from probes.runtime.polling import poll
from probes.runtime.probe_pods import ProbePod, ProbeSet

if TYPE_CHECKING:
    from kube.cluster import Cluster
    from probes.runtime.mesh import Mesh
    from storage.evidence import Evidence

    Look: TypeAlias = Callable[[Cluster, ProbePod], tuple[bool, str]]
    """Whether an observer sees what it looks for, and a remark; raises ProbeError when that cannot be told."""

    Watch: TypeAlias = tuple[str, Sequence[ProbePod], Look]
    """What stands, in the words of the samples; who looks at it, and how."""

LINGER = timedelta(seconds=2)
"""How long after its time a late observer is still asked, so that a verdict can say how late it was."""

SETTLED_WITHIN = timedelta(seconds=5)
"""How long a mesh may take to be in order before a check begins: an earlier one may have restarted something."""

GONE_WITHIN = timedelta(seconds=30)
"""How long a pod that was deleted may take to leave the API."""

IN_A_ROW = 2
"""So many looks must agree before an observer is believed to have noticed for good."""

KNOCK_TIMEOUT_S = 1.0
CHOSEN_ADDRESS = "cni.projectcalico.org/ipAddrs"
"""Pod annotation by which Calico gives a pod the address that is asked for."""

T = TypeVar("T")


class Churn:
    """Makes and removes probe pods during a check, and writes down what the standing probes see of it.

    All its pods carry a run of their own, so that they can be removed without touching the standing probes, and expire
    like every probe.

    Attributes:
        run: value of their run label.
    """

    def __init__(self, mesh: Mesh, probe_set: ProbeSet) -> None:
        self._mesh = mesh
        self._standing = probe_set
        # Several checks can be at it at once, in different processes.
        self.run = churn_prefix(probe_set.run) + secrets.token_hex(3)
        self._number = 0
        self._changes: list[Change] = []
        self._samples: list[Sample] = []
        self._gaps: list[Gap] = []
        self._remarks: list[str] = []

    @property
    def history(self) -> History:
        """What was done and seen so far. A change ends where the next one of its subject begins."""
        changes = []
        for place, change in enumerate(self._changes):
            later = [other.at for other in self._changes[place + 1 :] if other.subject == change.subject]
            changes.append(replace(change, until=min(later, default=time.monotonic())))
        return History(tuple(changes), tuple(self._samples), tuple(self._gaps), tuple(self._remarks))

    def keep(self, evidence: Evidence) -> None:
        """Keep what was done and seen: all of it for programs, and a timeline for people."""
        evidence.json("history.json", self.history)
        evidence.text("timeline.md", as_table(timeline(self.history)))

    def standing(self, *, on_host: bool, inside: str | None = None, outside: str | None = None) -> tuple[ProbePod, ...]:
        """The standing probes of one kind: those of the region `inside`, or those of all but the region `outside`."""
        return tuple(
            pod
            for pod in self._standing.pods
            if pod.on_host == on_host and pod.region != outside and inside in (None, pod.region)
        )

    def lookouts(self, *, outside: str) -> tuple[ProbePod, ...]:
        """One standing pod in each other region; that all nodes of a region see alike is for other checks to say."""
        pods = {pod.region: pod for pod in self.standing(on_host=False, outside=outside)}
        return tuple(pods.values())

    def start(self, region: str, node: str, address: IPv4Address | None = None, **spec: object) -> ProbePod:
        """A new pod, running and listening.

        Args:
            region: where.
            node: where there; "" leaves it to the scheduler.
            address: which it is to have, where the CNI grants wishes.
            spec: what its spec says besides, or otherwise.

        Raises:
            ProbeError: it did not come to run.
        """
        from probes.runtime import deploy

        self._number += 1
        name = deploy.pod_name(self.run, node, f"c{self._number}")
        pod = ProbePod(region, node, self._standing.namespace, name, on_host=False)
        manifest = deploy.pod_manifest(self._mesh.fleet, pod, self.run, self._standing.expires)
        if address is not None:
            manifest["metadata"]["annotations"][CHOSEN_ADDRESS] = json.dumps([str(address)])
        manifest["spec"] |= spec
        self._mesh.cluster(region).create(f"/api/v1/namespaces/{pod.namespace}/pods", manifest)
        wanted = replace(self._standing, run=self.run, pods=(pod,), created_namespaces=(), gaps=())
        return deploy.wait_ready(self._mesh, wanted).pods[0]

    def stop(self, pod: ProbePod, *, evicted: bool = False) -> None:
        """Delete that pod, or have it evicted, and wait until the API does not list it any more.

        Raises:
            ProbeError: the API refused, or the pod is still there when the time is over.
        """
        from kube.errors import DeadlineExceeded
        from probes.runtime.deploy import RUN

        cluster = self._mesh.cluster(pod.region)
        path = f"/api/v1/namespaces/{pod.namespace}/pods"
        if evicted:
            named = {"name": pod.name, "namespace": pod.namespace}
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": named}
            cluster.create(f"{path}/{pod.name}/eviction", eviction)
        else:
            cluster.delete(f"{path}/{pod.name}", grace_seconds=1)
        selector = f"{RUN}={self.run}"
        there = poll(
            lambda: any(item["metadata"]["name"] == pod.name for item in cluster.items(path, labelSelector=selector)),
            until=lambda listed: not listed,
            within=GONE_WITHIN,
        )
        if there:
            patience = f"{GONE_WITHIN.total_seconds():g} s"
            raise DeadlineExceeded(f"{pod.identity} is still there {patience} after it was deleted")

    def miss(self, region: str, subject: str, reason: str) -> None:
        """Write down that something could not be done or seen, and why."""
        self._gaps.append(Gap(region, subject, reason))

    def remark(self, text: str) -> None:
        """Write down what the reader of the verdict should know."""
        self._remarks.append(text)

    def follow(
        self,
        subject: str,
        observers: Sequence[ProbePod],
        look: Look,
        *,
        appears: bool,
        budget: timedelta,
        cause: str | None = None,
        layer: Layer | None = None,
        since: float | None = None,
    ) -> bool:
        """Something has come or gone: have all observers look until each has noticed twice in a row, or is late.

        Args:
            subject: what came or went.
            observers: standing probes.
            look: run at an observer's cluster, for the observer.
            appears: it came; else it went.
            budget: how long noticing may take.
            cause: what it would mean if it took longer.
            layer: where the trouble would sit then, when that is not where the requirement is.
            since: when it came or went, by the monotonic clock; by default now.

        Returns:
            Whether all have noticed.
        """
        names = tuple(observer.identity for observer in observers)
        at = time.monotonic() if since is None else since
        self._changes.append(Change(subject, at, appears, float("inf"), names, budget, cause, layer))
        in_a_row = dict.fromkeys(observers, 0)

        def all_noticed() -> bool:
            waiting = [observer for observer in observers if in_a_row[observer] < IN_A_ROW]
            for observer, sample in self._look_once([(subject, observer, look) for observer in waiting]):
                if sample.present is not None:
                    in_a_row[observer] = in_a_row[observer] + 1 if sample.present is appears else 0
            return all(count >= IN_A_ROW for count in in_a_row.values())

        return poll(all_noticed, until=bool, within=budget + LINGER)

    def watch(self, watches: Sequence[Watch], *, lasting: timedelta, cause: str | None = None) -> None:
        """Something was done that nobody should notice: have all observers look for a while, again and again.

        Args:
            watches: what stands, who looks, and how.
            lasting: for how long.
            cause: what it would mean if it did not stand all the time.
        """
        looks = self._to_stand(watches, cause)
        poll(lambda: self._look_once(looks), until=lambda _: False, within=lasting)

    @contextmanager
    def watching(self, watches: Sequence[Watch], *, cause: str | None = None) -> Iterator[None]:
        """As `watch`, for as long as this lasts, beside whatever is done and followed meanwhile."""
        looks, over = self._to_stand(watches, cause), threading.Event()
        with ThreadPoolExecutor(max_workers=1, thread_name_prefix="watching") as beside:
            watched = beside.submit(
                lambda: poll(lambda: self._look_once(looks), until=lambda _: over.is_set(), within=timedelta.max)
            )
            try:
                yield
            finally:
                over.set()
        watched.result()

    def _to_stand(self, watches: Sequence[Watch], cause: str | None) -> list[tuple[str, ProbePod, Look]]:
        """Write down what is to stand from now on; who is to look at it, and how."""
        at = time.monotonic()
        for subject, observers, _ in watches:
            names = tuple(observer.identity for observer in observers)
            self._changes.append(Change(subject, at, True, float("inf"), names, timedelta(0), cause))
        return [(subject, observer, look) for subject, observers, look in watches for observer in observers]

    def _look_once(self, looks: Sequence[tuple[str, ProbePod, Look]]) -> list[tuple[ProbePod, Sample]]:
        """Have every observer look at its subject, at the same time; what they see is written down."""

        def look_once(cluster: Cluster, item: tuple[str, ProbePod, Look]) -> Sample:
            subject, observer, look = item
            asked = time.monotonic()
            present, detail = look(cluster, observer)
            return Sample(observer.identity, subject, asked, time.monotonic(), present, detail)

        seen = []
        for (subject, observer, _), sample in self._mesh.each(looks, lambda item: item[1].region, look_once):
            if not isinstance(sample, Sample):
                now = time.monotonic()
                sample = Sample(observer.identity, subject, now, now, None, str(sample))
            self._samples.append(sample)
            seen.append((observer, sample))
        return seen

    def in_order(self, region: str, observers: Sequence[ProbePod], look: Look, *, what: str) -> bool:
        """The positive control: whether every observer sees what has been standing all the time.

        Without it nothing can be learnt from what becomes of a newcomer, and waiting for it would only cost time; what
        is missing is written down.

        Args:
            region: where the thing stands.
            observers: standing probes.
            look: run at an observer's cluster, for the observer.
            what: what they should see ("the standing pod 192.168.0.66").
        """

        def missing() -> str:
            for observer, seen in self._mesh.each(observers, lambda observer: observer.region, look):
                present, detail = seen if isinstance(seen, tuple) else (False, str(seen))
                if not present:
                    return f"{observer.identity} does not see it, before anything was changed: {detail}"
            return ""

        complaint = poll(missing, until=lambda complaint: not complaint, within=SETTLED_WITHIN)
        if complaint:
            self.miss(region, what, complaint)
        return not complaint

    def noticed(self, observers: Sequence[ProbePod], look: Look) -> bool:
        """Whether any observer sees it now, before it is to be followed; nothing is written down."""
        seen = self._mesh.each(observers, lambda observer: observer.region, look)
        return any(isinstance(told, tuple) and told[0] for _, told in seen)

    def addressing(self) -> Addressing:
        """Pools and blocks as they are now."""
        from probes.observers import observe

        addressing: Addressing = observe("addressing", self._mesh, self._standing)
        return addressing

    def block_is(self, cidr: IPv4Network, *, owned: bool, within: timedelta) -> bool:
        """Wait until a block is owned, or is owned no more; whether it came to that in time."""
        return (
            poll(
                lambda: any(block.cidr == cidr and block.node for block in self.addressing().blocks),
                until=lambda found: found is owned,
                within=within,
            )
            is owned
        )

    def restart_routing_agent(self, region: str, node: str, within: timedelta) -> None:
        """Delete the pod of the node's routing agent, and wait until another one runs in its place.

        Raises:
            ProbeError: there is none, the API refused, or no other one runs when the time is over.
        """
        from kube.errors import DeadlineExceeded, PodGone
        from probes.observers.cilium.api import cilium_pods
        from probes.runtime.calico_api import calico_node_pods

        cluster, list_agents = self._mesh.cluster(region), self._of_cni(calico_node_pods, cilium_pods)

        def agents() -> dict[str, str]:
            pods = (pod["metadata"] for pod in list_agents(cluster) if pod["spec"]["nodeName"] == node)
            return {meta["uid"]: f"/api/v1/namespaces/{meta['namespace']}/pods/{meta['name']}" for meta in pods}

        before = agents()
        if not before:
            raise PodGone(f"{region}: no routing agent runs on node {node}")
        for path in before.values():
            cluster.delete(path, grace_seconds=1)
        if not poll(agents, until=lambda now: bool(now.keys() - before.keys()), within=within).keys() - before.keys():
            raise DeadlineExceeded(f"{region}: no new routing agent runs on {node} after {within.total_seconds():g} s")

    @staticmethod
    def answers(target: ProbePod) -> Look:
        """Whether that pod answers both a ping and a TCP connection, the latter by its own name."""

        def look(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            outcomes = _knock(cluster, observer, target)
            return all(outcome == "open" for outcome, _ in outcomes.values()), _told(outcomes)

        return look

    @staticmethod
    def still_answers(target: ProbePod) -> Look:
        """Whether a pod's address still answers a ping, or a TCP connection by the pod's name."""

        def look(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            outcomes = _knock(cluster, observer, target)
            return any(outcome == "open" for outcome, _ in outcomes.values()), _told(outcomes)

        return look

    def holds_routes(self, prefixes: Collection[IPv4Network]) -> Look:
        """Whether the observer's node forwards by a route to each of exactly these prefixes."""
        from probes.observers.cilium.forwarding import tunnelled_prefixes
        from probes.observers.routing.kernel import routed_prefixes

        forwarded = self._of_cni(routed_prefixes, tunnelled_prefixes)
        plan = self._mesh.fleet.plan

        def look(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            missing = set(prefixes) - forwarded(cluster, observer, plan)
            return not missing, f"no route to {listed(sorted(missing))}" if missing else ""

        return look

    def is_in_session(self) -> Look:
        """Whether the routing agent of the observer's node has heard everybody whom it learns routes from to the end.

        Routes alone do not tell: the kernel keeps those of an agent that has gone, on purpose, and until then.
        """
        from probes.observers.calico.routing import lost_peers
        from probes.observers.cilium.federation import lost_clusters

        lost = self._of_cni(lost_peers, lost_clusters)

        def look(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            missing = lost(cluster, observer)
            return not missing, f"down, or not heard to the end: {listed(sorted(missing))}" if missing else ""

        return look

    def _of_cni(self, calico: T, cilium: T) -> T:
        """What goes with the environment's CNI."""
        return {Cni.CALICO_BGP: calico, Cni.CILIUM_CLUSTERMESH: cilium}[self._mesh.fleet.plan.cni]

    def close(self) -> None:
        """Remove all pods that were made here."""
        from probes.runtime import deploy

        if self._number:
            deploy.remove(self._mesh, replace(self._standing, run=self.run, created_namespaces=()))


def as_table(lines: Sequence[Noticed]) -> str:
    """A timeline as a table: what was done when, and who had noticed after how many seconds, against the budget."""
    rows = ["| s | what was done | seen by | after (s) | budget (s) | |", "| --- | --- | --- | --- | --- | --- |"]
    for line in lines:
        late = line.budget is not None and (line.after is None or line.after > line.budget)
        after = "never" if line.after is None else f"{line.after:g}"
        budget = "-" if line.budget is None else f"{line.budget:g}"
        remark = f"LATE; {line.remark}" if late else line.remark
        rows.append(f"| {line.at:g} | {line.done} | {line.observer} | {after} | {budget} | {remark} |")
    return "\n".join(rows) + "\n"


def _knock(cluster: Cluster, observer: ProbePod, target: ProbePod) -> dict[str, tuple[str, str]]:
    """Outcome and detail of one ping and one TCP connection.

    Raises:
        ProbeError: the observer's own listener did not answer it: what it saw proves nothing.
    """
    from probes.runtime.agent_client import ask_probe, column

    address, port, identity = target.control
    batches = [
        {"kind": "icmp", "targets": [[address, 0, identity]], "timeout": KNOCK_TIMEOUT_S, "tries": 2},
        {"kind": "tcp", "targets": [[address, port, identity]], "timeout": KNOCK_TIMEOUT_S, "tries": 1},
    ]
    operation = {"op": "probe", "batches": batches}
    answer = ask_probe(cluster, observer, operation, within=timedelta(seconds=4 * KNOCK_TIMEOUT_S))
    results = zip(("ping", "TCP"), answer["batches"], strict=True)
    return {kind: (column(batch, "outcome")[0], column(batch, "detail")[0] or "") for kind, batch in results}


def _told(outcomes: dict[str, tuple[str, str]]) -> str:
    return "; ".join(
        f"{kind} {outcome}" + (f": {detail}" if detail else "") for kind, (outcome, detail) in outcomes.items()
    )
