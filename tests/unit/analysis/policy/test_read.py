"""Building the input of policy evaluation from observed cluster state."""

import json
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Any

import pytest

from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, Flow, PolicyKind, Protocol
from meshproof.analysis.policy.read import snapshot_of
from meshproof.model.facts import (
    LabelledNamespace,
    Policies,
    PolicyEndpoint,
    PolicyObject,
    PolicyService,
    RemoteEndpoints,
)
from meshproof.model.plan import Plan
from tests.unit.analysis.cilium_world import plan as cilium_plan
from tests.unit.analysis.world import healthy_world as calico_mesh


def policy_object(region: str, kind: str, api_version: str, spec: dict[str, Any], namespace: str = "") -> PolicyObject:
    metadata = {"name": "example"} | ({"namespace": namespace} if namespace else {})
    document = {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}
    return PolicyObject(region, kind, api_version, namespace, "example", json.dumps(document))


def pod(name: str, **overrides: Any) -> PolicyEndpoint:
    fields: dict[str, Any] = {
        "region": "us-east-1",
        "namespace": "web",
        "name": name,
        "node": "n1",
        "address": IPv4Address("10.0.0.9"),
        "host_network": False,
        "labels": (("app", "front"),),
        "ports": (("http", "TCP", 8080), ("odd", "UDPLite", 1)),
    }
    return PolicyEndpoint(**(fields | overrides))


def plans() -> tuple[Plan, Plan]:
    return calico_mesh().plan, cilium_plan()


def test_distinguishes_network_policy_by_api_group() -> None:
    policies = Policies(
        objects=(
            policy_object("us-east-1", "NetworkPolicy", "crd.projectcalico.org/v1", {"selector": "all()"}, "web"),
            policy_object("us-east-1", "NetworkPolicy", "networking.k8s.io/v1", {"podSelector": {}}, "web"),
            policy_object("us-east-1", "CiliumNetworkPolicy", "cilium.io/v2", {"endpointSelector": {}}, "web"),
            policy_object("us-east-1", "Tier", "projectcalico.org/v3", {"order": 10}),
            policy_object("us-east-1", "GlobalNetworkSet", "projectcalico.org/v3", {"nets": ["10.2.0.0/16"]}),
        ),
        endpoints=(pod("front"), pod("agent", host_network=True), pod("pending", address=None)),
        namespaces=(LabelledNamespace("us-east-1", "web", (("team", "front"),)),),
        remotes=(RemoteEndpoints("us-east-1", "", "us-east-2", "federation", True),),
    )
    world = snapshot_of(policies, plans()[0])
    assert world.engine is Engine.CALICO
    assert [policy.path for policy in world.policies] == ["np/web/example", "knp/web/example"]
    assert world.tiers[0].order == 10
    assert world.network_sets[0].nets == ("10.2.0.0/16",)
    assert [(endpoint.name, endpoint.kind) for endpoint in world.endpoints] == [
        ("front", EndpointKind.POD),
        ("agent", EndpointKind.HOST_POD),
    ]
    assert [name for name, _, _ in world.endpoints[0].ports] == ["http"]
    assert world.namespaces["us-east-1", "web"] == {"team": "front"}
    assert world.options.federation


KUBERNETES = PolicyService(
    "us-east-1", "default", "kubernetes", (), None, IPv4Address("10.96.0.1"), (("TCP", 443, "6443"),)
)
FRONT = PolicyService("us-east-1", "web", "front", (), (("app", "front"),), None, (("TCP", 80, "http"),))


def test_service_rule_matches_backends() -> None:
    egress = [{"action": "Allow", "destination": {"services": {"name": "front", "namespace": "web"}}}]
    policies = Policies(
        objects=(
            policy_object(
                "us-east-1", "GlobalNetworkPolicy", "projectcalico.org/v3", {"types": ["Egress"], "egress": egress}
            ),
        ),
        endpoints=(
            pod("front"),
            pod("back", address=IPv4Address("10.0.0.8"), labels=(("app", "back"),)),
        ),
        services=(KUBERNETES, FRONT),
    )
    evaluator = Evaluator(snapshot_of(policies, plans()[0]))
    front, back = evaluator.snapshot.endpoints
    assert evaluator.decide(Flow(back, front, Protocol.TCP, 8080)).allowed
    assert not evaluator.decide(Flow(back, front, Protocol.TCP, 80)).allowed
    assert not evaluator.decide(Flow(front, back, Protocol.TCP, 8080)).allowed


def test_omits_unreferenced_services() -> None:
    policies = Policies(
        (policy_object("us-east-1", "Tier", "projectcalico.org/v3", {}),), (pod("front"),), services=(FRONT,)
    )
    assert snapshot_of(policies, plans()[0]).services == ()


def test_cidr_group_by_name_and_label() -> None:
    spec = {
        "endpointSelector": {},
        "egress": [
            {"toCIDRSet": [{"cidrGroupRef": "example"}]},
            {"toCIDRSet": [{"cidrGroupSelector": {"matchLabels": {"a": "b"}}}]},
        ],
    }
    policies = Policies(
        objects=(
            policy_object("us-east-1", "CiliumNetworkPolicy", "cilium.io/v2", spec, "web"),
            policy_object("us-east-1", "CiliumCIDRGroup", "cilium.io/v2alpha1", {"externalCIDRs": ["203.0.113.0/24"]}),
        ),
        endpoints=(pod("front"),),
    )
    evaluator = Evaluator(snapshot_of(policies, plans()[1]))
    inside, outside = (
        Endpoint("o", EndpointKind.EXTERNAL, IPv4Address(address)) for address in ("203.0.113.9", "8.8.8.8")
    )
    (front,) = evaluator.snapshot.endpoints
    allowed = evaluator.decide(Flow(front, inside, Protocol.TCP, 443))
    assert (allowed.allowed, allowed.decider, allowed.unresolved) == (True, "not-policed", "")
    denied = evaluator.decide(Flow(front, outside, Protocol.TCP, 443))
    assert (denied.allowed, denied.unresolved) == (False, "cilium/web/example/egress/1")  # no group has that label


@pytest.mark.parametrize(
    ("settings", "local"),
    [
        ({}, True),
        ({"version": "v1.18.3"}, False),
        ({"version": "v1.19.0"}, True),
        ({"version": "v1.18.3", "policy-default-local-cluster": "true"}, True),
        ({"version": "v1.20.0", "policy-default-local-cluster": "false"}, False),
    ],
)
def test_default_local_cluster_by_version_and_setting(settings: dict[str, str], local: bool) -> None:
    entry: dict[str, Any] = {"endpointSelector": {}, "ingress": [{}]}
    document = {"apiVersion": "cilium.io/v2", "kind": "CiliumClusterwideNetworkPolicy", "metadata": {"name": "example"}}
    plan = plans()[1]
    policies = Policies(
        objects=(
            replace(
                policy_object("us-east-1", "CiliumClusterwideNetworkPolicy", "cilium.io/v2", {}),
                document=json.dumps(document | {"specs": [entry, entry]}),
            ),
        ),
        endpoints=(),
        settings=tuple(("us-east-1", key, value) for key, value in settings.items()),
    )
    world = snapshot_of(policies, plan)
    assert world.engine is Engine.CILIUM
    assert world.policies[0].kind is PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY
    assert world.policies[0].specs == (entry, entry)
    assert world.options_of("us-east-1").default_local_cluster is local
    assert world.options.cluster_names == {region.name: region.cluster_name for region in plan.regions}


def test_mixed_cilium_versions_use_per_cluster_defaults() -> None:
    plan = plans()[1]
    old, new = (region.name for region in plan.regions[:2])
    spec = {"endpointSelector": {}, "ingress": [{"fromEndpoints": [{"matchLabels": {"app": "front"}}]}]}
    address = {old: IPv4Address("10.0.0.9"), new: IPv4Address("10.1.0.9")}
    policies = Policies(
        objects=tuple(
            policy_object(region, "CiliumNetworkPolicy", "cilium.io/v2", spec, "web") for region in (old, new)
        ),
        endpoints=tuple(pod("front", region=region, address=address[region]) for region in (old, new)),
        settings=((old, "version", "1.18.3"), (new, "version", "1.19.0")),
    )
    evaluator = Evaluator(snapshot_of(policies, plan))
    old_pod, new_pod = evaluator.snapshot.endpoints
    assert evaluator.decide(Flow(new_pod, old_pod, Protocol.TCP, 8080)).allowed
    assert not evaluator.decide(Flow(old_pod, new_pod, Protocol.TCP, 8080)).allowed
