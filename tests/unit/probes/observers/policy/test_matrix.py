"""Tests for the coverage and positive controls of the policy test matrix."""

from dataclasses import replace
from ipaddress import IPv4Address
from itertools import permutations, product

import pytest

from meshproof.analysis.policy.probe_policies import UNDECLARED_PORT, undeclared_port
from meshproof.model.facts import Participant, PeerKind, ProbeMode
from meshproof.model.plan import AllowedFlow, PolicyPlan, PolicyRole
from meshproof.probes.observers.policy.flows import FlowEndpoint
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.pods import ports_to_probe
from meshproof.probes.runtime.probe_pods import ProbePod

POLICY = PolicyPlan(
    all_roles=(
        PolicyRole("database", "app=db"),
        PolicyRole("client", "app=client"),
        PolicyRole("store", "app=store"),
    ),
    all_flows=(
        AllowedFlow("database", "database", (26257, 8080)),
        AllowedFlow("client", "database", (26257,)),
        AllowedFlow("database", "store", (2379,), same_region=True),
    ),
)
DATABASE_TEST_POD = (PeerKind.ROLE, "database")
LISTENERS = (("TCP", 8080), ("TCP", 26257), ("TCP", UNDECLARED_PORT), ("TCP", 2379), ("UDP", 26257))


def make_endpoint(region, kind, role="", node="n1", listeners=LISTENERS, name=""):
    address = IPv4Address("127.0.0.1")
    name = name or f"{region}-{role or kind.value}-{node}"
    pod = ProbePod(region, node, "meshproof", name, kind is PeerKind.NODE, address, 1, 1)
    agent_pod = pod if listeners or kind is PeerKind.NODE else None
    return FlowEndpoint(
        Participant(region, kind, name, address, role, node, listening=listeners),
        agent_pod,
        identity=pod.identity,
        unrestricted=role == "client",
    )


def region_endpoints(name):
    return [
        make_endpoint(name, PeerKind.ROLE, "database", "n1"),
        make_endpoint(name, PeerKind.ROLE, "database", "n2"),
        make_endpoint(name, PeerKind.NO_ROLE),
        make_endpoint(name, PeerKind.ROLE, "client", "n1"),
        make_endpoint(name, PeerKind.ROLE, "client", "n2"),
        make_endpoint(name, PeerKind.ROLE, "store", "n2"),
        make_endpoint(name, PeerKind.NODE, node="n1", listeners=()),
        make_endpoint(name, PeerKind.MEMBER, "database", listeners=()),
        make_endpoint(name, PeerKind.MEMBER, "store", listeners=()),
        make_endpoint(name, PeerKind.DNS, listeners=()),
        make_endpoint(name, PeerKind.API_SERVER, listeners=()),
    ]


@pytest.fixture
def matrix():
    outside = make_endpoint("", PeerKind.OUTSIDE, listeners=(), name="port 80")
    return FlowMatrix(
        POLICY, services_routed=True, endpoints=(*region_endpoints("east"), *region_endpoints("west"), outside)
    )


def ends(matrix, flow):
    sender, receiver = matrix.endpoints[flow.source].participant, matrix.endpoints[flow.target].participant
    return (sender.kind, sender.role, sender.region), (receiver.kind, receiver.role, receiver.region)


def test_flows_are_unique_and_denials_have_controls(matrix):
    flows = matrix.flows()
    assert len(flows) == len(set(flows))
    assert all(flow.must_pass != bool(flow.controls) for flow in flows)


def test_behind_a_firewall_only_declared_flows_are_controls_between_regions(matrix):
    flows = replace(matrix, firewalled_ports=frozenset({8080})).flows()
    required = [attempt for flow in flows for attempt in (flow, *flow.controls) if attempt.must_pass]
    assert {flow.port for flow in required if matrix.region(flow.source) != matrix.region(flow.target)} == {26257}
    assert all(flow.must_pass != bool(flow.controls) for flow in flows)
    for control in {control for flow in flows for control in flow.controls}:
        assert control.must_pass or matrix.region(control.target) in ("", matrix.region(control.source))


def test_controls_are_allowed_or_unrestricted(matrix):
    for flow in matrix.flows():
        for control in flow.controls:
            (_, source, _), (kind, target, _) = ends(matrix, control)
            restricted = "database" in (source, target) and kind is not PeerKind.OUTSIDE
            assert control.must_pass or not restricted, ends(matrix, control)


@pytest.mark.parametrize("source", ["east", "west"])
@pytest.mark.parametrize("target", ["east", "west"])
def test_covers_all_peer_kinds_and_regions(matrix, source, target):
    probed = {ends(matrix, flow) for flow in matrix.flows()}
    database, no_role = (PeerKind.ROLE, "database"), (PeerKind.NO_ROLE, "")
    for sender, receiver in (
        (database, database),
        (no_role, database),
        (database, no_role),
        ((PeerKind.ROLE, "client"), database),
        (database, (PeerKind.ROLE, "client")),
        (database, (PeerKind.ROLE, "store")),
        ((PeerKind.ROLE, "store"), database),
        (no_role, (PeerKind.MEMBER, "database")),
        (database, (PeerKind.MEMBER, "store")),
        (database, (PeerKind.DNS, "")),
        ((PeerKind.NODE, ""), database),
    ):
        assert ((*sender, source), (*receiver, target)) in probed


def test_must_pass_follows_intent(matrix):
    passing = {(*ends(matrix, flow), flow.port) for flow in matrix.flows() if flow.must_pass and flow.kind == "connect"}
    near = ((PeerKind.ROLE, "database", "east"), (PeerKind.MEMBER, "store", "east"), 2379)
    far = ((PeerKind.ROLE, "database", "east"), (PeerKind.MEMBER, "store", "west"), 2379)
    assert near in passing
    assert far not in passing


def test_dependencies_are_probed_on_workload_pods(matrix):
    probed = [flow for flow in matrix.flows() if ends(matrix, flow)[1][:2] == (PeerKind.ROLE, "store")]
    assert probed
    assert not any(flow.must_pass or 2379 in {control.port for control in flow.controls} for flow in probed)


def test_dependencies_get_only_connects_on_their_ports(matrix):
    probed = [flow for flow in matrix.flows() if ends(matrix, flow)[1][:2] == (PeerKind.MEMBER, "store")]
    assert {(flow.kind, flow.port) for flow in probed} == {("connect", 2379)}


@pytest.fixture
def real(matrix):
    """Each region has three real database pods that can send, and no database test pod."""
    others = [endpoint for endpoint in matrix.endpoints if endpoint.participant.role != "database"]
    pods = [
        make_endpoint(region, PeerKind.MEMBER, "database", node, (("UDP", 26257),))
        for region, node in product(("east", "west"), ("n1", "n2", "n3"))
    ]
    return FlowMatrix(POLICY, services_routed=True, endpoints=(*others, *pods))


def test_every_pair_of_real_pods_is_probed_on_every_declared_port(real):
    pods = [pod.index for pod in real.select(PeerKind.MEMBER, "database")]
    probed = {(flow.source, flow.target, flow.port) for flow in real.flows() if flow.must_pass}
    assert probed >= {(*pair, port) for pair in permutations(pods, 2) for port in (26257, 8080)}


def test_every_real_pod_is_probed_with_every_kind_of_peer(real):
    flows = real.flows()
    assert all(flow.must_pass != bool(flow.controls) for flow in flows)
    for pod in real.select(PeerKind.MEMBER, "database"):
        sources = {ends(real, flow)[0][:2] for flow in flows if flow.target == pod.index and flow.controls}
        targets = {ends(real, flow)[1][:2] for flow in flows if flow.source == pod.index and flow.controls}
        pods = {
            (PeerKind.MEMBER, "database"),
            (PeerKind.NO_ROLE, ""),
            (PeerKind.ROLE, "client"),
            (PeerKind.ROLE, "store"),
        }
        assert sources == {*pods, (PeerKind.NODE, "")}
        assert targets >= {*pods, (PeerKind.API_SERVER, ""), (PeerKind.OUTSIDE, "")}
        assert {flow.kind for flow in flows if flow.source == pod.index and flow.must_pass} >= {"dns-udp", "dns-tcp"}


def test_real_pods_replace_the_test_pods_of_their_region(matrix):
    pod = make_endpoint("east", PeerKind.MEMBER, "database", listeners=(("UDP", 26257),))
    mixed = FlowMatrix(POLICY, services_routed=True, endpoints=(*matrix.endpoints, pod))
    senders = {(sender.region, sender.participant.kind) for sender in mixed.senders("database")}
    assert senders == {("east", PeerKind.MEMBER), ("west", PeerKind.ROLE)}


def test_skips_local_node(matrix):
    for flow in matrix.flows():
        sender, receiver = matrix.endpoints[flow.source].participant, matrix.endpoints[flow.target].participant
        assert flow.mode is not ProbeMode.NODE or (sender.region, sender.node) != (receiver.region, receiver.node)


def test_fragments_are_sent_in_both_directions(matrix):
    probed = {
        (ends(matrix, flow)[0][0], ends(matrix, flow)[1][0])
        for flow in matrix.flows()
        if flow.mode is ProbeMode.FRAGMENTED
    }
    assert probed == {(PeerKind.NO_ROLE, PeerKind.ROLE), (PeerKind.ROLE, PeerKind.NO_ROLE)}


def test_unrouted_services_skip_remote_dns(matrix):
    unrouted = FlowMatrix(POLICY, services_routed=False, endpoints=matrix.endpoints)
    probed = [ends(unrouted, flow) for flow in unrouted.flows() if flow.kind.startswith("dns")]
    assert all(sender[2] == receiver[2] for sender, receiver in probed)


def test_probes_adjacent_and_well_known_ports():
    ports = ports_to_probe(POLICY)
    assert {8079, 8080, 8081, 26256, 26257, 26258, 22, 53, 443, 6443, 10250} <= set(ports)
    assert list(ports) == sorted(set(ports))


def test_probes_from_remote_node_of_the_same_name(matrix):
    targets = [matrix.endpoints[flow.target].participant for flow in matrix.flows() if flow.mode is ProbeMode.NODE]
    assert {target.node for target in targets} == {"n1", "n2"}


def test_undeclared_port_avoids_the_intent():
    policy = replace(POLICY, all_flows=(AllowedFlow("client", "database", (5432, 5433)),))
    assert undeclared_port(policy) == 5434
    assert 5434 in ports_to_probe(policy)


def test_denial_needs_an_allowed_flow_to_the_target(matrix):
    """Without `probes.workload_access`, a policy in the database's namespace leaves only clients to send."""
    rest = [
        endpoint
        for endpoint in matrix.endpoints
        if (endpoint.participant.kind, endpoint.participant.role) != DATABASE_TEST_POD
    ]
    local = replace(POLICY, all_flows=(POLICY.allow[0], replace(POLICY.allow[1], same_region=True)))
    for policy, has_control in ((local, True), (replace(POLICY, all_flows=POLICY.allow[:1]), False)):
        sparse = FlowMatrix(policy, services_routed=True, endpoints=tuple(rest))
        (source,), (target,) = sparse.no_role("east"), sparse.select(PeerKind.MEMBER, "database", "west")
        controls = sparse.controls(source, target)
        assert bool(controls) == any(control.target == target.index for control in controls) == has_control


@pytest.mark.parametrize("fields", [{"client_only": True}, {"workload": "web-0"}])
def test_controls_of_a_client_with_an_egress_policy_are_declared_flows(real, fields):
    client = make_endpoint("east", PeerKind.ROLE, "client", name="web-0")
    client = replace(client, pod=replace(client.pod, **fields), unrestricted=False)
    local = replace(POLICY, all_flows=(POLICY.allow[0], replace(POLICY.allow[1], same_region=True)))
    matrix = FlowMatrix(local, services_routed=True, endpoints=(client, *real.endpoints))
    target = matrix.select(PeerKind.MEMBER, "database", "west")[0]
    outbound, inbound = matrix.controls(matrix.peers[0], target)
    assert (outbound.source, outbound.must_pass, inbound.target, inbound.must_pass) == (0, True, target.index, True)


def test_sctp_is_probed_only_between_nodes_that_have_it():
    with_sctp = (*LISTENERS, ("SCTP", 26257))
    endpoints = (
        make_endpoint("east", PeerKind.ROLE, "database", listeners=with_sctp),
        make_endpoint("west", PeerKind.ROLE, "database", listeners=with_sctp),
        make_endpoint("north", PeerKind.ROLE, "database"),
    )
    flows = FlowMatrix(POLICY, services_routed=True, endpoints=endpoints).flows()
    assert {(flow.source, flow.target) for flow in flows if flow.kind == "sctp"} == {(0, 1), (1, 0)}
