"""Flow evaluation under Kubernetes and Cilium, checked against test vectors."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, Flow, Protocol, Service
from tests.unit.analysis.policy.vectors import FlowVector, build_vector_world, flow_vectors

VECTORS = [*flow_vectors(Engine.KUBERNETES), *flow_vectors(Engine.CILIUM)]


@pytest.mark.parametrize("vector", VECTORS, ids=[vector.id for vector in VECTORS])
def test_flow_vectors(vector: FlowVector) -> None:
    decision = Evaluator(vector.world).decide(vector.flow)
    assert (decision.allowed, decision.egress.decider, decision.ingress.decider) == (
        vector.allowed,
        vector.egress,
        vector.ingress,
    )
    assert (decision.egress.layer_7 or decision.ingress.layer_7) is vector.layer_7


@pytest.mark.parametrize(
    "reference",
    [
        {"k8sService": {"serviceName": "db", "namespace": "us-east-1"}},
        {"k8sServiceSelector": {"selector": {"matchLabels": {"tier": "db"}}, "namespace": "us-east-1"}},
    ],
)
@pytest.mark.parametrize(("selector", "allowed"), [({"app": "cockroachdb"}, ["a-db-0"]), (None, ["backend"])])
def test_to_services_uses_the_selector_of_a_service_or_else_its_backends(reference, selector, allowed):
    backend = Endpoint("backend", EndpointKind.EXTERNAL, IPv4Address("192.0.2.9"))
    service = Service("a", "us-east-1", "db", ((backend.address, Protocol.TCP, 80),), {"tier": "db"}, selector)
    changes = ({"cluster": "b"}, {"namespace": "other"}, {"name": "other", "labels": {}})
    others = (replace(service, selector=None, **change) for change in changes)
    spec = {"endpointSelector": {}, "egress": [{"toServices": [reference]}]}
    policy = {"kind": "cilium", "name": "n", "ns": "web", "spec": spec}
    world = replace(build_vector_world({"engine": "cilium", "policies": [policy]}), services=(*others, service))
    pods = {endpoint.name: endpoint for endpoint in world.endpoints}
    flows = [Flow(pods["a-client"], target, Protocol.TCP, 80) for target in (pods["a-db-0"], pods["a-tool"], backend)]
    assert [flow.target.name for flow in flows if Evaluator(world).decide(flow).allowed] == allowed
