"""Evaluate the declared flows in every region, and find the layer in which an open flow fails."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import Enum

from meshproof.analysis.policy.conformance.denied import describe_denial, not_overruled
from meshproof.analysis.policy.conformance.observed import FlowResult, ObservedFlow, resolve_trials
from meshproof.analysis.policy.conformance.predicted import USE_REAL_PODS, PolicyPredictor
from meshproof.analysis.policy.conformance.required import required_connections
from meshproof.analysis.policy.probe_policies import is_probe_policy
from meshproof.analysis.trace import analyse_trace
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import Participant, PeerKind, Policies, ProbeOutcome, forwards
from meshproof.model.facts.flows import LOST_HANDSHAKES, FlowAttempt, Flows
from meshproof.model.facts.trace import Trace
from meshproof.model.flows import DeclaredFlow
from meshproof.model.formatting import qualify_name
from meshproof.model.layer import Layer
from meshproof.model.plan import Plan
from meshproof.model.verdict import Outcome

_ANSWERS = (ProbeOutcome.OPEN, ProbeOutcome.REFUSED)
_FAILURES = (ProbeOutcome.REFUSED, ProbeOutcome.DROPPED, ProbeOutcome.PROHIBITED)


class FlowLayer(Enum):
    """The layer in which a flow that must be open fails. Of several failures, the first in this order is reported."""

    DNS = "DNS"
    POLICY = "policy rule"
    ROUTE = "route"
    TUNNEL = "tunnel"
    PATH = "route or tunnel"
    FILTER = "packet filter"
    POLICY_OR_FILTER = "policy rule or packet filter"
    LISTENER = "listener"
    SERVICE = "Service"
    LOSS = "packet loss"
    LATENCY = "latency"


@dataclass(frozen=True)
class FlowVerdict:
    """The result of probing a declared flow from one region.

    Attributes:
        outcome: met, violated or inconclusive; that of the flow's worst connection.
        probe: the worst connection.
        alike: all connections with the same outcome.
    """

    flow: DeclaredFlow
    region: str
    outcome: Outcome
    evidence: str
    layer: FlowLayer | None = None
    probe: ObservedFlow | None = None
    alike: tuple[ObservedFlow, ...] = ()

    @property
    def observed(self) -> str:
        """The failing layer, if any, and the evidence, as text for a finding."""
        return f"{self.layer.value}: {self.evidence}" if self.layer else self.evidence

    def with_trace(self, trace: Trace) -> FlowVerdict:
        """Return the verdict with the layer "route" if a trace shows a routing fault, unless policy denies the flow."""
        loss = analyse_trace(trace).loss
        if self.layer not in (None, FlowLayer.POLICY) and loss and loss.layer is Layer.FIB:
            return replace(self, layer=FlowLayer.ROUTE)
        return self


_Result = tuple[Outcome, str, FlowLayer | None]


class FlowEvaluator:
    """Turns the probes of the declared flows into verdicts, and uses the network policies to explain the results."""

    def __init__(self, plan: Plan, flows: Flows, policies: Policies) -> None:
        self._plan, self._flows = plan, flows
        self._trials = resolve_trials(flows.participants, flows.trials)
        self._policy = PolicyPredictor(plan, policies, flows.participants)
        self._required = required_connections(policies, plan)

    def verdicts(self, flow: DeclaredFlow) -> Iterator[FlowVerdict]:
        """Yield the flow's verdict in each of its source regions."""
        unattempted = [gap for gap in self._flows.gaps_in("attempts") if gap.flow in ("", flow.name)]
        for region in self._plan.source_regions(flow):
            gaps = (gap.error for gap in unattempted if gap.region == region)
            results = [FlowVerdict(flow, region, Outcome.INCONCLUSIVE, error) for error in gaps]
            connections: dict[tuple[int, int | None], set[Outcome]] = {}
            for attempt in sorted(self._flows.attempts, key=self._rtt, reverse=True):
                if (attempt.flow, self._flows.participants[attempt.source].region) == (flow.name, region):
                    # A closed Service needs controls only for its backends, where policy applies.
                    frontend = self._trials[attempt.trial] if attempt.frontend and attempt.trial is not None else None
                    if flow.closed and frontend and frontend.trial.outcome in _FAILURES:
                        continue
                    outcome, text, layer = self._evaluate(flow, attempt)
                    text = f"{text} [{self._ends(flow, attempt)}]"
                    probe = None if attempt.trial is None else self._trials[attempt.trial]
                    results.append(FlowVerdict(flow, region, outcome, text, layer, probe))
                    connections.setdefault((attempt.source, attempt.trial), set()).add(outcome)
            if all(result.outcome is not Outcome.VIOLATED for result in results):
                results += self._denied_by_objects(flow, region)
            worst = min(
                results,
                key=lambda result: (-result.outcome.rank, [*FlowLayer, None].index(result.layer)),
                default=FlowVerdict(flow, region, Outcome.INCONCLUSIVE, "it was not probed"),
            )
            alike = sum(worst.outcome in outcomes for outcomes in connections.values())
            share = f" ({alike} of {len(connections)} connections)" if alike and len(connections) > 1 else ""
            unprobed = [text for name, home, text in self._flows.unprobed if (name, home) == (flow.name, region)]
            limits = ", ".join(unprobed + ["IPv6"] * self._plan.dual_stack)
            probes = tuple(result.probe for result in results if result.probe and result.outcome is worst.outcome)
            yield replace(worst, evidence=worst.evidence + share + (limits and f"; not probed: {limits}"), alike=probes)

    def _denied_by_objects(self, flow: DeclaredFlow, region: str) -> Iterator[FlowVerdict]:
        denied = () if flow.closed else self._required.denied_of_flow(flow, region)
        for connection in not_overruled(denied, self._trials):
            ends = f"real pod {connection.denial.flow.source.name} to {connection.target.description}"
            yield FlowVerdict(
                flow, region, Outcome.VIOLATED, f"{describe_denial(connection)} [{ends}]", FlowLayer.POLICY
            )

    def _rtt(self, attempt: FlowAttempt) -> float:
        return 0 if attempt.trial is None else self._flows.trials[attempt.trial].rtt or 0

    def _ends(self, flow: DeclaredFlow, attempt: FlowAttempt) -> str:
        source = self._flows.participants[attempt.source]
        sender = f"real pod {source.name}" if source.kind is PeerKind.MEMBER else f"test pod on {source.node}"
        if attempt.trial is None:
            return f"{sender} to {flow.target}"
        probe = self._trials[attempt.trial]
        return f"{sender} to {_describe(probe.target)}, {probe.port_label}"

    def _evaluate(self, flow: DeclaredFlow, attempt: FlowAttempt) -> _Result:
        if reason := self._unrepresentative(attempt):
            real = self._flows.participants[attempt.source].kind is PeerKind.MEMBER
            return Outcome.INCONCLUSIVE, f"{reason}; {'give it a role and a flow' if real else USE_REAL_PODS}", None
        if attempt.trial is None:
            if flow.closed:
                return Outcome.INCONCLUSIVE, f"the target is not known to be alive: {attempt.absence}", None
            if attempt.resolver is None:
                return Outcome.VIOLATED, attempt.absence, FlowLayer.LISTENER
            query = self._trials[attempt.resolver]
            denial = f"; {self._policy.describe(query)}" if self._policy.denies(query) else ""
            return Outcome.VIOLATED, attempt.absence + denial, FlowLayer.DNS
        probe = self._trials[attempt.trial]
        if probe.result is FlowResult.UNDECIDED or not probe.source.healthy:
            return Outcome.INCONCLUSIVE, probe.trial.detail or "the source failed its loopback self-check", None
        at_probe = self._policy.denial_at_probe(probe) if self._is_predictable(probe) else None
        if at_probe and any(map(is_probe_policy, at_probe.isolated_by)):
            remedy = "declare the flow, and run `meshproof rbac FILE --apply`"
            return Outcome.INCONCLUSIVE, f"the network policy for probe pods does not allow it; {remedy}", None
        return self._closed(attempt, probe) if flow.closed else self._open(flow, attempt, probe)

    def _open(self, flow: DeclaredFlow, attempt: FlowAttempt, probe: ObservedFlow) -> _Result:
        trial = probe.trial
        if attempt.unanswered >= LOST_HANDSHAKES:
            text = f"open, but {attempt.unanswered} of {attempt.handshakes} further SYNs were dropped or rejected"
            return Outcome.VIOLATED, text, FlowLayer.LOSS
        if trial.outcome is ProbeOutcome.OPEN:
            text = f"open, RTT {(trial.rtt or 0) * 1000:.2f} ms"
            budget = f", budget {flow.latency.total_seconds() * 1000:g} ms" if flow.latency else ""
            if flow.latency and (trial.rtt or 0) > flow.latency.total_seconds():
                return Outcome.VIOLATED, f"{text} at best{budget}", FlowLayer.LATENCY
            uncompared = attempt.original is None and self._is_predictable(probe)
            if uncompared and (denial := self._policy.denial_at_real_source(probe)):
                return Outcome.INCONCLUSIVE, f"open for a test pod, but {denial}", None
            return Outcome.MET, text + budget, None
        if trial.outcome is ProbeOutcome.DROPPED and trial.protocol == "UDP" and not self._witnesses(probe):
            return Outcome.INCONCLUSIVE, f"UDP without an answer proves nothing{self._prediction(probe)}", None
        layer, text = self._locate(attempt, probe)
        return Outcome.VIOLATED, text, layer

    def _locate(self, attempt: FlowAttempt, probe: ObservedFlow) -> tuple[FlowLayer, str]:
        """Return the layer in which a connection failed, and the evidence."""
        detail, tunnelled = probe.trial.detail, self._plan.encapsulation is not Encapsulation.NONE
        if attempt.frontend:
            return FlowLayer.SERVICE, f"the ClusterIP fails, unlike the backends: {detail}"
        if probe.trial.outcome is ProbeOutcome.REFUSED and not self._accepts_others(probe):
            return FlowLayer.LISTENER, f"nothing listens: {detail}"
        if self._is_predictable(probe) and self._policy.denies(probe):
            return FlowLayer.POLICY, self._policy.describe(probe)
        ends = {probe.trial.source, probe.trial.target}
        routes = [
            route
            for route in self._flows.routes
            if ({route.source, route.target}, route.port) == (ends, probe.trial.port)
        ]
        for route in routes:
            node, address = self._flows.participants[route.source].node, self._flows.participants[route.target].address
            if not forwards(route.route):
                return FlowLayer.ROUTE, f"the route of {node} to {address} is {route.route}"
            if tunnelled and route.route == route.underlay:
                return FlowLayer.ROUTE, f"{node} has no route to {address} but the underlay's, {route.route}"
        if broken := self._broken_path(attempt):
            if not tunnelled:
                return FlowLayer.ROUTE, f"{broken}; the VPC's routes or firewalls do not deliver it"
            if len(routes) < 2:
                return FlowLayer.PATH, f"{broken}; only host-network probes can read their routes"
            return FlowLayer.TUNNEL, f"{broken}, although both have a route ({routes[0].route})"
        return self._locate_drop(probe)

    def _locate_drop(self, probe: ObservedFlow) -> tuple[FlowLayer, str]:
        """Return (the layer that likely dropped a failed probe, the evidence as text).

        It applies if no route or path is known to be broken.
        """
        detail = probe.trial.detail
        prediction = self._prediction(probe)
        filtered = FlowLayer.FILTER if prediction else FlowLayer.POLICY_OR_FILTER
        if witnesses := self._witnesses(probe):
            answered = f"but the target answers {_describe(witnesses[0].source)}"
            return filtered, f"{detail}, {answered}{prediction}"
        if probe.trial.icmp and probe.trial.icmp.filtered:
            return filtered, detail + prediction
        if probe.trial.icmp and probe.trial.icmp.unroutable:
            return FlowLayer.ROUTE, detail
        return FlowLayer.LISTENER, f"{detail}, nor to other probes: the target is down or behind a firewall"

    def _closed(self, attempt: FlowAttempt, probe: ObservedFlow) -> _Result:
        if probe.trial.outcome is ProbeOutcome.OPEN:
            return Outcome.VIOLATED, f"open{self._prediction(probe)}", None
        witnesses = self._witnesses(probe)
        if missing := self._missing_control(attempt, probe, witnesses):
            return Outcome.INCONCLUSIVE, missing, None
        witness = witnesses[0]
        return Outcome.MET, f"closed, and the target answers {_describe(witness.source)}{self._prediction(probe)}", None

    def _missing_control(self, attempt: FlowAttempt, probe: ObservedFlow, witnesses: list[ObservedFlow]) -> str:
        """Return the reason why a failed probe is no proof that the flow is blocked; "" if it is proof.

        `witnesses` are the other probes that the same target answered.
        """
        outcome = probe.trial.outcome
        own = (other for other in self._trials if other.source == probe.source)
        accepted = self._accepts_others(probe)
        unsent = attempt.path is not None and self._trials[attempt.path].result is FlowResult.UNDECIDED
        decision = self._policy.decide(probe) if probe.target.kind is PeerKind.MEMBER else None
        if outcome in _ANSWERS and not accepted:
            return "the port refuses every probe, so a listener may be reachable"
        if all(other.trial.outcome is not ProbeOutcome.OPEN for other in own):
            return "the source reaches nothing else either"
        if probe.trial.protocol == "UDP" and not accepted:
            return "UDP without an answer proves nothing"
        if not witnesses:
            return "the target is not known to be alive: it answers no other probe"
        if broken := self._broken_path(attempt):
            return broken
        if unsent:
            return "pod traffic between the two nodes could not be probed"
        if probe.source.listening and decision and decision.allowed:
            return "policy allows it, and may not know the new pod yet"
        return ""

    def _witnesses(self, probe: ObservedFlow) -> list[ObservedFlow]:
        """Return the other probes that the target of `probe` answered: on any port for TCP, else on the same port."""
        return [
            other
            for other in sorted(self._trials, key=lambda other: other.source.region != probe.source.region)
            if (other.target.region, other.target.address) == (probe.target.region, probe.target.address)
            and other.trial.outcome in _ANSWERS
            and other is not probe
            and (probe.trial.protocol == "TCP" or other.port_label == probe.port_label)
        ]

    def _accepts_others(self, probe: ObservedFlow) -> bool:
        same_port = (other for other in self._witnesses(probe) if other.port_label == probe.port_label)
        return any(other.trial.outcome is ProbeOutcome.OPEN for other in same_port)

    def _broken_path(self, attempt: FlowAttempt) -> str:
        """Return a message if a probe between pods on an attempt's source and target nodes was blocked; else "".

        A failure that policy explains does not count.
        """
        path = None if attempt.path is None else self._trials[attempt.path]
        if path is None or path.result is not FlowResult.BLOCKED or self._policy.denies(path):
            return ""
        return f"no pod traffic passes between {path.source.node} and {path.target.node}"

    def _unrepresentative(self, attempt: FlowAttempt) -> str:
        """Return why policy may treat the sending pod unlike the real pod that it stands for; "" if it does not."""
        if attempt.original is None:
            return ""
        real = self._flows.participants[attempt.original]
        for index in (attempt.resolver, None if attempt.frontend else attempt.trial):
            if index is not None:
                probe = self._trials[index]
                intended = ObservedFlow(real, probe.target, replace(probe.trial, source=attempt.original))
                own, other = self._policy.decide(probe), self._policy.decide(intended)
                if own is None or other is None:
                    return f"policy could not be evaluated, and may treat {real.name} differently"
                passed = probe.result is FlowResult.PASSED
                if other.allowed != own.allowed and other.allowed != passed:
                    return f"the real pod {real.name} is treated differently: {self._policy.describe(intended)}"
        return ""

    def _is_predictable(self, probe: ObservedFlow) -> bool:
        """Return whether policy can be evaluated for a probe: False if its target is a ClusterIP, not a backend."""
        return not any(probe.target.address in region.service_cidr for region in self._plan.regions)

    def _prediction(self, probe: ObservedFlow) -> str:
        text = self._policy.describe(probe) if self._is_predictable(probe) else ""
        return f"; {text}" if text else ""


def _describe(end: Participant) -> str:
    if end.kind is PeerKind.NODE:
        return f"node {end.node}"
    if end.kind is PeerKind.OUTSIDE:
        return end.name if end.name == str(end.address) else f"{end.name} ({end.address})"
    return f"pod {qualify_name((end.region, end.name))}"
