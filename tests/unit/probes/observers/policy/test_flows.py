"""Tests for the retry rules of flow probes."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.model.availability import Down, Problem, State
from meshproof.model.changes import Dependency
from meshproof.model.cni import Cni
from meshproof.model.facts import FlowTrial, Gap, Participant, PeerKind, ProbeMode, ProbeOutcome
from meshproof.probes.observers import availability
from meshproof.probes.observers.policy import enforcement, flows
from meshproof.probes.observers.policy.flows import FlowEndpoint, FlowSpec, TrialBatch, await_flows, probe_flows
from meshproof.probes.runtime.measurements import MeasurementCache
from tests.unit.probes.runtime.test_measurements import change_in

ENDPOINTS = [
    FlowEndpoint(Participant("east", PeerKind.NO_ROLE, f"pod-{n}", IPv4Address(f"10.1.0.{n}"))) for n in (1, 2)
]
HEALTHY = Mock(dead_paths=frozenset())
FORBIDDEN = FlowSpec(0, 1, "tcp", 5432)
DENIED = FlowTrial(0, 1, "TCP", 5432, ProbeOutcome.DROPPED, ProbeMode.DIRECT, received=False, control=True)


@pytest.fixture
def final_trial(monkeypatch):
    """Return a function that gives the recorded trial for a sequence of attempts."""

    def probe(flow, *tries):
        results = iter(tries)
        monkeypatch.setattr(flows, "_try_once", lambda *_, **__: TrialBatch((next(results),)))
        return probe_flows(HEALTHY, ENDPOINTS, [flow]).trials[0]

    return probe


@pytest.mark.parametrize(
    ("outcome", "received"),
    [(ProbeOutcome.OPEN, True), (ProbeOutcome.DROPPED, True), (ProbeOutcome.REFUSED, None)],
    ids=["open", "received by the listener", "refused by the target itself"],
)
def test_passed_undeclared_flow_is_not_retried(final_trial, outcome, received):
    leak = replace(DENIED, outcome=outcome, received=received, control=False)
    assert final_trial(FORBIDDEN, leak, DENIED) == leak


def test_retries_after_failed_control(final_trial):
    assert final_trial(FORBIDDEN, replace(DENIED, control=False), DENIED) == replace(DENIED, detail="(retried)")


def test_retries_allowed_flow_after_lost_response(final_trial):
    response_lost = replace(DENIED, received=True)
    succeeded = replace(response_lost, outcome=ProbeOutcome.OPEN)
    assert final_trial(replace(FORBIDDEN, must_pass=True), response_lost, succeeded).outcome is ProbeOutcome.OPEN


def test_retry_keeps_the_gap_of_unsent_flows(monkeypatch):
    gap, unsent = Gap("east", "flows from pod-1", "exec failed"), replace(DENIED, outcome=ProbeOutcome.INCONCLUSIVE)
    attempts = iter([TrialBatch((unsent, replace(DENIED, control=False)), gaps=(gap,)), TrialBatch((DENIED,))])
    monkeypatch.setattr(flows, "_try_once", lambda *_, **__: next(attempts))
    assert probe_flows(HEALTHY, ENDPOINTS, [FORBIDDEN, replace(FORBIDDEN, port=22)]).gaps == (gap,)


@pytest.mark.parametrize(
    ("region", "trial", "batch", "kept"),
    [
        ("third", {}, {}, True),
        ("west", {}, {}, False),
        ("third", {"control": False}, {}, False),
        ("third", {"outcome": ProbeOutcome.INCONCLUSIVE}, {}, False),
        ("third", {}, {"unhealthy": frozenset({0})}, False),
        ("third", {}, {"listener_errors": {1: "gone"}}, False),
    ],
)
def test_repetition_keeps_a_conclusive_trial_with_its_new_indexes(monkeypatch, region, trial, batch, kept):
    ends = [FlowEndpoint(Participant(name, PeerKind.ROLE, "db", IPv4Address("10.0.0.1"))) for name in ("east", "west")]
    clusters = Mock(measurements=MeasurementCache(Dependency.WORKLOADS))
    first = replace(FlowTrial(0, 1, "TCP", 80, ProbeOutcome.DROPPED), **trial)
    second = FlowTrial(1, 0, "TCP", 80, ProbeOutcome.OPEN)
    monkeypatch.setattr(enforcement, "probe_flows", lambda *_: TrialBatch((first,), **batch))
    enforcement._measure_flows(clusters, ends, [FlowSpec(0, 1, "tcp", 80)])
    clusters.measurements.prepare_repetition([change_in(region)])
    monkeypatch.setattr(enforcement, "probe_flows", lambda _clusters, _ends, sent: TrialBatch((second,) * len(sent)))
    repeated = enforcement._measure_flows(clusters, ends[::-1], [FlowSpec(1, 0, "tcp", 80)])
    assert repeated.trials == (replace(first, source=1, target=0) if kept else second,)


def test_retry_reports_a_listener_that_is_still_unread(monkeypatch):
    unread = TrialBatch((replace(DENIED, received=None),), listener_errors={1: "gone"})
    monkeypatch.setattr(flows, "_try_once", lambda *_, **__: unread)
    assert probe_flows(HEALTHY, ENDPOINTS, [FORBIDDEN]).listener_errors == {1: "gone"}


def on_nodes(source_kind=PeerKind.ROLE, target_kind=PeerKind.MEMBER):
    ends = (("east", source_kind, "a"), ("west", target_kind, "b"))
    return [
        FlowEndpoint(Participant(region, kind, "pod", IPv4Address("10.0.0.1"), node=node))
        for region, kind, node in ends
    ]


CUT = Mock(dead_paths={(("east", "a"), ("west", "b"))})


@pytest.mark.parametrize(
    ("endpoints", "flow", "attempts"),
    [
        (on_nodes(), FlowSpec(0, 1, "tcp", 80, must_pass=True), 1),
        (on_nodes(target_kind=PeerKind.ROLE), FlowSpec(1, 0, "tcp", 80, must_pass=True), 2),
        (on_nodes(source_kind=PeerKind.MEMBER), FlowSpec(0, 1, "tcp", 80, must_pass=True), 2),
        (on_nodes(target_kind=PeerKind.NODE), FlowSpec(0, 1, "tcp", 80, must_pass=True), 2),
    ],
    ids=["dead path", "its other direction", "from a real pod", "to the host network"],
)
def test_only_a_flow_on_a_dead_path_is_sent_once(monkeypatch, endpoints, flow, attempts):
    try_once = Mock(return_value=TrialBatch((FlowTrial(flow.source, flow.target, "TCP", 80, ProbeOutcome.DROPPED),)))
    monkeypatch.setattr(flows, "_try_once", try_once)
    assert probe_flows(CUT, endpoints, [flow]).trials[0].outcome is ProbeOutcome.DROPPED
    assert try_once.call_count == attempts


def test_a_flow_on_a_dead_path_is_not_awaited(monkeypatch):
    try_once = Mock(return_value=TrialBatch(()))
    monkeypatch.setattr(flows, "_try_once", try_once)
    back = FlowSpec(1, 0, "tcp", 80)
    await_flows(CUT, on_nodes(target_kind=PeerKind.ROLE), [FlowSpec(0, 1, "tcp", 80), back], within=timedelta(hours=1))
    assert try_once.call_args.args[2] == [back]


@pytest.mark.parametrize(
    ("state", "hours", "attempts"), [(State.IMAGE_NOT_PULLED, 2, 1), (State.CRASHING, 0, 2), (State.NOT_READY, 2, 2)]
)
def test_a_flow_is_awaited_unless_its_agent_has_been_stuck_for_the_budget(monkeypatch, state, hours, attempts):
    outcomes = ProbeOutcome.DROPPED, ProbeOutcome.OPEN
    try_once = Mock(side_effect=[TrialBatch((FlowTrial(0, 1, "TCP", 80, outcome),)) for outcome in outcomes])
    monkeypatch.setattr(flows, "_try_once", try_once)
    endpoints = on_nodes()
    problem, end = (
        Problem(state, since=(datetime.now(UTC) - timedelta(hours=hours)).isoformat()),
        endpoints[1].participant,
    )
    agent = Down(end.region, "pod", "kube-system", "cilium-x", problem, "cilium", end.node)
    monkeypatch.setattr(availability, "observe_down", lambda *_: [agent])
    clusters = Mock(dead_paths=(), **{"fleet.plan.cni": Cni.CILIUM_CLUSTERMESH})

    await_flows(clusters, endpoints, [FlowSpec(0, 1, "tcp", 80)], within=timedelta(hours=1))

    assert try_once.call_count == attempts


def test_a_flow_to_a_pod_that_is_down_is_not_awaited(monkeypatch):
    try_once = Mock(return_value=TrialBatch(()))
    monkeypatch.setattr(flows, "_try_once", try_once)
    running, stopped = on_nodes()
    there, back = FlowSpec(0, 1, "tcp", 80), FlowSpec(1, 0, "tcp", 80)

    await_flows(
        Mock(dead_paths=()), [running, replace(stopped, is_down=True)], [there, back], within=timedelta(hours=1)
    )

    assert try_once.call_args.args[2] == [back]
