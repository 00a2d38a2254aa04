"""Tests for the flows and controls of the NodePort bypass probe."""

from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address
from itertools import chain, repeat
from unittest.mock import Mock

import pytest

from meshproof.model.facts import FlowTrial, Participant, PeerKind, ProbeOutcome
from meshproof.model.plan import AllowedFlow, PolicyPlan, PolicyRole
from meshproof.probes.observers.policy.bypass import _bypasses, probe_node_ports
from meshproof.probes.observers.policy.flows import FlowEndpoint, TrialBatch
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.runtime.probe_pods import ProbePod

SQL, OTHER = 26257, 5432
POLICY = PolicyPlan(
    all_roles=(PolicyRole("database", "app=db"), PolicyRole("client", "app=client")),
    all_flows=(
        AllowedFlow("database", "database", (SQL,)),
        AllowedFlow("client", "database", (SQL,), same_region=True),
    ),
)


def make_endpoint(region, kind, node, address, role="", node_ports=()):
    pod = ProbePod(region, node, "meshproof", f"{region}-{role or kind.value}", kind is PeerKind.NODE)
    listeners = tuple(("TCP", port) for port, _ in node_ports) or (("TCP", SQL),)
    listening = () if kind is PeerKind.NODE else listeners
    participant = Participant(region, kind, pod.name, IPv4Address(address), role, node, listening=listening)
    return FlowEndpoint(participant, pod, node_ports=node_ports, unrestricted=role == "client")


def region_endpoints(name, octet):
    return [
        make_endpoint(name, PeerKind.ROLE, "n1", f"10.{octet}.0.1", "database", ((SQL, 30001), (OTHER, 30002))),
        make_endpoint(name, PeerKind.NO_ROLE, "n1", f"10.{octet}.0.2", node_ports=((OTHER, 30003),)),
        make_endpoint(name, PeerKind.ROLE, "n1", f"10.{octet}.0.3", "client"),
        make_endpoint(name, PeerKind.NODE, "n1", f"10.{octet}.9.1"),
        make_endpoint(name, PeerKind.NODE, "n2", f"10.{octet}.9.2"),
    ]


def mesh_with_budget():
    mesh = Mock()
    mesh.fleet.plan.budgets.convergence = timedelta(minutes=1)
    return mesh


@pytest.fixture
def matrix():
    return FlowMatrix(
        POLICY, services_routed=False, endpoints=(*region_endpoints("east", 1), *region_endpoints("west", 2))
    )


def test_probes_only_undeclared_flows(matrix):
    probed = {
        (matrix.endpoints[bypass.flow.source].participant.kind, bypass.source_region, bypass.flow.port)
        for bypass in _bypasses(matrix)
        if bypass.node[0] == "west"
    }
    no_role = {(PeerKind.NO_ROLE, region, port) for region in ("east", "west") for port in (SQL, OTHER)}
    assert probed == no_role | {(PeerKind.ROLE, "east", OTHER)}


def test_probes_all_nodes_of_target_region(matrix):
    probed = {bypass.flow.via for bypass in _bypasses(matrix) if bypass.node[0] == "west"}
    assert probed == {(f"10.2.9.{node}", port) for node in (1, 2) for port in (30001, 30002)}


def test_control_uses_same_node(matrix):
    for bypass in _bypasses(matrix):
        assert bypass.control in bypass.flow.controls
        assert bypass.control.via == (bypass.flow.via[0], 30003)
        assert matrix.endpoints[bypass.control.source].participant.region == bypass.source_region


def test_target_node_has_client_control(matrix):
    for bypass in _bypasses(matrix):
        local = bypass.node == (matrix.endpoints[bypass.flow.target].participant.region, "n1")
        client_controls = [control for control in bypass.flow.controls if control.via and control is not bypass.control]
        assert {control.target for control in client_controls} == ({bypass.flow.target} if local else set())


def test_no_node_ports_means_no_probes(matrix):
    bare = replace(matrix, endpoints=tuple(replace(endpoint, node_ports=()) for endpoint in matrix.endpoints))
    assert not list(_bypasses(bare))


@pytest.mark.parametrize(
    ("outcome", "unhealthy", "part"),
    [
        (ProbeOutcome.DROPPED, False, "closed-node-ports"),
        (ProbeOutcome.DROPPED, True, "node-ports"),
        (ProbeOutcome.INCONCLUSIVE, False, "node-ports"),
    ],
)
def test_closed_node_port_needs_healthy_source(matrix, monkeypatch, outcome, unhealthy, part):
    def try_once(_mesh, _endpoints, probed, **_):
        trials = tuple(FlowTrial(flow.source, flow.target, "TCP", flow.port, outcome) for flow in probed)
        return TrialBatch(trials, frozenset(flow.source for flow in probed if unhealthy))

    monkeypatch.setattr("meshproof.probes.observers.policy.flows._try_once", try_once)
    assert {gap.parts for gap in probe_node_ports(mesh_with_budget(), matrix).gaps} == {(part,)}


@pytest.mark.parametrize(
    "rounds",
    [
        pytest.param([("dropped", "refused"), ("dropped", "open")], id="a late Service hides no bypass"),
        pytest.param([("refused", "refused"), ("dropped", "dropped")], id="denied"),
        pytest.param([("open", "refused")], id="a bypass is not probed again"),
    ],
)
def test_refused_node_ports_are_probed_again(matrix, monkeypatch, rounds):
    def batch(outcomes):
        return TrialBatch(tuple(FlowTrial(1, 0, "TCP", SQL, ProbeOutcome(outcome)) for outcome in outcomes))

    mesh, module = mesh_with_budget(), probe_node_ports.__module__
    monkeypatch.setattr(f"{module}.quick_probe", lambda _mesh, _ends, controls, **_: batch(["open"] * len(controls)))
    monkeypatch.setattr(f"{module}.probe_flows", Mock(side_effect=map(batch, rounds)))
    assert probe_node_ports(mesh, matrix) == batch(rounds[-1])


def test_a_late_service_of_the_control_hides_no_bypass(matrix, monkeypatch):
    outcomes = chain([ProbeOutcome.REFUSED], repeat(ProbeOutcome.OPEN))

    def try_once(_mesh, _endpoints, probed, **_):
        outcome = next(outcomes)
        return TrialBatch(tuple(FlowTrial(flow.source, flow.target, "TCP", flow.port, outcome) for flow in probed))

    monkeypatch.setattr("meshproof.probes.observers.policy.flows._try_once", try_once)
    batch = probe_node_ports(mesh_with_budget(), matrix)
    assert ({trial.outcome for trial in batch.trials}, batch.gaps) == ({ProbeOutcome.OPEN}, ())
