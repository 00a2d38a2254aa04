"""Probe many flows concurrently, with positive controls, and check which ones the listeners received.

Each source runs three phases: controls, flows, controls. A failed allowed flow or control is retried once with twice
the timeout, so that load is not mistaken for a denial. An undeclared flow that passed is never retried.
On a dead path, a flow is sent once and is not waited for, and a control fails without being sent.
"""

import secrets
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cache, partial

from meshproof.analysis.policy.conformance.observed import FlowResult, ObservedFlow, resolve_trials
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import FlowTrial, Gap, IcmpMessage, Participant, PeerKind, ProbeMode, ProbeOutcome
from meshproof.polling import poll
from meshproof.probes.messages import BatchSpec, Response, Target
from meshproof.probes.observers.availability import nodes_without_agent
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import AgentRun, column, run_agent, run_without_control
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod

TIMEOUT_S = 1.3
"""A probe's timeout in seconds. Covers one SYN retransmission, which the kernel sends after 1 s."""

ONE_SYN_S = 0.9
"""Seconds to wait for one SYN: below TCP's initial retransmission timeout (RFC 6298), so that none follows."""

POLL_TIMEOUT_S = 0.5
TRIES = 2
WINDOW = 512
PROTOCOLS = {
    "tcp": "TCP",
    "connect": "TCP",
    "line": "TCP",
    "dns-tcp": "TCP",
    "udp": "UDP",
    "udp-fragments": "UDP",
    "dns-udp": "UDP",
    "datagram": "UDP",
    "icmp": "ICMP",
    "sctp": "SCTP",
}
"""The IP protocol of each of the agent's probe kinds."""

PASSED = (ProbeOutcome.OPEN, ProbeOutcome.REFUSED)
"""Outcomes that need no retry. Policy drops packets, so a refusal comes from the target."""


@dataclass(frozen=True)
class FlowEndpoint:
    """A source or target of probes.

    Attributes:
        pod: the pod that runs the agent; None if the endpoint is only a target.
        listener_name: the agent's name for its test listeners; "" if it has none.
        identity: the expected response of its listeners or, for a DNS server, the name to query.
        node_ports: (TCP port, NodePort) pairs.
        port: the TCP port of the egress host.
        unrestricted: it is one of the run's regular probe pods, to and from which controls can be sent.
        scan_only: it is an endpoint only to scan the database pods of its node.
        relabelled: it is a database test pod whose labels are removed and added again, after all other probes.
        replaces_test_pod: it is a real pod that is probed like a test pod of its role.
        is_down: it is a real pod that is not Ready, or whose node is down.
    """

    participant: Participant
    pod: ProbePod | None = None
    listener_name: str = ""
    identity: str = ""
    node_ports: tuple[tuple[int, int], ...] = ()
    port: int = 0
    unrestricted: bool = False
    scan_only: bool = False
    relabelled: bool = False
    replaces_test_pod: bool = False
    is_down: bool = False


@dataclass(frozen=True)
class FlowSpec:
    """A flow to probe.

    Attributes:
        source: index into the list of endpoints; `target` likewise.
        kind: the agent's probe kind, a key of `PROTOCOLS`.
        must_pass: policy must allow the flow, so a failure is retried.
        controls: flows that must pass before and after for a timeout to prove a denial.
        via: (node address, NodePort) to connect to instead of the target.
    """

    source: int
    target: int
    kind: str
    port: int
    mode: ProbeMode = ProbeMode.DIRECT
    must_pass: bool = False
    controls: tuple[FlowSpec, ...] = ()
    via: tuple[str, int] | None = None


@dataclass(frozen=True)
class TrialBatch:
    """The results of probing a list of flows.

    Attributes:
        trials: one per flow, in order.
        unhealthy: indexes of the endpoints whose agent or loopback self-check failed.
        listener_errors: the error for each endpoint whose listeners could not be queried.
    """

    trials: tuple[FlowTrial, ...]
    unhealthy: frozenset[int] = frozenset()
    gaps: tuple[Gap, ...] = ()
    listener_errors: Mapping[int, str] = field(default_factory=dict)

    def participants(self, endpoints: Sequence[FlowEndpoint]) -> tuple[Participant, ...]:
        """Return each endpoint's `Participant`, marked unhealthy if its agent or self-check failed in this batch."""
        return tuple(
            replace(endpoint.participant, healthy=i not in self.unhealthy) for i, endpoint in enumerate(endpoints)
        )


def probe_flows(clusters: Clusters, endpoints: Sequence[FlowEndpoint], flows: Sequence[FlowSpec]) -> TrialBatch:
    """Probe all flows concurrently, and retry those whose failure could be due to load."""
    first = _try_once(clusters, endpoints, flows, timeout=TIMEOUT_S, tries=TRIES)
    results = resolve_trials(tuple(endpoint.participant for endpoint in endpoints), first.trials)
    retries = [
        index
        for index, (flow, observed) in enumerate(zip(flows, results, strict=True))
        if flow.must_pass or observed.result is not FlowResult.PASSED
        if _needs_retry(flow, observed.trial, first.listener_errors)
        if not any(is_on_dead_path(clusters, endpoints, probe) for probe in (flow, *flow.controls))
    ]
    if not retries:
        return first
    second = _try_once(clusters, endpoints, [flows[index] for index in retries], timeout=2 * TIMEOUT_S, tries=2 * TRIES)
    trials = list(first.trials)
    for index, trial in zip(retries, second.trials, strict=True):
        if trial.outcome is not ProbeOutcome.INCONCLUSIVE:
            trials[index] = replace(trial, detail=f"{trial.detail} (retried)".lstrip())
    failed = {_gap_subject(endpoints[trial.source]) for trial in trials if trial.outcome is ProbeOutcome.INCONCLUSIVE}
    gaps = dict.fromkeys((*(gap for gap in first.gaps if gap.subject in failed), *second.gaps))
    unhealthy = (first.unhealthy - {flows[index].source for index in retries}) | second.unhealthy
    return TrialBatch(tuple(trials), unhealthy, tuple(gaps), second.listener_errors)


def is_on_dead_path(clusters: Clusters, endpoints: Sequence[FlowEndpoint], flow: FlowSpec) -> bool:
    """Return whether a flow from a test or probe pod uses a pair of nodes already known not to reach each other.

    It is False for flows to nodes, through NodePorts or from real pods. These may pass where probe pods fail, for
    example if a firewall admits only database traffic.
    """
    source, target = endpoints[flow.source].participant, endpoints[flow.target].participant
    if source.kind not in (PeerKind.ROLE, PeerKind.NO_ROLE) or target.kind is PeerKind.NODE or flow.via:
        return False
    return ((source.region, source.node), (target.region, target.node)) in clusters.dead_paths


def _gap_subject(source: FlowEndpoint) -> str:
    return f"flows from {source.participant.name}"


def _needs_retry(flow: FlowSpec, trial: FlowTrial, listener_errors: Container[int]) -> bool:
    return (
        trial.control is False
        or (flow.must_pass and trial.outcome not in PASSED)
        or (flow.target in listener_errors and trial.received is None)
    )


def quick_probe(
    clusters: Clusters, endpoints: Sequence[FlowEndpoint], flows: Sequence[FlowSpec], *, timeout: float = POLL_TIMEOUT_S
) -> TrialBatch:
    """Probe each flow once without controls, for polling. `timeout` is in seconds."""
    return _try_once(clusters, endpoints, [replace(flow, controls=()) for flow in flows], timeout=timeout, tries=1)


def unsent(endpoints: Sequence[FlowEndpoint], flow: FlowSpec) -> ObservedFlow:
    """Return a flow as an inconclusive `ObservedFlow` without sending it, as input for a policy prediction."""
    trial = FlowTrial(flow.source, flow.target, PROTOCOLS[flow.kind], flow.port, ProbeOutcome.INCONCLUSIVE, flow.mode)
    return ObservedFlow(endpoints[flow.source].participant, endpoints[flow.target].participant, trial)


def await_flows(
    clusters: Clusters, endpoints: Sequence[FlowEndpoint], flows: Sequence[FlowSpec], *, within: timedelta
) -> None:
    """Poll until the flows pass or `within` elapses.

    Flows to pods that are down, between nodes known not to reach each other, or at a node without a CNI agent are
    ignored. A timeout is not an error: later probes record the state.
    """
    to_running = (flow for flow in flows if not endpoints[flow.target].is_down)
    awaited = [flow for flow in to_running if not is_on_dead_path(clusters, endpoints, flow)]
    stuck = cache(partial(nodes_without_agent, clusters, within))

    def is_settled(trial: FlowTrial) -> bool:
        ends = (endpoints[index].participant for index in (trial.source, trial.target))
        return trial.outcome in (*PASSED, ProbeOutcome.INCONCLUSIVE) or any(
            (end.region, end.node) in stuck() for end in ends
        )

    poll(
        lambda: quick_probe(clusters, endpoints, awaited, timeout=TIMEOUT_S).trials,
        until=lambda trials: all(map(is_settled, trials)),
        within=within,
    )


def _try_once(
    clusters: Clusters, endpoints: Sequence[FlowEndpoint], flows: Sequence[FlowSpec], *, timeout: float, tries: int
) -> TrialBatch:
    token = secrets.token_hex(4)
    plans: dict[int, _SourcePlan] = {}

    def plan_of(index: int) -> _SourcePlan:
        return plans.setdefault(index, _SourcePlan(f"{token}{index:04x}"))

    for flow in flows:
        plan_of(flow.source).flows.append(flow)
        for control in flow.controls:
            if not is_on_dead_path(clusters, endpoints, control):
                plan_of(control.source).controls.setdefault(control)

    def run(cluster: Cluster, index: int) -> AgentRun:
        pod = endpoints[index].pod
        assert pod is not None, "a source must have an agent pod"
        operations = plans[index].operations(endpoints, timeout, tries)
        return run_agent(cluster, pod.namespace, pod.name, operations, control=pod.self_check, enter=pod.enters)

    runs = dict(clusters.each(plans, lambda index: endpoints[index].participant.region, run))
    before, results, after = (
        {flow: result for index, plan in plans.items() for flow, result in plan.read(phase, runs[index])}
        for phase in range(3)
    )
    logs = _query_listeners(clusters, endpoints, {flow.target for flow in flows if not flow.via})
    received = {index: arrivals for index, arrivals in logs.items() if not isinstance(arrivals, ProbeError)}
    listener_errors = {index: str(arrivals) for index, arrivals in logs.items() if isinstance(arrivals, ProbeError)}
    passed = [
        {flow for flow, result in outcomes.items() if control_passed(flow, result.outcome)}
        for outcomes in (before, after)
    ]
    return TrialBatch(
        trials=tuple(
            FlowTrial(
                flow.source,
                flow.target,
                PROTOCOLS[flow.kind],
                flow.port,
                results[flow].outcome,
                flow.mode,
                received=_was_received(endpoints, flow, results[flow], received.get(flow.target)),
                control=all(set(flow.controls) <= controls for controls in passed) if flow.controls else None,
                detail=": ".join(
                    filter(
                        None, (_describe_node_port(flow), results[flow].detail, listener_errors.get(flow.target, ""))
                    )
                ),
                rtt=results[flow].rtt,
                icmp=results[flow].icmp,
            )
            for flow in flows
        ),
        unhealthy=frozenset(
            index for index, output in runs.items() if isinstance(output, ProbeError) or output.control_failure
        ),
        gaps=tuple(
            Gap.of(endpoints[index].participant.region, _gap_subject(endpoints[index]), output, ("trials",))
            for index, output in runs.items()
            if isinstance(output, ProbeError)
        ),
        listener_errors=listener_errors,
    )


def control_passed(control: FlowSpec, outcome: ProbeOutcome) -> bool:
    """Return whether a control passed. For a plain TCP connect, a reset also proves that the target was reached."""
    return outcome is ProbeOutcome.OPEN or (control.kind == "connect" and outcome is ProbeOutcome.REFUSED)


type _Arrivals = Mapping[str, Mapping[str, int]]
"""Per protocol, the number of arrivals by datagram mark or by "PORT SOURCE"."""


@dataclass(frozen=True)
class _ProbeResult:
    """The result of one probe. `mark` identifies its datagrams."""

    outcome: ProbeOutcome
    detail: str = ""
    mark: str = ""
    rtt: float | None = None
    icmp: IcmpMessage | None = None


@dataclass
class _SourcePlan:
    """The flows and distinct controls that one endpoint sends."""

    mark: str
    flows: list[FlowSpec] = field(default_factory=list)
    controls: dict[FlowSpec, None] = field(default_factory=dict)

    def batches(self, phase: int) -> list[tuple[str, list[FlowSpec]]]:
        """Return (probe kind, flows) for each kind in a phase. Phase 1 has the flows; 0 and 2 have their controls."""
        kinds: dict[str, list[FlowSpec]] = {}
        for flow in self.flows if phase == 1 else self.controls:
            kinds.setdefault(flow.kind, []).append(flow)
        return list(kinds.items())

    def operations(self, endpoints: Sequence[FlowEndpoint], timeout: float, tries: int) -> list[Operation[object]]:
        """Return three agent operations, which send the controls, the flows, and the controls again."""
        return [
            ops.probe(
                batches=[
                    BatchSpec(
                        kind=kind,
                        targets=[_target(endpoints, flow) for flow in flows],
                        timeout=timeout,
                        tries=tries,
                        window=WINDOW,
                        mark=f"{self.mark}{phase:04x}",
                        any_sender=[index for index, flow in enumerate(flows) if not flow.must_pass],
                    )
                    for kind, flows in self.batches(phase)
                ]
            )
            for phase in range(3)
        ]

    def read(self, phase: int, run: AgentRun | ProbeError) -> Iterable[tuple[FlowSpec, _ProbeResult]]:
        """Yield (flow, result) for each probe of `phase` (1: flows; 0 and 2: controls). An error is inconclusive."""
        response: Response = {"error": str(run)} if isinstance(run, ProbeError) else run.operations[phase]
        if "error" in response:
            for _kind, flows in self.batches(phase):
                yield from ((flow, _ProbeResult(ProbeOutcome.INCONCLUSIVE, response["error"])) for flow in flows)
            return
        for (_kind, flows), batch in zip(self.batches(phase), ops.probe.result(response)["batches"], strict=True):
            columns = (column(batch, name) for name in ("outcome", "detail", "icmp"))
            rows = zip(flows, batch["rtt_us"], *columns, strict=True)
            for index, (flow, rtt_us, outcome, detail, icmp) in enumerate(rows):
                mark = f"{self.mark}{phase:04x} {index}"
                message = IcmpMessage(*icmp) if icmp else None
                yield flow, _ProbeResult(ProbeOutcome(outcome), detail or "", mark, rtt_us and rtt_us / 1e6, message)


def _describe_node_port(flow: FlowSpec) -> str:
    return "port {1} of {0}".format(*flow.via) if flow.via else ""


def _target(endpoints: Sequence[FlowEndpoint], flow: FlowSpec) -> Target:
    target = endpoints[flow.target]
    address, port = flow.via or (str(target.participant.ip), flow.port)
    return address, port, target.identity


def _query_listeners(
    clusters: Clusters, endpoints: Sequence[FlowEndpoint], targets: Iterable[int]
) -> dict[int, _Arrivals | ProbeError]:
    """Return, by target index, the probes that its listeners have received since the last query, or the error."""

    def query(cluster: Cluster, index: int) -> _Arrivals:
        pod = endpoints[index].pod
        assert pod is not None
        operation = ops.take_counters(name=endpoints[index].listener_name)
        arrivals: _Arrivals = run_without_control(cluster, pod, operation)["seen"]
        return arrivals

    listening = [index for index in targets if endpoints[index].listener_name and endpoints[index].pod]
    return dict(clusters.each(listening, lambda index: endpoints[index].participant.region, query))


def _was_received(
    endpoints: Sequence[FlowEndpoint], flow: FlowSpec, result: _ProbeResult, arrivals: _Arrivals | None
) -> bool | None:
    """Return whether the target's listener recorded the flow; None if it has none or the query failed."""
    protocol = PROTOCOLS[flow.kind]
    if (protocol, flow.port) not in endpoints[flow.target].participant.listening:
        return None
    if result.outcome is ProbeOutcome.OPEN:
        return True
    if flow.via:
        return False  # SNAT hides the source; the controls show that the listener is up
    if arrivals is None:
        return None
    if protocol == "UDP":
        return result.mark in arrivals["udp"]
    return f"{flow.port} {endpoints[flow.source].participant.ip}" in arrivals[protocol.lower()]
