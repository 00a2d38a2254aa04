"""What is down outranks its symptoms, unless the network can have caused its state."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from meshproof.analysis.availability import down_finding
from meshproof.judge.diagnosis.overlap import Topology
from meshproof.model.availability import Down, Problem, State
from meshproof.model.layer import Layer
from meshproof.model.subjects import NodeRef, PathRef, PodRef, RegionRef
from meshproof.model.verdict import Decision, Finding, Status, conclude
from meshproof.suites.control_plane.test_health import _down_component
from tests.unit.analysis.formation.test_refused_port import CLOSED, CONTROL, judge
from tests.unit.judge.diagnosis.causes import causes_of

A, B, C = map(RegionRef, "abc")
NODE = NodeRef("a", "a1")
DATABASE, DNS, CNI, NODES, PODS = "DB-FORM-004", "NET-DNS-004", "MESH-CP-001", "NET-ADDR-013", "NET-POD-002"
BY_NETWORK = [State.CRASHING, State.INITIALIZING, State.NOT_READY, State.UNINITIALIZED]


def down(state, place=A):
    return down_finding(place, Down("a", "pod", "namespace", "name", Problem(state)))


def failed(subject, **fields):
    return Finding(subject, "", "", **fields)


def causes(findings, topology=None):
    verdicts = {
        key: conclude(expected="", examined=1, violations=[finding], gaps=()) for key, finding in findings.items()
    }
    return [cause.requirement for cause in causes_of(verdicts, topology)]


@pytest.mark.parametrize("state", State)
def test_a_network_fault_on_the_pods_paths_explains_only_some_states(state):
    expected = [PODS] if state in BY_NETWORK else [DATABASE, PODS]
    assert causes({DATABASE: down(state), PODS: failed(PathRef(A, B))}) == expected


@pytest.mark.parametrize(
    ("other", "subject", "expected"),
    [
        ("NET-POL-005", PathRef(B, A), [DATABASE, "NET-POL-005"]),
        ("NET-POL-005", PathRef(B, C), [DATABASE, "NET-POL-005"]),
        ("DB-FORM-010", PathRef(B, A), [DATABASE]),
        ("SEC-TLS-002", A, [DATABASE, "SEC-TLS-002"]),
    ],
)
def test_a_refused_port_explains_only_what_needs_the_port(other, subject, expected):
    (refusal,) = judge(CLOSED, CONTROL).findings
    in_region_a = replace(refusal, subject=PodRef("a", "db-0"))
    assert causes({DATABASE: in_region_a, other: failed(subject)}) == expected


@pytest.mark.parametrize("state", State)
def test_a_fault_between_other_regions_is_a_second_cause(state):
    assert causes({DATABASE: down(state), PODS: failed(PathRef(B, C))}) == [DATABASE, PODS]


@pytest.mark.parametrize("state", State)
def test_a_measurement_that_needs_the_pod_is_no_network_fault(state):
    symptoms = dict.fromkeys(("NET-POD-022", "SEC-TLS-001", "DB-FORM-001", "DB-FORM-018"), failed(A))
    assert causes({DATABASE: down(state), **symptoms}) == [DATABASE]
    assert causes({DNS: down(state), "NET-POL-009": failed(A), "NET-DNS-006": failed(A)}) == [DNS]


@pytest.mark.parametrize(
    ("requirement", "target", "layer", "is_explained"),
    [
        ("NET-POL-012", "db-0", None, True),
        ("NET-POL-012", "db-1", None, False),
        ("NET-POL-012", "db-0", Layer.POLICY, False),
        ("NET-POL-007", "db-0", None, False),
    ],
    ids=["allowed", "to-a-ready-pod", "denied-by-policy", "undeclared-and-open"],
)
def test_a_database_pod_explains_only_the_allowed_flows_to_it(requirement, target, layer, is_explained):
    flow = failed(PathRef(B, PodRef("a", target)), layer=layer)
    topology = Topology(unready_pods=frozenset({("a", "db-0")}))

    found = causes({DATABASE: down(State.NO_SANDBOX), requirement: flow}, topology)

    assert found == ([DATABASE] if is_explained else [DATABASE, requirement])


@pytest.mark.parametrize(
    ("cause", "effect", "node", "count"),
    [
        ("NET-MTU-002", "NET-DNS-012", "a1", 1),
        ("NET-MTU-002", "NET-DNS-012", "a2", 2),
        ("NET-MTU-002", "SEC-TLS-001", "a1", 2),
        ("NET-POD-017", "NET-DNS-012", "a1", 2),
    ],
)
def test_a_node_that_loses_large_packets_explains_only_its_own_missed_updates(cause, effect, node, count):
    findings = {cause: failed(PathRef(NODE, B)), effect: failed(PodRef("a", "pod"))}

    assert len(causes(findings, Topology(hosts={("a", "pod"): node}))) == count


def test_lost_large_segments_are_a_network_fault():
    assert causes({DATABASE: down(State.NOT_READY), "NET-POD-022": failed(A, layer=Layer.MTU)}) == ["NET-POD-022"]


@pytest.mark.parametrize("unhealthy", [down(State.NOT_READY), failed(PodRef("a", "db"))])
def test_a_broken_pair_of_members_comes_before_their_health(unhealthy):
    pair = failed(PathRef(PodRef("a", "db"), PodRef("b", "db")))
    assert causes({DATABASE: unhealthy, "DB-FORM-010": pair}) == ["DB-FORM-010"]


@pytest.mark.parametrize("failure", [down(State.CRASHING), failed(PodRef("a", "db"), effects=())])
def test_an_advisory_does_not_take_the_blame(failure):
    snat = replace(failed(PathRef(A, B)), decision=Decision(Status.ADVISORY, ""))
    assert DATABASE in causes({DATABASE: failure, "NET-POD-004": snat})


@pytest.mark.parametrize(("status", "expected"), [(Status.FAILS, "DB-FORM-010"), (Status.ADVISORY, DATABASE)])
def test_a_broken_pair_of_members_explains_a_crashing_pod_unless_it_is_an_advisory(status, expected):
    pair = replace(failed(PathRef(PodRef("a", "db"), PodRef("b", "db"))), decision=Decision(status, ""))
    assert causes({DATABASE: down(State.CRASHING), "DB-FORM-010": pair}) == [expected]


def test_a_node_explains_only_the_states_that_depend_on_it():
    node = down(State.NODE_NOT_READY, NODE)
    assert causes({NODES: node, DNS: down(State.UNSCHEDULABLE), DATABASE: down(State.NODE_DOWN)}) == [NODES]
    assert causes({NODES: node, DNS: down(State.ZERO_REPLICAS)}) == [NODES, DNS]


@pytest.mark.parametrize("state", [State.CRASHING, State.IMAGE_NOT_PULLED])
def test_an_agent_explains_missing_sandboxes_on_its_node(state):
    findings = {NODES: down(State.NO_SANDBOX, NODE), DNS: down(State.NO_SANDBOX)}
    assert causes(findings) == [NODES]
    assert causes(findings | {CNI: down(state, NODE)}) == [CNI]


@pytest.mark.parametrize("policy", ["NET-POL-005", "NET-POL-011"])
def test_an_agent_explains_the_policy_of_its_region_only(policy):
    assert causes({CNI: down(State.INITIALIZING, NODE), policy: failed(A)}) == [CNI]
    assert causes({CNI: down(State.INITIALIZING, NODE), policy: failed(B)}) == [CNI, policy]


def test_a_selector_for_pods_that_are_down_is_no_cause():
    assert causes({DNS: down(State.NO_SANDBOX), "NET-POL-004": failed(A)}) == [DNS]


def test_dns_that_is_down_explains_a_database_that_crashes():
    assert causes({DNS: down(State.CRASHING), DATABASE: down(State.CRASHING)}) == [DNS]


def test_a_member_that_is_down_does_not_explain_a_firewall_in_another_region():
    findings = [down(State.IMAGE_NOT_PULLED), failed(B, layer=Layer.POLICY)]
    found = causes_of({DATABASE: conclude(expected="", examined=2, violations=findings, gaps=())})
    assert [violation.layer for violation in found] == [Layer.AVAILABILITY, Layer.POLICY]


@pytest.mark.parametrize(("name", "expected"), [("cilium-operator", [CNI, PODS]), ("clustermesh-apiserver", [CNI])])
def test_an_operator_that_is_down_explains_no_lost_packets(name, expected):
    at_zero = Down("a", "Deployment", "kube-system", name, Problem(State.ZERO_REPLICAS))
    finding = _down_component(SimpleNamespace(name=name, region="a", node=""), at_zero)
    assert causes({CNI: finding, PODS: failed(PathRef(A, B))}) == expected


def test_a_cycle_has_a_root_cause_beside_an_unrelated_violation():
    cycle = {"NET-POD-008": failed(A, symptom_of="NET-POL-009"), DNS: failed(A, symptom_of="NET-POL-009")}
    (root,) = causes(cycle)
    assert root in causes(cycle | {"NET-ROUTE-004": failed(C)})
