"""Detection and explanation of dead Kubernetes and Cilium rules."""

import pytest

from meshproof.analysis.policy.dead_rules import find_dead_additive_rules
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Engine, Flow, Protocol
from tests.unit.analysis.policy.vectors import RawVector, build_vector_world, dead_rule_vectors

VECTORS = [*dead_rule_vectors(Engine.KUBERNETES), *dead_rule_vectors(Engine.CILIUM)]


@pytest.mark.parametrize("vector", VECTORS, ids=[vector.id for vector in VECTORS])
def test_dead_rule_vectors(vector: RawVector) -> None:
    dead = find_dead_additive_rules(vector.world)
    expected = [(wanted["rule"], wanted["reason"], wanted.get("by", "")) for wanted in vector.fields["expect"]["dead"]]
    assert [(found.rule, found.reason, found.by) for found in dead] == expected
    assert all(found.explanation for found in dead)


def test_contradiction_names_label_and_values() -> None:
    selector = {"matchLabels": {"geography": "us-east-2"}, "matchExpressions": [one_of("geography", "us-west-1")]}
    policy = {"kind": "ccnp", "name": "w", "spec": {"endpointSelector": {}, "ingress": [{"fromEndpoints": [selector]}]}}
    (dead,) = find_dead_additive_rules(build_vector_world({"engine": "cilium", "policies": [policy]}))
    assert dead.explanation == (
        'the label "geography" cannot simultaneously be "us-east-2" and "us-west-1": a label has one value'
    )


def test_partially_denied_allow_rule_is_not_dead() -> None:
    spec = {
        "endpointSelector": {},
        "ingress": [{"fromEndpoints": [{}], "toPorts": [{"ports": [{"port": "1", "endPort": 20}]}]}],
        "ingressDeny": [{"fromEndpoints": [{}], "toPorts": [{"ports": [{"port": "1", "endPort": 19}]}]}],
    }
    policy = {"kind": "ccnp", "name": "w", "spec": spec}
    assert find_dead_additive_rules(build_vector_world({"engine": "cilium", "policies": [policy]})) == ()


def test_reports_missing_service_only_if_services_are_known() -> None:
    rule = {"toServices": [{"k8sService": {"serviceName": "db", "namespace": "web"}}]}
    policy = {"kind": "ccnp", "name": "w", "spec": {"endpointSelector": {}, "egress": [rule]}}
    group = {"engine": "cilium", "policies": [policy]}
    assert find_dead_additive_rules(build_vector_world(group)) == ()
    (dead,) = find_dead_additive_rules(
        build_vector_world(group | {"options": {"cilium_services": {"web/other": {"selector": {}}}}})
    )
    assert (dead.reason, "Service does not exist" in dead.explanation) == ("no-matching-peers", True)


@pytest.mark.parametrize("engine", ["cilium", "kubernetes"])
def test_invalid_policy_is_reported_and_not_enforced(engine: str) -> None:
    selector = {"matchExpressions": [{"key": "app", "operator": "Is", "values": ["a"]}]}
    policy = {"kind": "knp", "name": "k", "ns": "web", "spec": {"podSelector": selector}}
    world = build_vector_world({"engine": engine, "policies": [policy]})
    (dead,) = find_dead_additive_rules(world)
    assert (dead.rule, dead.reason) == ("knp/web/k", "invalid")
    assert "'Is'" in dead.explanation
    plain = next(endpoint for endpoint in world.endpoints if endpoint.name == "a-plain")
    external = next(endpoint for endpoint in world.endpoints if endpoint.name == "ext")
    assert Evaluator(world).decide(Flow(external, plain, Protocol.TCP, 80)).allowed


def one_of(key: str, *values: str) -> dict[str, object]:
    return {"key": key, "operator": "In", "values": list(values)}
