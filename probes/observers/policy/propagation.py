"""Probe policy enforcement for a pod that gets the database labels while running, and for its replacement.

One connection is held open during relabelling. Its result is recorded but not evaluated.
"""

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta

from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import FlowTrial, Gap, PeerKind, ProbeMode, ProbeOutcome
from meshproof.model.plan import DATABASE
from meshproof.polling import poll
from meshproof.probes.observers.policy.endpoints import to_flow_endpoint
from meshproof.probes.observers.policy.flows import FlowEndpoint, FlowSpec, probe_flows, quick_probe
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.pods import (
    PolicyPod,
    define_replacement,
    delete_test_pods,
    ports_to_probe,
    start_test_pods,
    undeclared_port,
)
from meshproof.probes.runtime import deploy, ops
from meshproof.probes.runtime.agent_client import ROUND_MARK, run_agent, run_without_control
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.selectors import pod_selectors

HOLD_INTERVAL_S = 0.1
MAX_HOLD = timedelta(seconds=60)
CONNECT_TIMEOUT = timedelta(seconds=10)
STALLED_S = 1.0
"""A connection without an acknowledgement for this long counts as interrupted."""

POLL_WAIT = timedelta(seconds=0.2)


@dataclass(frozen=True)
class PropagationResults:
    """The results. The indexes of the pods continue after those of the matrix: first `recreated`, then `relabelled`.

    Attributes:
        recreated: running database test pods.
        relabelled: their predecessors, which have been deleted.
    """

    recreated: tuple[FlowEndpoint, ...]
    relabelled: tuple[FlowEndpoint, ...]
    trials: tuple[FlowTrial, ...]
    gaps: tuple[Gap, ...]


@dataclass(frozen=True)
class _ChangedPod:
    """The probes to one pod. `endpoint` is None if it did not start."""

    endpoint: FlowEndpoint | None
    trials: tuple[FlowTrial, ...] = ()
    gaps: tuple[Gap, ...] = ()


def as_database_pod(test_pod: PolicyPod) -> FlowEndpoint:
    """Return the endpoint that a running pod becomes when it is relabelled."""
    return to_flow_endpoint(replace(test_pod, kind=PeerKind.ROLE, role=DATABASE))


@contextmanager
def recreated_test_pods(
    clusters: Clusters, probe_set: ProbeSet, matrix: FlowMatrix, test_pods: Sequence[PolicyPod]
) -> Iterator[PropagationResults]:
    """Relabel and probe each pod, then replace it and probe that. A failure becomes a gap.

    The replacements run for the duration of the context. They have their labels from the start, so further probes to
    them do not depend on whether relabelling works.
    """
    replacements = {each: define_replacement(clusters.fleet, each.pod) for each in test_pods}

    def change(test_pod: PolicyPod) -> tuple[_ChangedPod, _ChangedPod]:
        relabelled = _relabel_and_delete(clusters, matrix, test_pod)
        return relabelled, _recreate(clusters, probe_set, matrix, replacements[test_pod])

    try:
        pairs = [pair for _, pair in map_concurrently(change, test_pods)]
        yield _merge(matrix, recreated=[new for _, new in pairs], relabelled=[old for old, _ in pairs])
    finally:
        delete_test_pods(clusters, [each.pod for each in replacements.values()])


def _merge(matrix: FlowMatrix, *, recreated: list[_ChangedPod], relabelled: list[_ChangedPod]) -> PropagationResults:
    started = enumerate((each for each in recreated + relabelled if each.endpoint), start=len(matrix.endpoints))
    return PropagationResults(
        recreated=tuple(each.endpoint for each in recreated if each.endpoint),
        relabelled=tuple(each.endpoint for each in relabelled if each.endpoint),
        trials=tuple(replace(trial, target=index) for index, each in started for trial in each.trials),
        gaps=tuple(gap for each in relabelled + recreated for gap in each.gaps),
    )


def _relabel_and_delete(clusters: Clusters, matrix: FlowMatrix, test_pod: PolicyPod) -> _ChangedPod:
    result, region = _ChangedPod(as_database_pod(test_pod)), test_pod.pod.region
    try:
        result = replace(result, trials=_probe_relabelled(clusters, matrix, test_pod))
        clusters.cluster(region).delete(deploy.pod_path(test_pod.pod), grace_seconds=0)
    except ProbeError as error:
        return replace(result, gaps=(Gap.of(region, "relabelled test pod", error, ("changes",)),))
    return result


def _recreate(clusters: Clusters, probe_set: ProbeSet, matrix: FlowMatrix, replacement: PolicyPod) -> _ChangedPod:
    running, gaps = start_test_pods(clusters, probe_set, [replacement], ports_to_probe(matrix.policy))
    if not running:
        return _ChangedPod(None, gaps=gaps)
    endpoint = to_flow_endpoint(running[0])
    try:
        return _ChangedPod(endpoint, _probe_recreated(clusters, matrix, endpoint), gaps)
    except ProbeError as error:
        gap = Gap.of(replacement.pod.region, "recreated test pod", error, ("changes",))
        return _ChangedPod(endpoint, gaps=(*gaps, gap))


def _probe_relabelled(clusters: Clusters, matrix: FlowMatrix, test_pod: PolicyPod) -> tuple[FlowTrial, ...]:
    """Probe a pod before and after it gets the database labels. Raises ProbeError."""
    region = test_pod.pod.region
    pod_selectors(clusters.cluster(region), test_pod.pod.namespace).refuse(matrix.policy.labels(DATABASE, region))
    extended, target = _add_pod(matrix, as_database_pod(test_pod))
    denied, allowed = _flows(extended, target, ProbeMode.LABELLED_LATER)
    open_before = [replace(flow, must_pass=True, controls=()) for flow in denied]
    _await(clusters, extended, open_before[:1], passes=True, timeout=clusters.fleet.plan.budgets.pod_ready)
    held, port = denied[0], _start_sink(clusters.cluster(region), test_pod.pod)
    stop, connected = threading.Event(), threading.Event()
    with ThreadPoolExecutor(max_workers=1, thread_name_prefix="hold") as pool:
        holding = pool.submit(_hold, clusters, extended.endpoints[held.source], test_pod.pod, port, connected, stop)
        try:
            before = probe_flows(clusters, extended.endpoints, open_before)
            connected.wait(CONNECT_TIMEOUT.total_seconds())
            clusters.cluster(region).patch(
                deploy.pod_path(test_pod.pod), {"metadata": {"labels": matrix.policy.labels(DATABASE, region)}}
            )
            _await(clusters, extended, denied[:1], passes=False, timeout=clusters.fleet.plan.budgets.convergence)
            _await(clusters, extended, allowed[:1], passes=True, timeout=clusters.fleet.plan.budgets.pod_ready)
            after = probe_flows(clusters, extended.endpoints, [*denied, *allowed])
        finally:
            stop.set()
        outcome, detail = holding.result()
    established = FlowTrial(held.source, target, "TCP", port, outcome, ProbeMode.ESTABLISHED, detail=detail)
    return (*(replace(trial, before_labelling=True) for trial in before.trials), *after.trials, established)


def _probe_recreated(clusters: Clusters, matrix: FlowMatrix, endpoint: FlowEndpoint) -> tuple[FlowTrial, ...]:
    """Probe a pod that has replaced one with the same node and labels. Raises ProbeError."""
    extended, target = _add_pod(matrix, endpoint)
    denied, allowed = _flows(extended, target, ProbeMode.AFTER_RESTART)
    _await(clusters, extended, allowed[:1], passes=True, timeout=clusters.fleet.plan.budgets.pod_ready)
    return probe_flows(clusters, extended.endpoints, [*denied, *allowed]).trials


def _add_pod(matrix: FlowMatrix, endpoint: FlowEndpoint) -> tuple[FlowMatrix, int]:
    """Return the matrix with the pod appended, and the pod's index."""
    return replace(matrix, endpoints=(*matrix.endpoints, endpoint)), len(matrix.endpoints)


def _flows(matrix: FlowMatrix, target: int, mode: ProbeMode) -> tuple[list[FlowSpec], list[FlowSpec]]:
    """Return (denied, allowed) flows to the target, preferably from another region."""
    region = matrix.endpoints[target].participant.region

    def remote_first(indexes: Sequence[int]) -> list[int]:
        return sorted((index for index in indexes if index != target), key=lambda index: matrix.region(index) == region)

    no_role = remote_first(matrix.no_role())[:1]
    database = remote_first(matrix.senders(DATABASE))[:1]
    ports = {
        undeclared_port(matrix.policy),
        *(port for index in database for port in matrix.allowed_ports(index, target)),
    }
    flows = [
        replace(flow, mode=mode)
        for source in (*no_role, *database)
        for flow in matrix.port_flows(source, target)
        if flow.kind == "tcp" and flow.port in ports
    ]
    denied = [flow for flow in flows if flow.source in no_role and not flow.must_pass]
    allowed = [flow for flow in flows if flow.source in database and flow.must_pass]
    if not denied or not allowed:
        raise ProbeError("no source to probe from: a pod without a role and a database pod are needed")
    return denied, allowed


def _await(
    clusters: Clusters, matrix: FlowMatrix, flows: Sequence[FlowSpec], *, passes: bool, timeout: timedelta
) -> None:
    """Wait for the expected result. A timeout is not an error: the subsequent probes record the state."""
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
    """Hold a connection until `stop` is set. Return OPEN if it still carried data at the end."""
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
