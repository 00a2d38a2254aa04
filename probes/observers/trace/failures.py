"""Find the flows that had to work and did not in the facts of a run."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from meshproof.analysis.flows import FlowEvaluator, FlowLayer
from meshproof.analysis.policy.conformance.observed import ObservedFlow, intent_of, is_intended, resolve_trials
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.model.facts import (
    Enforcement,
    FlowTrial,
    PacketLoss,
    Participant,
    Policies,
    ProbeOutcome,
    ProbeProtocol,
    ReachabilityMatrix,
)
from meshproof.model.facts.flows import Flows
from meshproof.model.facts.trace import OtherPaths, TracedFlow
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import NodeKey
from meshproof.probes.observers.flows import probe_participant
from meshproof.probes.observers.trace.flows import traceable_flow
from meshproof.probes.runtime.probe_pods import ProbeSet, first_on_each_node

MIN_LOSS = 0.2
"""The lowest rate of loss that is traced. A trace has too few probes to locate a lower one."""

_FAILED = (ProbeOutcome.DROPPED, ProbeOutcome.PROHIBITED, ProbeOutcome.REFUSED)


@dataclass(frozen=True)
class FailedFlow:
    """A failed flow to trace.

    Attributes:
        policy: returns a description of what network policy decides for the flow.
        source_paths: how many other paths from the source node work and fail; `target_paths` likewise for the target.
    """

    flow: TracedFlow
    policy: Callable[[], str]
    source_paths: OtherPaths = field(default_factory=OtherPaths)
    target_paths: OtherPaths = field(default_factory=OtherPaths)


class _NodePaths:
    """Whether any TCP or UDP probe failed, for each (source node, target node, protocol) of a reachability matrix."""

    def __init__(self, facts: ReachabilityMatrix) -> None:
        nodes = [None if end.on_host else (end.region, end.node) for end in facts.endpoints]
        self.fails: dict[tuple[NodeKey, NodeKey, ProbeProtocol], bool] = {}
        for probe in facts.probes:
            source, target = nodes[probe.source], nodes[probe.target]
            is_usable = probe.protocol is not ProbeProtocol.ICMP and probe.outcome is not ProbeOutcome.INCONCLUSIVE
            if source and target and source != target and is_usable:
                path = source, target, probe.protocol
                self.fails[path] = self.fails.get(path, False) or probe.outcome in _FAILED
        self._sent = Counter((a, b[0], protocol, fails) for (a, b, protocol), fails in self.fails.items())
        self._received = Counter((a[0], b, protocol, fails) for (a, b, protocol), fails in self.fails.items())

    def others_from(self, source: NodeKey, region: str, protocol: ProbeProtocol) -> OtherPaths:
        """Count the working and failing paths from the node `source` to the nodes of `region`.

        One failing path is subtracted: the one that the caller diagnoses.
        """
        return OtherPaths(self._sent[source, region, protocol, False], self._sent[source, region, protocol, True] - 1)

    def others_to(self, target: NodeKey, region: str, protocol: ProbeProtocol) -> OtherPaths:
        """Count the working and failing paths from the nodes of `region` to the node `target`.

        One failing path is subtracted: the one that the caller diagnoses.
        """
        working, failing = (self._received[region, target, protocol, fails] for fails in (False, True))
        return OtherPaths(working, failing - 1)


class FailureFinder:
    """A finder of failed flows to trace.

    `readers` maps the name of a fact family to a function that yields its failed flows, the most specific family first.
    """

    def __init__(self, fleet: Fleet, policies: Policies, probe_set: ProbeSet) -> None:
        self._plan, self._policies = fleet.plan, policies
        self._pods = {pod.node_key: pod for pod in first_on_each_node(probe_set)}
        self._participants = {node: probe_participant(fleet, pod, probe_set) for node, pod in self._pods.items()}
        self.readers: dict[str, Callable[[Any], Iterator[FailedFlow]]] = {
            "flows": self._declared,
            "enforcement": self._allowed,
            "loss": self._lossy,
            "reachability": self._unreachable,
        }

    def _declared(self, facts: Flows) -> Iterator[FailedFlow]:
        evaluator = FlowEvaluator(self._plan, facts, self._policies)
        verdicts = (verdict for flow in self._plan.flows for verdict in evaluator.verdicts(flow))
        failed = (
            verdict.probe for verdict in verdicts if verdict.probe and verdict.layer not in (None, FlowLayer.LATENCY)
        )
        return self._with_policy(facts.participants, failed)

    def _allowed(self, facts: Enforcement) -> Iterator[FailedFlow]:
        probes, intent = resolve_trials(facts.participants, facts.trials), intent_of(self._plan)
        failed = (
            probe for probe in probes if probe.trial.outcome in _FAILED and probe.direct and is_intended(intent, probe)
        )
        return self._with_policy(facts.participants, failed)

    def _with_policy(self, ends: tuple[Participant, ...], probes: Iterable[ObservedFlow]) -> Iterator[FailedFlow]:
        predictor = PolicyPredictor(self._plan, self._policies, ends)
        for probe in probes:
            if flow := traceable_flow(self._plan, probe):
                yield FailedFlow(flow, partial(predictor.describe, probe))

    def _unreachable(self, facts: ReachabilityMatrix) -> Iterator[FailedFlow]:
        paths = _NodePaths(facts)
        for source, target, protocol in (path for path, fails in paths.fails.items() if fails):
            source_paths = paths.others_from(source, target[0], protocol)
            target_paths = paths.others_to(target, source[0], protocol)
            for failure in self._between(source, target, protocol):
                yield replace(failure, source_paths=source_paths, target_paths=target_paths)

    def _lossy(self, facts: PacketLoss) -> Iterator[FailedFlow]:
        for sample in (sample for sample in facts.samples if not sample.pair.on_host):
            if sample.flows - sample.delivered + sample.delayed > MIN_LOSS * sample.flows:
                yield from self._between(sample.pair.source, sample.pair.target, ProbeProtocol.TCP)
            if sample.lost_datagrams > MIN_LOSS * sample.datagrams:
                yield from self._between(sample.pair.source, sample.pair.target, ProbeProtocol.UDP)

    def _between(self, source: NodeKey, target: NodeKey, protocol: ProbeProtocol) -> Iterator[FailedFlow]:
        """Yield the flow between two nodes' current probe pods, which may have replaced the pods in the facts."""
        if source in self._pods and (server := self._pods.get(target)):
            ends = self._participants[source], self._participants[target]
            port = server.tcp_port if protocol is ProbeProtocol.TCP else server.udp_port
            trial = FlowTrial(0, 1, protocol.name, port, ProbeOutcome.DROPPED)
            yield from self._with_policy(ends, [ObservedFlow(*ends, trial)])
