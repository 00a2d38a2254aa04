"""Probe policy enforcement for a pod that gets the database labels while running, and for a recreated pod.

One connection is held open during relabelling. Its result is recorded but not judged.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta

from tenacity import wait_fixed

from analysis.core.plan import DATABASE
from analysis.facts import FlowTrial, Gap, Party, ProbeOutcome, Way
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.policy.flows import Flow, Side, Tried, knock, try_flows
from probes.observers.policy.matrix import Scene, side_of
from probes.observers.policy.pods import ARBITRARY, Actor, Cast, enter, new_actor, ports_to_try, remove
from probes.runtime import deploy
from probes.runtime.agent_client import ROUND_MARK, Operation, run_agent
from probes.runtime.mesh import Mesh
from probes.runtime.polling import poll
from probes.runtime.probe_pods import ProbePod, ProbeSet
from probes.runtime.selectors import pod_selectors

HOLD_EVERY_S = 0.1
HOLD_AT_MOST = timedelta(seconds=60)
STANDS_WITHIN = timedelta(seconds=10)
STALLED_S = 1.0
"""A connection without an acknowledgement for this long counts as interrupted."""

LOOK_AGAIN = wait_fixed(0.2)


@dataclass(frozen=True)
class Changes:
    """The results. The indexes of `endpoints` continue after those of the matrix."""

    sides: tuple[Side, ...] = ()
    trials: tuple[FlowTrial, ...] = ()
    gaps: tuple[Gap, ...] = ()


def try_changes(mesh: Mesh, probe_set: ProbeSet, matrix: Scene, pod_set: Cast) -> Changes:
    """Relabel one pod and recreate another in every region, concurrently. A failed test becomes a gap."""
    results = [Changes()]
    planned = [
        *(("relabelled test pod", test_pod, _labelled_later) for test_pod in pod_set.newcomers),
        *(("recreated test pod", test_pod, _made_anew) for test_pod in pod_set.leaving),
    ]
    with ThreadPoolExecutor(max_workers=len(planned) or 1, thread_name_prefix="changes") as pool:
        attempts = [
            (subject, test_pod, pool.submit(attempt, mesh, probe_set, matrix, test_pod))
            for subject, test_pod, attempt in planned
        ]
    for subject, test_pod, attempt in attempts:
        try:
            endpoint, trials = attempt.result()
        except ProbeError as error:
            results.append(Changes(gaps=(Gap(test_pod.pod.region, subject, str(error), ("changes",)),)))
            continue
        index = len(matrix.sides) + sum(len(each.sides) for each in results)
        reindexed = (replace(trial, target=index) for trial in trials)
        results.append(Changes((endpoint,), tuple(reindexed)))
    return Changes(
        tuple(endpoint for each in results for endpoint in each.sides),
        tuple(trial for each in results for trial in each.trials),
        tuple(gap for each in results for gap in each.gaps),
    )


def _labelled_later(
    mesh: Mesh, _probe_set: ProbeSet, matrix: Scene, test_pod: Actor
) -> tuple[Side, tuple[FlowTrial, ...]]:
    """Probe a pod before and after it gets the database labels. Raises ProbeError."""
    region = test_pod.pod.region
    pod_selectors(mesh.cluster(region), test_pod.pod.namespace).refuse(matrix.policy.labels(DATABASE, region))
    extended, target = _with(matrix, replace(test_pod, party=Party.ROLE, role=DATABASE))
    denied, allowed = _flows(extended, target, Way.LABELLED_LATER)
    open_before = [replace(flow, must_pass=True, controls=()) for flow in denied]
    held, port = denied[0], _sink(mesh.cluster(region), test_pod.pod)
    stop, connected = threading.Event(), threading.Event()
    with ThreadPoolExecutor(max_workers=1, thread_name_prefix="hold") as pool:
        holding = pool.submit(_hold, mesh, extended.sides[held.source], test_pod.pod, port, connected, stop)
        try:
            before = try_flows(mesh, extended.sides, open_before)
            connected.wait(STANDS_WITHIN.total_seconds())
            mesh.cluster(region).patch(
                deploy.pod_path(test_pod.pod), {"metadata": {"labels": matrix.policy.labels(DATABASE, region)}}
            )
            _await(mesh, extended, denied[:1], passes=False, within=mesh.fleet.plan.budgets.convergence)
            _await(mesh, extended, allowed[:1], passes=True, within=mesh.fleet.plan.budgets.pod_ready)
            after = try_flows(mesh, extended.sides, [*denied, *allowed])
        finally:
            stop.set()
        outcome, detail = holding.result()
    established = FlowTrial(held.source, target, "TCP", port, outcome, Way.ESTABLISHED, detail=detail)
    trials = (*_told(before, "before"), *_told(after, "after"), established)
    return extended.sides[target], trials


def _made_anew(mesh: Mesh, probe_set: ProbeSet, matrix: Scene, test_pod: Actor) -> tuple[Side, tuple[FlowTrial, ...]]:
    """Replace a pod by one with the same node and labels, and probe that. Raises ProbeError."""
    mesh.cluster(test_pod.pod.region).delete(deploy.pod_path(test_pod.pod), grace_seconds=0)
    replacement = new_actor(mesh.fleet, test_pod.pod.region, test_pod.pod.node, DATABASE)
    try:
        running, gaps = enter(mesh, probe_set, [replacement], ports_to_try(matrix.policy))
        if not running:
            raise ProbeError(gaps[0].error)
        extended, target = _with(matrix, running[0])
        denied, allowed = _flows(extended, target, Way.AFTER_RESTART)
        _await(mesh, extended, allowed[:1], passes=True, within=mesh.fleet.plan.budgets.pod_ready)
        return extended.sides[target], try_flows(mesh, extended.sides, [*denied, *allowed]).trials
    finally:
        remove(mesh, [replacement.pod])


def _with(matrix: Scene, test_pod: Actor) -> tuple[Scene, int]:
    """Return the matrix with the pod appended, and the pod's index."""
    return Scene(matrix.policy, matrix.services_routed, (*matrix.sides, side_of(test_pod))), len(matrix.sides)


def _flows(matrix: Scene, target: int, mode: Way) -> tuple[list[Flow], list[Flow]]:
    """Return (denied, allowed) flows to the target, preferably from another region."""
    region = matrix.sides[target].participant.region

    def remote_first(indexes: Sequence[int]) -> list[int]:
        return sorted(
            (index for index in indexes if index != target), key=lambda index: _region(matrix, index) == region
        )

    no_role = remote_first(matrix.places(Party.STRANGER))[:1]
    database = remote_first(matrix.places(Party.ROLE, DATABASE))[:1]
    ports = {ARBITRARY, *(port for index in database for port in matrix.must_pass(index, target))}
    flows = [
        replace(flow, mode=mode)
        for source in (*no_role, *database)
        for flow in matrix.doors(source, target)
        if flow.kind == "tcp" and flow.port in ports
    ]
    denied = [flow for flow in flows if flow.source in no_role and not flow.must_pass]
    allowed = [flow for flow in flows if flow.source in database and flow.must_pass]
    if not denied or not allowed:
        raise ProbeError("no source to probe from: a pod without a role and a database test pod are needed")
    return denied, allowed


def _region(matrix: Scene, index: int) -> str:
    return matrix.sides[index].participant.region


def _await(mesh: Mesh, matrix: Scene, flows: Sequence[Flow], *, passes: bool, within: timedelta) -> None:
    """Wait for the expected result. A timeout is not an error: the subsequent probes record the state."""
    poll(
        lambda: knock(mesh, matrix.sides, flows).trials,
        until=lambda trials: all((trial.outcome is ProbeOutcome.OPEN) is passes for trial in trials),
        within=within,
        wait=LOOK_AGAIN,
    )


def _told(batch: Tried, phase: str) -> tuple[FlowTrial, ...]:
    return tuple(replace(trial, detail=f"{phase}: {trial.detail}".rstrip(": ")) for trial in batch.trials)


def _sink(cluster: Cluster, pod: ProbePod) -> int:
    """Start a listener for the long-lived connection and return its port. Raises ProbeError."""
    operation: Operation = {
        "op": "listen",
        "name": f"{pod.name}-sink",
        "identity": pod.identity,
        "address": str(pod.address),
        "sink": [deploy.SINK_PORT],
        "lifetime": HOLD_AT_MOST.total_seconds(),
    }
    response = run_agent(cluster, pod.namespace, pod.name, [operation], within=STANDS_WITHIN).operations[0]
    if "error" in response:
        raise ProbeError(f"{pod.identity}: {response['error']}")
    return int(response["ports"]["sink"][0])


def _hold(
    mesh: Mesh, source: Side, target: ProbePod, port: int, connected: threading.Event, stop: threading.Event
) -> tuple[ProbeOutcome, str]:
    """Hold a connection until `stop` is set. Return OPEN if it still carried data at the end."""
    pod = source.pod
    assert pod is not None
    operation: Operation = {
        "op": "hold",
        "target": [str(target.address), port, target.identity],
        "interval": HOLD_EVERY_S,
        "seconds": HOLD_AT_MOST.total_seconds(),
    }

    def on_output(output: bytes) -> bytes:
        if ROUND_MARK in output:
            connected.set()
        return b"\n" if stop.is_set() else b""

    try:
        cluster = mesh.cluster(pod.region)
        run = run_agent(cluster, pod.namespace, pod.name, [operation], within=2 * HOLD_AT_MOST, hear=on_output)
    except ProbeError as error:
        return ProbeOutcome.INCONCLUSIVE, str(error)
    finally:
        connected.set()
    response = run.operations[0]
    if "error" in response:
        return ProbeOutcome.INCONCLUSIVE, str(response["error"])
    idle = response["seconds"] - response["last"]
    if idle > STALLED_S:
        return ProbeOutcome.DROPPED, f"no acknowledgement for the last {idle:.1f} of {response['seconds']:.1f} s"
    return ProbeOutcome.OPEN, f"open for {response['seconds']:.1f} s"
