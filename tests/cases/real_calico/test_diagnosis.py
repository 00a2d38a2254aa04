"""Regression tests for root causes and remedies that were incorrect on real clusters."""

from dataclasses import replace

import pytest

from meshproof.analysis.diagnosis.root_cause import find_causes, locate_violation
from meshproof.model.catalogue import load_catalogue
from tests.cases.real_calico.captured_mesh import REGIONS, SYNTHETIC
from tests.unit.analysis.diagnosis.test_root_cause import violation
from tests.unit.analysis.judges import verdicts
from tests.unit.analysis.world import network


@pytest.mark.parametrize(
    ("effect", "unrelated", "related"),
    [
        ("NET-DNS-007", "NET-POD-013", "NET-POD-003"),
        ("NET-DNS-006", "NET-MTU-001", "NET-ROUTE-011"),
        ("DB-FORM-018", "SEC-TLS-002", "SEC-TLS-012"),
        ("DB-FORM-012", "NET-POL-006", "NET-POL-005"),
        ("DB-FORM-019", "NET-POD-012", "SEC-TLS-002"),
        ("NET-POD-001", "NET-ROUTE-002", "NET-ROUTE-005"),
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
    assert find_causes(violation("NET-POD-007"), [violation("NET-POD-001")]) == ("NET-POD-001",)


@pytest.mark.parametrize(
    ("route", "pods", "linked"),
    [
        ("all 2 nodes of us-east-1 -> all 2 blocks of us-east-2", "us-east-2 -> us-east-1", True),
        ("all 2 nodes of us-east-1 -> all 2 blocks of us-east-2", "us-east-1 -> us-west-1", False),
        ("us-east-1/a -> 192.168.69.0/26 (c)", "pod on us-east-1/a -> pod on us-east-2/c", True),
        ("us-east-1/a -> 192.168.69.0/26 (c)", "pod on us-east-1/b -> pod on us-east-2/d", False),
        ("us-east-1/a -> 192.168.69.0/26 (c)", "all 2 pods of us-east-1 -> pod on us-east-2/d", True),
        ("us-east-1/reflector -> 192.168.69.0/26 (c)", "pod on us-east-1/b -> pod on us-east-2/d", True),
        ("all nodes but us-west-1/a", "pod on us-east-1/b -> pod on us-east-2/d", True),
    ],
)
def test_route_fault_explains_only_matching_paths(route, pods, linked):
    cause = locate_violation(load_catalogue().get("NET-ROUTE-008"), None, [route], REGIONS, set("abcd"))
    effect = locate_violation(load_catalogue().get("NET-POD-001"), None, [pods], REGIONS, set("abcd"))
    assert bool(find_causes(effect, [cause, effect])) is linked


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("pod_cidr", network("10.244.0.0/16")),
        ("service_cidr", network("10.96.0.0/12")),
        ("node_cidr", network("10.0.9.0/24")),
        ("block_size", 24),
        ("as_number", 65000),
        ("cluster_id", "244.0.0.9"),
    ],
)
def test_remedy_names_environment_file_key_first(key, value):
    first, *others = SYNTHETIC.plan.regions
    world = replace(SYNTHETIC, plan=replace(SYNTHETIC.plan, regions=(replace(first, **{key: value}), *others)))
    remedies = [
        verdict.remedy for name, verdict in verdicts(world).items() if verdict.remedy and name != "NET-ROUTE-004"
    ]
    assert remedies
    assert [remedy for remedy in remedies if key not in remedy.partition("environment file")[0]] == []
