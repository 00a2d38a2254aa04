"""Probe many flows concurrently, with positive controls, and check which ones the listeners received.

Each source runs three phases: controls, flows, controls. A failed allowed flow or control is retried once with twice
the timeout, so that load is not mistaken for a denial. An undeclared flow that passed is never retried.
"""

from __future__ import annotations

import secrets
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, TypeAlias

from analysis.facts import FlowTrial, Gap, Participant, ProbeOutcome, Way
from analysis.policy.judges.observed import Fate, tried_flows
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.runtime.agent_client import AgentRun, Operation, column, run_agent
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod

TIMEOUT_S = 1.3
"""Covers one SYN retransmission, which the kernel sends after 1 s."""

HASTY_S = 0.5
TRIES = 2
WINDOW = 512
WITHIN = timedelta(seconds=15)
PROTOCOLS = {
    "tcp": "TCP",
    "connect": "TCP",
    "line": "TCP",
    "dns-tcp": "TCP",
    "udp": "UDP",
    "udp-fragments": "UDP",
    "dns-udp": "UDP",
    "icmp": "ICMP",
    "sctp": "SCTP",
}
"""The IP protocol of each of the agent's probe kinds."""

PASSED = (ProbeOutcome.OPEN, ProbeOutcome.REFUSED)
"""Outcomes that need no retry. Policy drops packets, so a refusal comes from the target."""


@dataclass(frozen=True)
class Side:
    """A source or target of probes.

    Attributes:
        pod: the pod that runs the agent; None if the endpoint is only a target.
        listener_name: the agent's name for its test listeners; "" if it has none.
        identity: the expected response of its listeners or, for a DNS server, the name to query.
        node_ports: (TCP port, NodePort) pairs.
    """

    participant: Participant
    pod: ProbePod | None = None
    doors: str = ""
    identity: str = ""
    node_ports: tuple[tuple[int, int], ...] = ()


@dataclass(frozen=True)
class Flow:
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
    mode: Way = Way.DIRECT
    must_pass: bool = False
    controls: tuple[Flow, ...] = ()
    through: tuple[str, int] | None = None


@dataclass(frozen=True)
class Tried:
    """The results of probing a list of flows.

    Attributes:
        trials: one per flow, in order.
        unhealthy: indexes of the endpoints whose agent or loopback self-check failed.
        listener_errors: the error for each endpoint whose listeners could not be queried.
    """

    trials: tuple[FlowTrial, ...]
    unwell: frozenset[int] = frozenset()
    gaps: tuple[Gap, ...] = ()
    deaf: Mapping[int, str] = field(default_factory=dict)


def try_flows(mesh: Mesh, endpoints: Sequence[Side], flows: Sequence[Flow]) -> Tried:
    """Probe all flows concurrently, and retry those whose failure could be due to load."""
    first = _try_once(mesh, endpoints, flows, timeout=TIMEOUT_S, tries=TRIES)
    results = tried_flows(tuple(endpoint.participant for endpoint in endpoints), first.trials)
    retries = [
        index
        for index, (flow, observed) in enumerate(zip(flows, results, strict=True))
        if (flow.must_pass or observed.fate is not Fate.PASSED) and _in_doubt(flow, observed.trial, first.deaf)
    ]
    if not retries:
        return first
    second = _try_once(mesh, endpoints, [flows[index] for index in retries], timeout=2 * TIMEOUT_S, tries=2 * TRIES)
    trials = list(first.trials)
    for index, trial in zip(retries, second.trials, strict=True):
        if trial.outcome is not ProbeOutcome.INCONCLUSIVE:
            trials[index] = replace(trial, detail=f"{trial.detail} (retried)".lstrip())
    return Tried(
        tuple(trials), (first.unwell - {flows[index].source for index in retries}) | second.unwell, second.gaps
    )


def _in_doubt(flow: Flow, trial: FlowTrial, listener_errors: Container[int]) -> bool:
    return (
        trial.control is False
        or (flow.must_pass and trial.outcome not in PASSED)
        or (flow.target in listener_errors and trial.received is None)
    )


def knock(mesh: Mesh, endpoints: Sequence[Side], flows: Sequence[Flow], *, timeout: float = HASTY_S) -> Tried:
    """Probe each flow once without controls, for polling. `timeout` is in seconds."""
    return _try_once(mesh, endpoints, [replace(flow, controls=()) for flow in flows], timeout=timeout, tries=1)


def _try_once(mesh: Mesh, endpoints: Sequence[Side], flows: Sequence[Flow], *, timeout: float, tries: int) -> Tried:
    token = secrets.token_hex(4)
    plans: dict[int, _Plan] = {}

    def plan_of(index: int) -> _Plan:
        return plans.setdefault(index, _Plan(f"{token}{index:04x}"))

    for flow in flows:
        plan_of(flow.source).flows.append(flow)
        for control in flow.controls:
            plan_of(control.source).controls.setdefault(control)

    def run(cluster: Cluster, index: int) -> AgentRun:
        pod = endpoints[index].pod
        assert pod is not None, "a source must have an agent pod"
        operations = plans[index].operations(endpoints, timeout, tries)
        return run_agent(cluster, pod.namespace, pod.name, operations, within=WITHIN, control=pod.control)

    runs = dict(mesh.each(plans, lambda index: endpoints[index].participant.region, run))
    before, results, after = (
        {flow: result for index, plan in plans.items() for flow, result in plan.read(phase, runs[index])}
        for phase in range(3)
    )
    logs = _hear(mesh, endpoints, {flow.target for flow in flows if not flow.through})
    received = {index: arrivals for index, arrivals in logs.items() if not isinstance(arrivals, ProbeError)}
    listener_errors = {index: str(arrivals) for index, arrivals in logs.items() if isinstance(arrivals, ProbeError)}
    passed = [{flow for flow, result in each.items() if _proves(flow, result.outcome)} for each in (before, after)]
    return Tried(
        trials=tuple(
            FlowTrial(
                flow.source,
                flow.target,
                PROTOCOLS[flow.kind],
                flow.port,
                results[flow].outcome,
                flow.mode,
                received=_was_heard(endpoints, flow, results[flow], received.get(flow.target)),
                control=all(set(flow.controls) <= each for each in passed) if flow.controls else None,
                detail=": ".join(
                    filter(None, (_way_in(flow), results[flow].detail, listener_errors.get(flow.target, "")))
                ),
            )
            for flow in flows
        ),
        unwell=frozenset(
            index for index, output in runs.items() if isinstance(output, ProbeError) or output.control_failure
        ),
        gaps=tuple(
            Gap(
                endpoints[index].participant.region,
                f"flows from {endpoints[index].participant.name}",
                str(output),
                ("trials",),
            )
            for index, output in runs.items()
            if isinstance(output, ProbeError)
        ),
        deaf=listener_errors,
    )


def _proves(control: Flow, outcome: ProbeOutcome) -> bool:
    """Return whether a control passed. For a plain TCP connect, a reset also proves that the target was reached."""
    return outcome is ProbeOutcome.OPEN or (control.kind == "connect" and outcome is ProbeOutcome.REFUSED)


_Heard: TypeAlias = Mapping[str, Mapping[str, int]]
"""Per protocol, the number of arrivals by datagram mark or by "PORT SOURCE"."""


@dataclass(frozen=True)
class _Answer:
    """The result of one probe. `mark` identifies its datagrams."""

    outcome: ProbeOutcome
    detail: str = ""
    mark: str = ""


@dataclass
class _Plan:
    """The flows and distinct controls that one endpoint sends."""

    mark: str
    flows: list[Flow] = field(default_factory=list)
    controls: dict[Flow, None] = field(default_factory=dict)

    def row(self, phase: int) -> list[tuple[str, list[Flow]]]:
        """Return the flows of a phase, grouped by probe kind. Phases 0 and 2 are the controls."""
        kinds: dict[str, list[Flow]] = {}
        for flow in self.flows if phase == 1 else self.controls:
            kinds.setdefault(flow.kind, []).append(flow)
        return list(kinds.items())

    def operations(self, endpoints: Sequence[Side], timeout: float, tries: int) -> list[Operation]:
        """Return one agent operation per phase."""
        return [
            {
                "op": "probe",
                "batches": [
                    {
                        "kind": kind,
                        "targets": [_target(endpoints, flow) for flow in flows],
                        "timeout": timeout,
                        "tries": tries,
                        "window": WINDOW,
                        "mark": f"{self.mark}{phase:04x}",
                    }
                    for kind, flows in self.row(phase)
                ],
            }
            for phase in range(3)
        ]

    def read(self, phase: int, run: AgentRun | ProbeError) -> Iterable[tuple[Flow, _Answer]]:
        """Yield the result of each flow of a phase."""
        response = {"error": str(run)} if isinstance(run, ProbeError) else run.operations[phase]
        if "error" in response:
            for _kind, flows in self.row(phase):
                yield from ((flow, _Answer(ProbeOutcome.INCONCLUSIVE, response["error"])) for flow in flows)
            return
        for (_kind, flows), batch in zip(self.row(phase), response["batches"], strict=True):
            columns = (column(batch, name) for name in ("outcome", "detail"))
            for index, (flow, outcome, detail) in enumerate(zip(flows, *columns, strict=True)):
                mark = f"{self.mark}{phase:04x} {index}"
                yield flow, _Answer(ProbeOutcome(outcome), detail or "", mark)


def _way_in(flow: Flow) -> str:
    return "port {1} of {0}".format(*flow.through) if flow.through else ""


def _target(endpoints: Sequence[Side], flow: Flow) -> list[Any]:
    target = endpoints[flow.target]
    address, port = flow.through or (str(target.participant.address), flow.port)
    return [address, port, target.identity]


def _hear(mesh: Mesh, endpoints: Sequence[Side], targets: Iterable[int]) -> dict[int, _Heard | ProbeError]:
    """Return each target's arrivals since the last query, or the error."""

    def query(cluster: Cluster, index: int) -> _Heard:
        pod = endpoints[index].pod
        assert pod is not None
        operation: Operation = {"op": "take_counters", "name": endpoints[index].doors}
        result = run_agent(cluster, pod.namespace, pod.name, [operation], within=WITHIN).operations[0]
        if "error" in result:
            raise ProbeError(result["error"])
        arrivals: _Heard = result["seen"]
        return arrivals

    listening = [index for index in targets if endpoints[index].doors and endpoints[index].pod]
    return dict(mesh.each(listening, lambda index: endpoints[index].participant.region, query))


def _was_heard(endpoints: Sequence[Side], flow: Flow, answer: _Answer, arrivals: _Heard | None) -> bool | None:
    """Return whether the target's listener recorded the flow; None if it has none or the query failed."""
    protocol = PROTOCOLS[flow.kind]
    if (protocol, flow.port) not in endpoints[flow.target].participant.listening:
        return None
    if answer.outcome is ProbeOutcome.OPEN:
        return True
    if flow.through:
        return False  # SNAT hides the source; the controls show that the listener is up
    if arrivals is None:
        return None
    if protocol == "UDP":
        return answer.mark in arrivals["udp"]
    return f"{flow.port} {endpoints[flow.source].participant.address}" in arrivals[protocol.lower()]
