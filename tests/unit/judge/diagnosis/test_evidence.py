"""A violation explains only what is on its paths, and what no control and no trace contradicts."""

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from itertools import combinations, product

import pytest

from meshproof.analysis.trace import Hop, Loss, LossKind
from meshproof.judge.aggregation import aggregate_results
from meshproof.judge.diagnosis.overlap import End, Extent, Topology, merge_extents
from meshproof.judge.diagnosis.root_cause import Violation, find_root_causes
from meshproof.judge.diagnosis.traced_losses import TracedLoss, traced_losses
from meshproof.judge.results import CheckResult
from meshproof.lab.topology import TOPOLOGIES
from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import Inventory, ProbeOutcome
from meshproof.model.facts.trace import Trace
from meshproof.model.layer import Layer
from meshproof.model.subjects import (
    Destination,
    LinkRef,
    NodeRef,
    PathRef,
    Place,
    PodRef,
    RegionRef,
    Traffic,
    extend_location,
)
from meshproof.model.verdict import Finding, Outcome, Verdict
from meshproof.storage.selection import SelectedCheck
from tests.unit.analysis.test_trace import FLOW, attempt

A, B, C = map(RegionRef, "abc")
PODS, LOSS, DATABASE = "NET-POD-002", "NET-POD-015", "NET-POL-005"
A1, A2, B1, B2 = (NodeRef(name[0], name) for name in ("a1", "a2", "b1", "b2"))
TOPOLOGY = replace(
    Topology.of(TOPOLOGIES["aws-calico"]("demo", database=True).plan, Inventory((), (), ())),
    hosts={("a", "db"): "a2", ("b", "db"): "b2"},
)
"""Every node is a route reflector."""
TCP, UDP = Traffic("TCP"), Traffic("UDP")
SQL, ONLY_SQL, ONLY_HTTP = (
    Traffic("TCP", 26257),
    Traffic("TCP", 26257, only_port=True),
    Traffic("TCP", 8080, only_port=True),
)


def causes(violations, *, others=Outcome.MET, traces=(), topology=TOPOLOGY):
    """Return the sorted ids of the causes of a run with these (id, subject)."""
    checks = []
    for entry in load_catalogue().requirements:
        found = tuple(Finding(subject, "", "") for name, subject in violations if name == entry.id)
        outcome = Outcome.VIOLATED if found else others
        checks.append(CheckResult(entry.id, entry.id, Verdict(outcome, "", "", found)))
    selected = [SelectedCheck(check.nodeid, check.requirement, needs_environment=True) for check in checks]
    results = aggregate_results(
        load_catalogue(),
        selected,
        checks,
        lost={},
        fleet=None,
        narrowed=False,
        losses=traced_losses(traces),
        topology=topology,
    )
    return sorted(cause.requirement for cause in (results.root_cause, *results.other_causes))


@pytest.mark.parametrize(
    ("cause", "effect", "count"),
    [
        ("NET-ROUTE-005", "NET-POD-008", 2),
        ("NET-ROUTE-005", "NET-DNS-012", 2),
        ("NET-UNDR-006", "NET-DNS-007", 2),
        ("NET-UNDR-006", DATABASE, 2),
        ("MESH-CP-001", DATABASE, 2),
        ("MESH-CP-001", "NET-POD-022", 2),
        pytest.param("NET-ROUTE-008", DATABASE, 1, id="a block without a probe pod"),
        pytest.param("NET-UNDR-011", DATABASE, 1, id="a port that probes do not use"),
        pytest.param("NET-ROUTE-006", "NET-POD-010", 1, id="a pod that starts later"),
        pytest.param("NET-ROUTE-021", "DB-SURV-001", 1, id="during an outage"),
    ],
)
def test_only_a_measured_control_cuts_a_link(cause, effect, count):
    assert len(causes([(cause, A), (effect, A)])) == count
    assert causes([(cause, A), (effect, A)], others=Outcome.INCONCLUSIVE) == [cause]


@pytest.mark.parametrize(("cause", "effect"), [("MESH-CP-012", PODS), (PODS, DATABASE)])
def test_paths_to_one_region_explain_nothing_between_the_others(cause, effect):
    fault = cause, PathRef(A + " and " + B, C)
    assert causes([fault, (effect, PathRef(C, B))]) == [cause]
    assert causes([fault, (effect, PathRef(A, B))]) == [cause, effect]


def path(source, target, *traffic):
    return extend_location(PathRef(source, target), *traffic)


@pytest.mark.parametrize(
    ("cause", "effect", "count"),
    [
        # The path
        (("NET-POD-019", path(B, A2)), ("NET-POD-022", A1), 2),
        (("NET-POD-019", path(B, A2)), ("NET-POD-022", A2), 1),
        ((PODS, path(A1, B1)), (DATABASE, path(PodRef("a", "db"), PodRef("b", "db"))), 2),
        ((PODS, path(A2, B2)), (DATABASE, path(PodRef("a", "db"), PodRef("b", "db"))), 1),
        ((LOSS, LinkRef(A1, B)), (PODS, path(B1, A2)), 2),
        ((LOSS, LinkRef(A1, B)), (PODS, path(B1, A1)), 1),
        ((LOSS, LinkRef(A, B)), (PODS, path(A, C)), 2),
        (("NET-ROUTE-006", path(A1, B1)), (PODS, path(A2, B2)), 1),
        # The protocol and the port
        ((PODS, path(A, B, UDP)), (DATABASE, path(A, B, SQL)), 2),
        ((PODS, path(A, B, TCP)), (DATABASE, path(A, B, SQL)), 1),
        ((PODS, path(A, B, UDP)), ("NET-DNS-006", A), 1),
        ((PODS, path(A, B, UDP)), ("DB-FORM-010", A), 2),
        ((DATABASE, path(A, B, ONLY_HTTP)), ("DB-FORM-010", A), 2),
        ((DATABASE, path(A, B, ONLY_SQL)), ("DB-FORM-010", A), 1),
        (("NET-POL-009", path(A, A, Traffic("UDP", 53))), ("DB-FORM-010", A), 1),
        ((DATABASE, path(A, B, ONLY_SQL)), ("NET-FLOW-001", path(A2, B2, SQL)), 1),
        ((DATABASE, path(A, B, ONLY_HTTP)), ("NET-FLOW-001", path(A2, B2, SQL)), 2),
        # Another port as the control
        ((PODS, path(A, B, TCP, UDP)), (DATABASE, path(A, B, ONLY_SQL)), 2),
        (("NET-ROUTE-008", path(A, B)), (DATABASE, path(A, B, ONLY_SQL)), 2),
        (("NET-POD-023", path(A, B, ONLY_SQL)), (DATABASE, path(A, B, ONLY_SQL)), 1),
        (("NET-POL-003", A), (DATABASE, path(A, B, ONLY_SQL)), 1),
        # The time: the restart comes after the probes.
        (("NET-ROUTE-021", A), (PODS, path(A, B)), 2),
    ],
)
def test_a_cause_shares_the_path_the_traffic_and_the_time(cause, effect, count):
    assert len(causes([cause, effect])) == count


def failed_flow(requirement, text):
    """Return a violation and its trace for "SOURCE TARGET POINTS". A node's first letter is its region."""
    source, target, points = text.split()

    def moved(template):
        nodes = [source if packet.point.node == "a" else target for packet in template.packets]
        pairs = zip(template.packets, nodes, strict=True)
        packets = (
            replace(sighting, point=replace(sighting.point, region=node[0], node=node)) for sighting, node in pairs
        )
        return replace(template, packets=tuple(packets))

    flow = replace(FLOW, source=Place(source[0], source, "pod"), target=Place(target[0], target, "pod"))
    control = moved(attempt("01234567", ProbeOutcome.OPEN))
    trace = Trace(flow, (moved(attempt(points)),) * 2, (control,), requirements=(requirement,))
    return (requirement, PathRef(NodeRef(source[0], source), NodeRef(target[0], target))), trace


@pytest.mark.parametrize(
    ("first", "requirement", "second", "count"),
    [
        pytest.param("a1 b1 0", PODS, "a2 c1 012", 2, id="two nodes"),
        pytest.param("a1 b1 0", DATABASE, "a1 b1 01", 2, id="node and network of one path"),
        pytest.param("a1 b1 0", LOSS, "a1 b1 012", 2, id="both ends of one path"),
        pytest.param("a1 b1 0", PODS, "c1 a1 01234", 1, id="request and reply on one node"),
        pytest.param("a1 b1 012", PODS, "c1 b2 012", 1, id="one rule in a cluster"),
        pytest.param("a1 b1 012", PODS, "b1 a1 012", 2, id="a filter in each cluster"),
        pytest.param("a1 b1 0", PODS, "b2 a2 01234", 1, id="a cluster lacks a route"),
        pytest.param("a1 b1 01", PODS, "a2 c1 01", 2, id="two links"),
        pytest.param("a1 b1 01", PODS, "c1 a1 012345", 1, id="the uplink of a node"),
    ],
)
def test_losses_at_different_hops_are_different_causes(first, requirement, second, count):
    violations, traces = zip(failed_flow(PODS, first), failed_flow(requirement, second), strict=True)
    assert len(causes(violations, traces=traces)) == count
    assert len(causes(violations, traces=traces[:1])) == 1


@pytest.mark.parametrize(
    ("traced", "layer"),
    [([], None), ([None], None), ([Layer.FIB], Layer.FIB), ([Layer.POLICY], Layer.POLICY), ([Layer.FIB, None], None)],
)
def test_a_failed_probe_has_only_the_layer_that_all_its_traces_show(traced, layer):
    losses = (TracedLoss(FLOW, Loss(LossKind.DROPPED, (Hop.SOURCE_NODE,), False, place), (PODS,)) for place in traced)
    (cause,) = find_root_causes([Violation(load_catalogue().get(PODS), losses=frozenset(losses))])
    assert cause.layer is layer


def test_a_node_and_a_path_elsewhere_are_two_causes():
    assert len(causes([("NET-POD-022", A1), ("NET-POD-022", path(B2, A2))])) == 2
    assert len(causes([("NET-POD-022", A2), ("NET-POD-022", path(B2, A2))])) == 1
    clients = "NET-POL-012", path(B, PodRef("a", "db"))
    assert len(causes([("NET-POD-022", A1), ("NET-POD-022", path(B2, A2)), clients])) == 2


def test_a_delay_does_not_explain_the_placement_of_voters():
    assert causes([("NET-POD-022", LinkRef(A2, B)), ("DB-FORM-014", A)]) == ["DB-FORM-014", "NET-POD-022"]
    assert causes([("NET-POD-022", LinkRef(A2, B)), ("DB-FORM-010", A), ("DB-FORM-014", A)]) == ["NET-POD-022"]


IN_USE = replace(
    TOPOLOGY,
    database_nodes=frozenset({Place("a", "a2"), Place("b", "b2")}),
    own_addresses=frozenset({IPv4Address("10.0.0.1")}),
    other_addresses=frozenset({IPv4Address("10.0.1.1")}),
)


@pytest.mark.parametrize(
    ("source", "target", "prefix", "explained"),
    [
        pytest.param(A2, B1, "10.0.0.0/26", {PODS, "DB-FORM-018", "NET-FLOW-001"}, id="a client of the database"),
        pytest.param(A1, B1, "10.0.0.0/26", {PODS, "NET-FLOW-001"}, id="no database pod at either end"),
        pytest.param(A2, B1, "10.0.1.0/26", {PODS, "NET-FLOW-001"}, id="a block for later pods"),
        pytest.param(A2, B1, "10.0.1.1/32", {"NET-FLOW-001"}, id="another team's pod"),
    ],
)
def test_a_missing_route_explains_only_traffic_that_can_take_it(source, target, prefix, explained):
    route = "NET-ROUTE-008", path(source, target, Destination(IPv4Network(prefix)))
    effects = {PODS: path(source, target), "DB-FORM-018": A, "NET-FLOW-001": path(source, target)}
    found = {name for name, subject in effects.items() if len(causes([route, (name, subject)], topology=IN_USE)) == 1}
    assert found == explained


def test_merged_extents_are_few_and_overlap_the_same():
    ends = [End(region, frozenset(nodes)) for region in "ab" for nodes in ("", "1", "2")]
    extents = [Extent(places) for count in range(3) for places in product(ends, repeat=count)]
    for pair in combinations(extents, 2):
        merged = merge_extents(pair)
        for other in extents:
            assert any(map(other.shares_path, merged)) == any(map(other.shares_path, pair))
    assert len(merge_extents(Extent((End("a", frozenset({str(node)})), End("b"))) for node in range(500))) == 1


def test_a_rewritten_port_is_one_cause_wherever_the_packet_ends():
    (violation, early), (_, late) = failed_flow(PODS, "a1 b1 0"), failed_flow(PODS, "a1 b1 012")
    assert len(causes([violation], traces=[early, late])) == 2
    ports = zip(late.attempts[0].packets, (FLOW.port, 9, 9), strict=True)
    packets = tuple(replace(packet, fields=(("destination port", str(port)),)) for packet, port in ports)
    rewritten = replace(late, attempts=(replace(late.attempts[0], packets=packets),) * 2)
    assert len(causes([violation], traces=[early, rewritten])) == 1
