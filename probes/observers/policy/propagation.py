"""Probe policy enforcement for a pod that is created with the database labels, loses them, and gets them back.

One connection is held open while the labels return. Its result is recorded but not evaluated.
"""

import threading
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta

from meshproof.analysis.policy.probe_policies import undeclared_port
from meshproof.analysis.reachability.partition import NOT_ATTEMPTED
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import FlowTrial, Gap, ProbeMode, ProbeOutcome
from meshproof.model.plan import DATABASE
from meshproof.polling import poll
from meshproof.probes.observers.policy.flows import (
    FlowEndpoint,
    FlowSpec,
    TrialBatch,
    is_on_dead_path,
    probe_flows,
    quick_probe,
)
from meshproof.probes.observers.policy.matrix import FlowMatrix, Peer
from meshproof.probes.runtime import deploy, ops
from meshproof.probes.runtime.agent_client import ROUND_MARK, run_agent, run_without_control
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.probes.runtime.selectors import pod_selectors

HOLD_INTERVAL_S = 0.1
MAX_HOLD = timedelta(seconds=60)
CONNECT_TIMEOUT = timedelta(seconds=10)
STALLED_S = 1.0
"""The seconds without an acknowledgement after which a connection counts as interrupted."""

POLL_WAIT = timedelta(seconds=0.2)

_BLOCKED = (ProbeOutcome.DROPPED, ProbeOutcome.PROHIBITED)


@dataclass(frozen=True)
class _Case:
    """A test pod to relabel, and the flows to it that policy must deny and allow while it has the database labels."""

    target: Peer
    denied: tuple[FlowSpec, ...]
    allowed: tuple[FlowSpec, ...]

    def flows(self, mode: ProbeMode) -> list[FlowSpec]:
        return [replace(flow, mode=mode) for flow in (*self.denied, *self.allowed)]


def new_pod_flows(matrix: FlowMatrix) -> list[FlowSpec]:
    """Return the flows that test policy on new database test pods before they are relabelled: allowed and denied."""
    return [flow for case in _cases(matrix) for flow in case.flows(ProbeMode.NEW_POD)]


def probe_relabelling(clusters: Clusters, matrix: FlowMatrix, earlier: Sequence[FlowTrial]) -> TrialBatch:
    """Remove the database labels of one test pod per region and add them again. A failure becomes a gap.

    A pod is skipped if the `earlier` trials show that none of its allowed flows passed, because waiting for a label
    change would only time out. The pods may end up without their labels, so no other probe may use them afterwards.
    """
    new_pod_trials = [trial for trial in earlier if trial.mode is ProbeMode.NEW_POD]
    dropped = {(trial.source, trial.target, trial.port) for trial in new_pod_trials if trial.outcome in _BLOCKED}

    def probe(case: _Case) -> TrialBatch:
        try:
            if case.allowed and all((flow.source, flow.target, flow.port) in dropped for flow in case.allowed):
                raise ProbeError("not attempted, because the pod gets no declared flow with its first labels")
            return TrialBatch(_probe_relabelled(clusters, matrix, case))
        except ProbeError as error:
            gap = Gap.of(case.target.region, "relabelled test pod", error, ("changes",))
            return TrialBatch((), gaps=(gap,))

    batches = [batch for _, batch in map_concurrently(probe, _cases(matrix))]
    trials = tuple(trial for batch in batches for trial in batch.trials)
    return TrialBatch(trials, gaps=tuple(gap for batch in batches for gap in batch.gaps))


def _cases(matrix: FlowMatrix) -> list[_Case]:
    """Return a test case for each pod to relabel.

    Its denied flows come from a pod without a role, and its allowed flows from a preferably remote database pod.
    """
    targets = [pod for pod in matrix.peers if pod.endpoint.relabelled]
    senders = [pod for pod in matrix.senders(DATABASE) if pod not in targets]
    cases = []
    for target in targets:
        peers = _farthest_first(matrix, senders, target)[:1]
        declared = {port for peer in peers for port in matrix.allowed_ports(peer, target)}
        no_role = _farthest_first(matrix, matrix.no_role(), target)[:1]
        denied = _tcp_flows(matrix, no_role, target, {undeclared_port(matrix.policy), *declared})
        cases.append(_Case(target, denied=denied, allowed=_tcp_flows(matrix, peers, target, declared)))
    return cases


def _farthest_first(matrix: FlowMatrix, pods: Iterable[Peer], target: Peer) -> list[Peer]:
    if not matrix.admits_probes:
        return [pod for pod in pods if pod.region == target.region]
    return sorted(pods, key=lambda pod: pod.region == target.region)


def _tcp_flows(matrix: FlowMatrix, sources: Iterable[Peer], target: Peer, ports: set[int]) -> tuple[FlowSpec, ...]:
    flows = (flow for source in sources for flow in matrix.port_flows(source, target))
    return tuple(flow for flow in flows if flow.kind == "tcp" and flow.port in ports)


def _probe_relabelled(clusters: Clusters, matrix: FlowMatrix, case: _Case) -> tuple[FlowTrial, ...]:
    """Remove a test pod's database labels, probe it, restore them and probe it again. Raises ProbeError."""
    if not case.denied or not case.allowed:
        raise ProbeError("no source to probe from: a pod without a role and a database pod are needed")
    if any(is_on_dead_path(clusters, matrix.endpoints, flow) for flow in (*case.denied, *case.allowed)):
        raise ProbeError(NOT_ATTEMPTED)
    pod, budgets = case.target.endpoint.pod, clusters.fleet.plan.budgets
    assert pod is not None
    cluster, labels = clusters.cluster(pod.region), matrix.policy.labels(DATABASE, pod.region)
    source = matrix.peers[case.denied[0].source]
    stop, connected = threading.Event(), threading.Event()

    common_labels = dict(clusters.fleet.pod_settings.labels)
    _set_labels(cluster, pod, {key: common_labels.get(key) for key in labels})
    unlabelled = [_without_labels(matrix, flow) for flow in case.denied]
    _await(clusters, matrix, unlabelled[:1], passes=True, timeout=budgets.convergence)
    port = _start_sink(cluster, pod)
    with ThreadPoolExecutor(max_workers=1, thread_name_prefix="hold") as pool:
        holding = pool.submit(_hold, clusters, source.endpoint, pod, port, connected, stop)
        try:
            before = _probe_without_labels(clusters, matrix, unlabelled, declared=case.allowed[0])
            connected.wait(CONNECT_TIMEOUT.total_seconds())
            pod_selectors(cluster, pod.namespace).refuse(labels)
            _set_labels(cluster, pod, labels)
            _await(clusters, matrix, case.denied[:1], passes=False, timeout=budgets.convergence)
            _await(clusters, matrix, case.allowed[:1], passes=True, timeout=budgets.pod_ready)
            after = probe_flows(clusters, matrix.endpoints, case.flows(ProbeMode.LABELLED_LATER))
        finally:
            stop.set()
        outcome, detail = holding.result()
    established = FlowTrial(source.index, case.target.index, "TCP", port, outcome, ProbeMode.ESTABLISHED, detail=detail)
    return (*(replace(trial, before_labelling=True) for trial in before), *after.trials, established)


def _probe_without_labels(
    clusters: Clusters, matrix: FlowMatrix, flows: Sequence[FlowSpec], *, declared: FlowSpec
) -> tuple[FlowTrial, ...]:
    """Probe `flows` to a pod whose database labels were removed, until the change has propagated. Return the trials.

    `declared` is a flow that policy allowed to the labelled pod. The change has propagated once that flow passes or
    fails just like the same flow to a pod without a role. That is the only evidence that its source's cluster has seen
    the change, because the outcome of `flows` is decided on the target's node. Only the last round is returned.
    """
    compared = []
    if neighbours := _no_role_neighbours(matrix, matrix.peers[declared.target]):
        controls = matrix.controls(matrix.peers[declared.source], neighbours[0])
        to_pod = replace(declared, mode=ProbeMode.LABELLED_LATER, must_pass=False, controls=controls)
        compared = [to_pod, replace(to_pod, target=neighbours[0].index)]
    return poll(
        lambda: probe_flows(clusters, matrix.endpoints, [*flows, *compared]).trials,
        until=lambda trials: len({trial.outcome is ProbeOutcome.OPEN for trial in trials[len(flows) :]}) < 2,
        within=clusters.fleet.plan.budgets.convergence,
        wait=POLL_WAIT,
    )


def _no_role_neighbours(matrix: FlowMatrix, pod: Peer) -> list[Peer]:
    return [neighbour for neighbour in matrix.no_role() if neighbour.shares_node(pod)]


def _set_labels(cluster: Cluster, pod: ProbePod, labels: Mapping[str, str | None]) -> None:
    """Patch a pod's labels. A value of None removes the label (RFC 7396). Raises ApiError."""
    cluster.patch(deploy.pod_path(pod), {"metadata": {"labels": labels}})


def _without_labels(matrix: FlowMatrix, denied: FlowSpec) -> FlowSpec:
    """Return a copy of the `denied` flow that must pass, to probe after its target has lost the database labels.

    The copy's control is the same flow to the pod without a role on the target's node.
    """
    source = matrix.peers[denied.source]
    neighbours = _no_role_neighbours(matrix, matrix.peers[denied.target])
    controls = tuple(source.flow_to(pod, denied.kind, denied.port) for pod in neighbours if pod != source)
    return replace(denied, mode=ProbeMode.LABELLED_LATER, must_pass=True, controls=controls)


def _await(
    clusters: Clusters, matrix: FlowMatrix, flows: Sequence[FlowSpec], *, passes: bool, timeout: timedelta
) -> None:
    """Poll until all flows pass or, if not `passes`, until all fail. Reaching the timeout is not an error."""
    poll(
        lambda: quick_probe(clusters, matrix.endpoints, flows).trials,
        until=lambda trials: all((trial.outcome is ProbeOutcome.OPEN) is passes for trial in trials),
        within=timeout,
        wait=POLL_WAIT,
    )


def _start_sink(cluster: Cluster, pod: ProbePod) -> int:
    """Start a listener for the long-lived connection and return its port. Raises ProbeError."""
    operation = ops.listen(
        name=f"{pod.name}-sink",
        identity=pod.identity,
        address=str(pod.address),
        sink=[deploy.SINK_PORT],
        lifetime=MAX_HOLD.total_seconds(),
    )
    response = run_without_control(cluster, pod, operation, within=CONNECT_TIMEOUT)
    return int(response["ports"]["sink"][0])


def _hold(
    clusters: Clusters,
    source: FlowEndpoint,
    target: ProbePod,
    port: int,
    connected: threading.Event,
    stop: threading.Event,
) -> tuple[ProbeOutcome, str]:
    """Keep a connection from `source` to `target` open until `stop` is set, and return (outcome, description).

    The outcome is OPEN if it still carried data at the end, DROPPED if it had stalled, and INCONCLUSIVE if the agent
    failed. `connected` is set once the connection works, or at the latest when the agent ends.
    """
    pod = source.pod
    assert pod is not None
    operation = ops.hold(
        target=(str(target.address), port, target.identity), interval=HOLD_INTERVAL_S, seconds=MAX_HOLD.total_seconds()
    )

    def on_output(output: bytes) -> bytes:
        if ROUND_MARK in output:
            connected.set()
        return b"\n" if stop.is_set() else b""

    try:
        cluster = clusters.cluster(pod.region)
        run = run_agent(cluster, pod.namespace, pod.name, [operation], within=2 * MAX_HOLD, on_stdout=on_output)
        response = ops.hold.result(run.operations[0])
    except ProbeError as error:
        return ProbeOutcome.INCONCLUSIVE, str(error)
    finally:
        connected.set()
    idle = response["seconds"] - response["last"]
    if idle > STALLED_S:
        return ProbeOutcome.DROPPED, f"no acknowledgement for the last {idle:.1f} of {response['seconds']:.1f} s"
    return ProbeOutcome.OPEN, f"open for {response['seconds']:.1f} s"
