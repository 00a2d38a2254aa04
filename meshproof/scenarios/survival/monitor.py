"""Sample TCP connectivity, routes, DNS, the database's pods and their gauges from every region during an outage."""

import json
import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import zip_longest
from typing import assert_never

from meshproof.analysis.dns.zones import domain_owner, headless_name, zone_of
from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import database_container, is_member
from meshproof.kube.errors import ProbeError
from meshproof.model.cidr import covers
from meshproof.model.cni import Cni
from meshproof.model.facts import (
    DatabasePod,
    DnsSample,
    Gap,
    PathSample,
    PodSample,
    RangeSample,
    ReadinessSample,
    RouteSample,
)
from meshproof.model.facts.outage import HeldState
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import DATABASE, Plan, PolicyPlan, RegionPlan
from meshproof.probes.database.interface import DatabaseAdapter, DatabaseError
from meshproof.probes.observers.cilium.forwarding import tunnelled_prefixes
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.observers.formation.workloads import read_pods, sample_pods
from meshproof.probes.observers.routing.kernel import routed_prefixes
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import ROUND_MARK, run_agent
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet

CONNECT_INTERVAL = timedelta(milliseconds=250)
CONNECT_TIMEOUT = timedelta(seconds=1)
ROUNDS_PER_DNS_QUERY = 4
"""DNS is queried in every n-th probe round: once per second unless probes time out."""

READINESS_INTERVAL = timedelta(seconds=1)
ROUTES_INTERVAL = timedelta(seconds=2)
PODS_INTERVAL = timedelta(seconds=3)
RANGES_INTERVAL = timedelta(seconds=10)
"""The time between two reads of the range gauges. Nodes refresh them every 10 s, on a page of megabytes."""

MIN_DELAY = timedelta(milliseconds=250)
"""A sample that is held up for less is not marked as delayed."""

RETRY_DELAY = timedelta(seconds=1)
LOG_LINES = 10_000
"""The lines saved of a pod's log. They are many, because rejected connections flood the database log."""

WATCH_TIMEOUT = timedelta(minutes=20)
"""The time after which an orphaned monitoring agent stops."""


@dataclass(frozen=True)
class MonitorSamples:
    """The network and database samples of one outage. The monitor appends to the lists while it runs.

    Gaps and remarks are added when the monitor stops.
    """

    paths: list[PathSample] = field(default_factory=list)
    routes: list[RouteSample] = field(default_factory=list)
    names: list[DnsSample] = field(default_factory=list)
    readiness: list[ReadinessSample] = field(default_factory=list)
    ranges: list[RangeSample] = field(default_factory=list)
    pods: list[PodSample] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)

    def is_empty(self, region: str, part: str) -> bool:
        """Return whether the field named `part` has no sample from `region`."""
        if part == "paths":
            return all(sample.source != region for sample in self.paths)
        return all(sample.region != region for sample in getattr(self, part))


class ProbeMonitor:
    """Monitors each region from one probe pod (TCP, DNS) and one host-network probe pod (routes).

    Sampling errors never abort an experiment.
    """

    def __init__(self, clusters: Clusters, probe_set: ProbeSet, database: DatabaseAdapter | None) -> None:
        self._clusters = clusters
        self._database = database
        self.use(probe_set)
        self._stopped = threading.Event()
        self._threads: list[threading.Thread] = []
        self._samples = MonitorSamples()

    def use(self, probe_set: ProbeSet) -> None:
        """Select the probe pods from which the monitor samples after the next `start`."""
        self._pods = {pod.region: pod for pod in reversed(probe_set.on_pods())}
        # With native routing, the routes to other regions are in the VPC and not on the nodes.
        hosts = () if self._clusters.fleet.plan.vpc_routes_pods else probe_set.on_hosts()
        self._hosts = {pod.region: pod for pod in reversed(hosts)}

    def start(self, samples: MonitorSamples | None = None) -> MonitorSamples:
        """Start the sampling threads, and return the object that they fill: `samples`, or a new one."""
        self._stopped = threading.Event()
        self._samples = samples or MonitorSamples()
        tasks: list[tuple[str, tuple[str, ...], Callable[[str], None]]] = [
            *((region, ("paths", "names"), self._watch) for region in self._pods),
            *((region, ("routes",), self._repeat(self._sample_routes, ROUTES_INTERVAL)) for region in self._hosts),
            *(
                (region, ("readiness",), self._repeat(self._sample_readiness, READINESS_INTERVAL))
                for region in self._pods
            ),
            *((region, ("ranges",), self._repeat(self._sample_ranges, RANGES_INTERVAL)) for region in self._pods),
        ]
        self._threads = [threading.Thread(target=self._sample_until_stopped, args=task, daemon=True) for task in tasks]
        for thread in self._threads:
            thread.start()
        for region in self._clusters.regions if self._clusters.fleet.plan.database else ():
            # `stop` does not wait for these: a request to the API server of a lost region can take minutes.
            threading.Thread(target=self._poll_pods, args=(region, self._samples, self._stopped), daemon=True).start()
        return self._samples

    def stop(self, timeout: float | None = None) -> None:
        """Stop sampling, and wait at most `timeout` (s) for each thread. Idempotent."""
        self._stopped.set()
        for thread in self._threads:
            thread.join(timeout)

    def pods(self) -> tuple[DatabasePod, ...]:
        """List the database pods. Raises ProbeError."""
        database = database_of(self._clusters.fleet.plan)
        all_pods: list[DatabasePod] = []
        for _, pods in self._clusters.each_region(lambda cluster: read_pods(cluster, database)):
            if isinstance(pods, ProbeError):
                raise pods
            all_pods += pods
        return tuple(all_pods)

    def logs(self) -> Mapping[str, str | ProbeError]:
        """Return the log tail, or the error, of each database pod and dependency, keyed by "REGION.POD".

        The logs of attached clusters are not read, because they can quote the user's statements and rows.
        """
        if self._clusters.fleet.provider == "attach":
            return {}
        plan = self._clusters.fleet.plan
        database, policy = database_of(plan), plan.policy or PolicyPlan()
        needed = {flow.target for flow in policy.allow if flow.source == DATABASE}
        labels = {(role.key, role.value) for role in policy.roles if role.name in needed}

        def list_pods(cluster: Cluster) -> list[KubeObject]:
            pods = cluster.items(f"/api/v1/namespaces/{database.namespace(cluster.region)}/pods")
            return [
                pod
                for pod in pods
                if is_member(pod, database, cluster.region) or labels & (pod["metadata"].get("labels") or {}).items()
            ]

        def log(cluster: Cluster, target: tuple[str, KubeObject]) -> str:
            metadata, spec = target[1]["metadata"], target[1]["spec"]
            path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}/log"
            return cluster.text(path, container=database_container(spec, database)["name"], tailLines=str(LOG_LINES))

        tails: dict[str, str | ProbeError] = {}
        targets: list[tuple[str, KubeObject]] = []
        for region, pods in self._clusters.each_region(list_pods):
            if isinstance(pods, ProbeError):
                tails[region] = pods
            else:
                targets += ((region, pod) for pod in pods)
        for (region, pod), tail in self._clusters.each(targets, lambda target: target[0], log):
            tails[f"{region}.{pod['metadata']['name']}"] = tail
        return tails

    def _sample_until_stopped(self, region: str, parts: tuple[str, ...], sample: Callable[[str], None]) -> None:
        """Call `sample(region)` repeatedly until the monitor stops. `parts` names the kinds of sample that it takes.

        The first error is recorded as missing data (a `Gap`) if the region has no such sample, otherwise as a remark.
        """
        errors: list[Exception] = []
        while not self._stopped.is_set():
            try:
                sample(region)
            except (ProbeError, DatabaseError) as error:
                errors.append(error)
                self._stopped.wait(RETRY_DELAY.total_seconds())
        if errors and self._samples.is_empty(region, parts[0]):
            self._samples.gaps.append(Gap.of(region, f"{format_list(parts)} during the outage", errors[0], parts))
        elif errors:
            self._samples.remarks.append(
                f"{region}: {pluralize(len(errors), 'poll')} of {format_list(parts)} failed: {errors[0]}"
            )

    def _repeat(self, sample: Callable[[str], None], interval: timedelta) -> Callable[[str], None]:
        def sample_and_wait(region: str) -> None:
            sample(region)
            self._stopped.wait(interval.total_seconds())

        return sample_and_wait

    def _sample_readiness(self, region: str) -> None:
        if self._database:
            self._samples.readiness.extend(self._database.sample_readiness(region))

    def _sample_ranges(self, region: str) -> None:
        if self._database:
            self._samples.ranges.extend(self._database.sample_ranges(region))

    def _poll_pods(self, region: str, samples: MonitorSamples, stopped: threading.Event) -> None:
        # Separate clients keep the expected failures out of the observers' retry counts.
        with closing(Clusters(self._clusters.fleet, self._clusters.run_id)) as clusters:
            clusters.deadline = -math.inf  # the next poll is the retry
            while not stopped.is_set():
                samples.pods.extend(sample_pods(clusters, [region]))
                stopped.wait(PODS_INTERVAL.total_seconds())

    def _sample_routes(self, region: str) -> None:
        plan = self._clusters.fleet.plan
        cluster, host, at = self._clusters.cluster(region), self._hosts[region], time.monotonic()
        match plan.cni:
            case Cni.CALICO_BGP:
                prefixes = routed_prefixes(cluster, host, plan)
            case Cni.CILIUM_CLUSTERMESH:
                prefixes = tunnelled_prefixes(cluster, host, plan)
            case Cni.NATIVE:
                raise LookupError("with native routing, nodes have no routes to other regions")
            case _:
                assert_never(plan.cni)

        def count_routes(remote: RegionPlan) -> int:
            return sum(covers(remote.pod_cidrs, prefix) for prefix in prefixes)

        self._samples.routes.extend(
            RouteSample(at, region, remote.name, count_routes(remote)) for remote in plan.others(region)
        )

    def _watch(self, region: str) -> None:
        plan, pod = self._clusters.fleet.plan, self._pods[region]
        targets = [pod for other, pod in self._pods.items() if other != region]
        server = str(plan.region(region).resolver)
        names = _dns_names(plan, region)
        operation = ops.watch(
            targets=[pod.control for pod in targets],
            sinks=[pod.sink_port for pod in targets],
            interval=CONNECT_INTERVAL.total_seconds(),
            timeout=CONNECT_TIMEOUT.total_seconds(),
            names=[(server, DNS_PORT, name) for name in names.values()],
            dns_every=ROUNDS_PER_DNS_QUERY,
        )
        parser = WatchParser(region, [pod.region for pod in targets], list(names), self._stopped, self._samples)
        run_agent(
            self._clusters.cluster(region), pod.namespace, pod.name, [operation], within=WATCH_TIMEOUT, on_stdout=parser
        )


def _dns_names(plan: Plan, region: str) -> dict[str, str]:
    """Return the DNS names that the monitor queries from `region`, keyed by the region that serves each."""
    if plan.database:
        return {region.name: headless_name(plan, region.name) for region in plan.regions}
    zones = {other.name: zone_of(plan, other.name) for other in plan.others(region)}
    remote = {name: zone for name, zone in zones.items() if domain_owner(plan, zone) == name}
    return {region: f"kubernetes.default.svc.{plan.region(region).cluster_domain}", **remote}


class WatchParser:
    """Parses the output of the agent's `watch` operation into samples on the runner's clock.

    Args:
        region: the region of the probe pod in which the agent runs.
        targets: the regions of the TCP targets, in request order.
        names: the regions of the DNS names, in request order.
        stopped: the event that the caller sets to stop the agent.
        samples: the object to which the parsed samples are appended.
    """

    def __init__(
        self,
        region: str,
        targets: Sequence[str],
        names: Sequence[str],
        stopped: threading.Event,
        samples: MonitorSamples,
    ) -> None:
        self._region = region
        self._targets = targets
        self._names = names
        self._stopped = stopped
        self._samples = samples
        self._buffer = b""
        self._clock_offset = float("inf")
        self._round = 0
        self._stop_sent = False

    def __call__(self, chunk: bytes) -> bytes:
        """Consume a chunk of the agent's stdout and return the bytes to write to its stdin."""
        *lines, self._buffer = (self._buffer + chunk).split(b"\n")
        for line in lines:
            _truncated, mark, payload = line.rpartition(ROUND_MARK)
            if mark:
                self._add(*json.loads(payload))
        if self._stop_sent or not self._stopped.is_set():
            return b""
        self._stop_sent = True
        return b"enough\n"

    def _add(
        self,
        number: int,
        started_at: float,
        sent_at: float,
        connected: list[bool],
        responses: list[str],
        delay: float = 0,
        held: Sequence[str] = (),
    ) -> None:
        if number <= self._round:
            self._stop_sent = False  # a new agent replaced a broken stream and needs its own stop line
        self._round = number
        # The message with the lowest latency gives the tightest upper bound on the clock offset.
        arrived = time.monotonic()
        self._clock_offset = min(self._clock_offset, arrived - sent_at)
        due = sent_at + self._clock_offset - delay
        delayed = (due, arrived) if arrived - due > MIN_DELAY.total_seconds() else None
        at = started_at + self._clock_offset
        self._samples.paths.extend(
            PathSample(at, self._region, target, success, delayed, HeldState(state or HeldState.UNOPENED))
            for target, success, state in zip_longest(self._targets, connected, held)
        )
        for remote, response in zip(self._names, responses, strict=False):  # not every round queries DNS
            code, _, records = response.partition(" ")
            addresses = sum(record[0].isdigit() for record in records.split())  # skips the agent's annotations
            self._samples.names.append(DnsSample(at, self._region, remote, code, addresses))
