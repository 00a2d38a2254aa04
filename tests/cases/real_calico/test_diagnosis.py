"""Regression tests for root causes and remedies that were incorrect on real clusters."""

from dataclasses import replace

import pytest

from meshproof.judge.diagnosis.root_cause import find_causes
from meshproof.model.catalogue import load_catalogue
from meshproof.model.formatting import describe_members
from meshproof.model.subjects import NodeRef, PathRef, RegionRef
from tests.cases.real_calico.captured_mesh import SYNTHETIC
from tests.unit.analysis.judges import verdicts
from tests.unit.analysis.world import network
from tests.unit.judge.diagnosis.test_root_cause import located, violation


@pytest.mark.parametrize(
    ("effect", "unrelated", "related"),
    [
        ("NET-DNS-007", "NET-POD-013", "NET-POD-002"),
        ("NET-DNS-006", "NET-MTU-001", "NET-ROUTE-011"),
        ("DB-FORM-018", "SEC-TLS-002", "SEC-TLS-012"),
        ("DB-FORM-004", "NET-POD-012", "SEC-TLS-002"),
        ("NET-POD-002", "NET-ROUTE-002", "NET-ROUTE-005"),
        ("NET-POD-002", "NET-ROUTE-011", "NET-ROUTE-008"),
        ("NET-POL-011", "NET-UNDR-002", "NET-POL-014"),
    ],
)
def test_unrelated_lower_layer_is_not_a_cause(effect, unrelated, related):
    causes = [violation(unrelated), violation(related)]
    assert find_causes(violation(effect), [*causes, violation(effect)]) == (related,)
    assert find_causes(violation(effect), causes) == (related,), "the same applies to an inconclusive verdict"


@pytest.mark.parametrize("effect", ["NET-DNS-014", "NET-POL-007", "SEC-TLS-001", "NET-MTU-008"])
@pytest.mark.parametrize("other", ["NET-POD-012", "NET-ROUTE-008", "NET-UNDR-006"])
def test_network_faults_do_not_explain_configuration_faults(effect, other):
    assert find_causes(violation(effect), [violation(other), violation(effect)]) == ()


def test_packet_loss_explains_missing_measurements():
    assert find_causes(violation("NET-POD-012"), [violation("NET-POD-002")]) == ("NET-POD-002",)


EAST_1, EAST_2, WEST = map(RegionRef, ("us-east-1", "us-east-2", "us-west-1"))
NODES = [(EAST_1, "a"), (EAST_1, "b"), (EAST_2, "c"), (EAST_2, "d"), (WEST, "a"), (WEST, "b")]
A, B, C, D, WEST_A, _ = (NodeRef(*node) for node in NODES)


@pytest.mark.parametrize(
    ("route", "pods", "linked"),
    [
        (PathRef(EAST_1, EAST_2), PathRef(EAST_2, EAST_1), True),
        (PathRef(EAST_1, EAST_2), PathRef(EAST_1, WEST), False),
        (PathRef(A, C), PathRef(A, C), True),
        (PathRef(A, C), PathRef(B, D), False),
        (PathRef(A, C), PathRef(EAST_1, C), True),
        (PathRef(A, C), PathRef(EAST_1, D), False),
        (PathRef(NodeRef(EAST_1, "reflector"), C), PathRef(B, D), False),
        (describe_members(NODES[:-1], NODES, "nodes"), PathRef(B, D), True),
        (A, PathRef(B, WEST_A), False),
    ],
)
def test_route_fault_explains_only_matching_paths(route, pods, linked):
    leaves = {NodeRef(*node).location.places[0] for node in NODES}
    cause, effect = located("NET-ROUTE-008", route, leaves=leaves), located("NET-POD-002", pods, leaves=leaves)
    assert bool(find_causes(effect, [cause, effect])) is linked


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("pod_cidrs", (network("10.244.0.0/16"),)),
        ("service_cidr", network("10.96.0.0/12")),
        ("node_cidrs", (network("10.0.9.0/24"),)),
        ("as_number", 65000),
        ("cluster_id", "244.0.0.9"),
    ],
)
def test_advice_names_environment_file_key_first(key, value):
    first, *others = SYNTHETIC.plan.regions
    world = replace(SYNTHETIC, plan=replace(SYNTHETIC.plan, regions=(replace(first, **{key: value}), *others)))
    texts = [
        load_catalogue().get(name).advice_for(verdict.violations[0]).text
        for name, verdict in verdicts(world).items()
        if verdict.violations and name != "NET-ROUTE-004"
    ]
    assert texts
    assert [text for text in texts if key.removesuffix("s") not in text.partition("environment file")[0]] == []
