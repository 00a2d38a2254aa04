"""Trace a few of the failed flows after the checks of a failed run. No verdict depends on the result."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import cached_property
from ipaddress import IPv4Address

from meshproof.kube.cluster import Cluster
from meshproof.logs import timed
from meshproof.model.bugs import contain_errors
from meshproof.model.facts import Gap, Policies
from meshproof.model.facts.trace import TRACES, Trace, TracedFlow, Traces
from meshproof.model.formatting import grouped
from meshproof.model.plan import PolicyRole
from meshproof.model.subjects import Location, Place
from meshproof.probes.observers.observer import families
from meshproof.probes.observers.trace.failures import FailedFlow, FailureFinder
from meshproof.probes.observers.trace.tracer import trace_flow
from meshproof.probes.observers.trace.ttl import NodeAddresses
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import ipv4_of
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.workloads import running_pods
from meshproof.storage.facts import facts_file, read_facts, write_facts
from meshproof.storage.run_folder import Run

MAX_TRACES = 3
TIME_LIMIT = timedelta(seconds=8)


@dataclass(frozen=True)
class ViolatedCheck:
    """A violated check that fails the run, with the fact families that it read and the locations of its violations."""

    requirement: str
    families: Collection[str]
    locations: Collection[Location]

    def concerns(self, flow: TracedFlow) -> bool:
        """Return whether the check has a violation in the flow's source or target region, or names no region at all."""
        return not self._regions or not self._regions.isdisjoint((flow.source.region, flow.target.region))

    def first_family_of(self, candidates: Iterable[str]) -> str:
        """Return the first fact family in `candidates` that the check read; "" if it read none.

        Only the failed flows in that family are traced for this check. Many checks also read the reachability matrix,
        but only to rule out a partition.
        """
        return next((family for family in candidates if family in self.families), "")

    @cached_property
    def _regions(self) -> set[str]:
        return {place.region for location in self.locations for place in (*location.places, *location.targets)}


def start_tracing(
    run: Run, clusters: Clusters, probe_set: ProbeSet, checks: Sequence[ViolatedCheck]
) -> Callable[[], None]:
    """Start tracing some of the checks' failed flows in a thread, and return the function that ends the tracing.

    That function waits until `TIME_LIMIT` after the start, writes the finished traces, and may raise OSError. If a
    trace is unfinished, it cancels `clusters`, so call it only when nothing else needs `clusters` any more.
    """
    tracing = _Tracing(run, clusters, probe_set, checks)
    thread = threading.Thread(target=tracing.run, name=TRACES, daemon=True)
    deadline = time.monotonic() + TIME_LIMIT.total_seconds()
    thread.start()

    def finish() -> None:
        try:
            thread.join(max(0, deadline - time.monotonic()))
        finally:
            if thread.is_alive():
                tracing.add_gap(f"tracing took more than {TIME_LIMIT.total_seconds():g} s")
                clusters.cancel()
        traces = tuple(filter(None, tracing.traces.values()))
        if traces or tracing.gaps:
            write_facts(facts_file(run.facts, TRACES), Traces(traces, tuple(tracing.gaps)))

    return finish


def choose_flows(flows: Iterable[TracedFlow]) -> list[TracedFlow]:
    """Return up to `MAX_TRACES` flows that have little in common, so that they can show different faults."""

    def features(flow: TracedFlow) -> tuple[object, ...]:
        nodes = (flow.source.region, flow.source.node), (flow.target.region, flow.target.node)
        regions = frozenset((flow.source.region, flow.target.region))
        return regions, *nodes, flow.source_address, flow.target_address, flow.protocol, flow.port

    remaining = {flow: features(flow) for flow in flows}
    used: Counter[object] = Counter()
    chosen: list[TracedFlow] = []

    def overlap_with_chosen(flow: TracedFlow) -> int:
        return sum(used[feature] for feature in remaining[flow])

    while remaining and len(chosen) < MAX_TRACES:
        best = min(remaining, key=overlap_with_chosen)
        chosen.append(best)
        used.update(remaining.pop(best))
    return chosen


class _Tracing:
    """Traces the failed flows of violated checks into `traces` and `gaps`, which can be read at any time."""

    def __init__(self, run: Run, clusters: Clusters, probe_set: ProbeSet, checks: Sequence[ViolatedCheck]) -> None:
        self._run, self._clusters, self._probe_set, self._checks = run, clusters, probe_set, checks
        self._probes = {(Place(*pod.node_key, pod.name), pod.address): pod for pod in probe_set.pods}
        self._failures: dict[TracedFlow, FailedFlow] = {}
        self._requirements: dict[TracedFlow, set[str]] = {}
        self.traces: dict[TracedFlow, Trace | None] = {}
        self.gaps: list[Gap] = []

    def run(self) -> None:
        """Find the failed flows, choose some, and trace those concurrently."""
        with contain_errors("tracing"), timed("trace failed flows"):
            self._find_failures()
            if self._failures:
                self._trace_some()

    def add_gap(self, error: object) -> None:
        """Record why flows are not traced."""
        self.gaps.append(Gap.of("", TRACES, error))

    def _find_failures(self) -> None:
        policies = self._clusters.policies() or Policies((), ())
        readers = FailureFinder(self._clusters.fleet, policies, self._probe_set).readers
        checks_by_family = grouped((check.first_family_of(readers), check) for check in self._checks)
        for family, read_failures in readers.items():
            path = facts_file(self._run.facts, family)
            if family not in checks_by_family or not path.exists():
                continue
            for failure in read_failures(read_facts(path, families()[family].kind)):
                self._add_failure(failure, checks_by_family[family])

    def _add_failure(self, failure: FailedFlow, checks: Iterable[ViolatedCheck]) -> None:
        """Remember a failed flow if one of the checks has a violation that concerns it."""
        requirements = {check.requirement for check in checks if check.concerns(failure.flow)}
        if requirements:
            self._failures[failure.flow] = failure  # the matrix is read last, and knows the most about the flow
            self._requirements.setdefault(failure.flow, set()).update(requirements)

    def _trace_some(self) -> None:
        senders: dict[TracedFlow, ProbePod] = {}
        for flow in filter(self._has_target, self._failures):
            if pod := self._sender(flow):
                senders[flow] = pod
        if not senders:
            self.add_gap("the pods of the failed flows no longer exist; `meshproof probe` starts new ones")

        policies = {flow: self._failures[flow].policy() for flow in choose_flows(senders)}
        node_addresses = NodeAddresses(self._clusters)

        def trace(_cluster: Cluster, flow: TracedFlow) -> None:
            traced = trace_flow(self._clusters, self._probe_set, flow, senders[flow], node_addresses)
            failure, requirements = self._failures[flow], tuple(sorted(self._requirements[flow]))
            traced = replace(traced, source_paths=failure.source_paths, target_paths=failure.target_paths)
            self.traces[flow] = replace(traced, policy=policies[flow], requirements=requirements)

        self.traces = dict.fromkeys(policies)
        for _, error in self._clusters.each(policies, lambda flow: flow.source.region, trace):
            if error:
                self.add_gap(error)

    def _sender(self, flow: TracedFlow) -> ProbePod | None:
        source = flow.source, flow.source_address
        if source in self._probes:
            return self._probes[source]
        host = self._probe_set.entering(flow.source.region, flow.source.node)
        if host and source in self._workloads:
            return host.inside(flow.source.pod, flow.source_address)
        return None

    def _has_target(self, flow: TracedFlow) -> bool:
        target = flow.target, flow.target_address
        return not flow.target.node or target in self._probes or target in self._workloads

    @cached_property
    def _workloads(self) -> set[tuple[Place, IPv4Address | None]]:
        """The (location, address) of each pod now. An address in the facts may have gone to another team's pod."""
        listed = self._clusters.observe_regions(lambda cluster: cluster.items("/api/v1/pods"), self.gaps, "pods")
        return {
            (Place(region, pod["spec"]["nodeName"], pod["metadata"]["name"]), ipv4_of(pod))
            for region, pods in listed.items()
            for pod in running_pods(pods, PolicyRole())
        }
