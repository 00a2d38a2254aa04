"""Tests for the flows and controls of the NodePort bypass probe."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from analysis.core.plan import AllowedFlow, PolicyPlan, PolicyRole
from analysis.facts import FlowTrial, Participant, Party, ProbeOutcome
from probes.observers.policy.flows import Side, Tried
from probes.observers.policy.matrix import Scene
from probes.observers.policy.nodeport_bypass import _detours, try_node_ports
from probes.runtime.probe_pods import ProbePod

SQL, OTHER = 26257, 5432
POLICY = PolicyPlan(
    roles=(PolicyRole("database", "app", "db"), PolicyRole("client", "app", "client")),
    allow=(
        AllowedFlow("database", "database", (SQL,)),
        AllowedFlow("client", "database", (SQL,), same_region=True),
    ),
)


def side(region, kind, node, address, role="", node_ports=()):
    pod = ProbePod(region, node, "meshproof", f"{region}-{role or kind.value}", kind is Party.NODE)
    listeners = tuple(("TCP", port) for port, _ in node_ports) or (("TCP", SQL),)
    listening = () if kind is Party.NODE else listeners
    participant = Participant(region, kind, pod.name, IPv4Address(address), role, node, listening=listening)
    return Side(participant, pod, node_ports=node_ports)


def a_region(name, octet):
    return [
        side(name, Party.ROLE, "n1", f"10.{octet}.0.1", "database", ((SQL, 30001), (OTHER, 30002))),
        side(name, Party.STRANGER, "n1", f"10.{octet}.0.2", node_ports=((OTHER, 30003),)),
        side(name, Party.ROLE, "n1", f"10.{octet}.0.3", "client"),
        side(name, Party.NODE, "n1", f"10.{octet}.9.1"),
        side(name, Party.NODE, "n2", f"10.{octet}.9.2"),
    ]


@pytest.fixture
def matrix():
    return Scene(POLICY, services_routed=False, sides=(*a_region("east", 1), *a_region("west", 2)))


def test_probes_only_undeclared_flows(matrix):
    probed = {
        (matrix.sides[bypass.flow.source].participant.party, bypass.whence, bypass.flow.port)
        for bypass in _detours(matrix)
        if bypass.whither[0] == "west"
    }
    no_role = {(Party.STRANGER, region, port) for region in ("east", "west") for port in (SQL, OTHER)}
    assert probed == no_role | {(Party.ROLE, "east", OTHER)}


def test_probes_all_nodes_of_target_region(matrix):
    probed = {bypass.flow.through for bypass in _detours(matrix) if bypass.whither[0] == "west"}
    assert probed == {(f"10.2.9.{node}", port) for node in (1, 2) for port in (30001, 30002)}


def test_control_uses_same_node(matrix):
    for bypass in _detours(matrix):
        assert bypass.leads in bypass.flow.controls
        assert bypass.leads.through == (bypass.flow.through[0], 30003)
        assert matrix.sides[bypass.leads.source].participant.region == bypass.whence


def test_target_node_has_client_control(matrix):
    for bypass in _detours(matrix):
        local = bypass.whither == (matrix.sides[bypass.flow.target].participant.region, "n1")
        client_controls = [
            control for control in bypass.flow.controls if control.through and control is not bypass.leads
        ]
        assert {control.target for control in client_controls} == ({bypass.flow.target} if local else set())


def test_no_node_ports_means_no_probes(matrix):
    bare = replace(matrix, sides=tuple(replace(endpoint, node_ports=()) for endpoint in matrix.sides), _indexes={})
    assert not list(_detours(bare))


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
        return Tried(trials, frozenset(flow.source for flow in probed if unhealthy))

    monkeypatch.setattr("probes.observers.policy.flows._try_once", try_once)
    assert {gap.parts for gap in try_node_ports(None, matrix).gaps} == {(part,)}
