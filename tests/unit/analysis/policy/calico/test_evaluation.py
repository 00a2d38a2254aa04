"""Flow evaluation under Calico."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    Engine,
    Flow,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
    Tier,
)
from tests.unit.analysis.policy.vectors import flow_vectors

CLIENT = Endpoint("client", EndpointKind.POD, IPv4Address("10.0.0.1"), "a", "web", "n1", labels={"app": "client"})
SERVER = Endpoint("server", EndpointKind.POD, IPv4Address("10.0.0.2"), "a", "db", "n2", labels={"app": "server"})


def world(*policies: Policy, **fields) -> PolicySnapshot:
    return PolicySnapshot(
        Engine.CALICO,
        (CLIENT, SERVER),
        policies,
        namespaces={("a", "web"): {"team": "front"}, ("a", "db"): {}},
        **fields,
    )


def gnp(name: str, **spec) -> Policy:
    return Policy("a", PolicyKind.GLOBAL_NETWORK_POLICY, name, (spec,))


def ingress(world: PolicySnapshot, port: int = 80, protocol: Protocol = Protocol.TCP, **flow) -> DirectionDecision:
    return CalicoEngine(world).decide_direction(Flow(CLIENT, SERVER, protocol, port, **flow), Direction.INGRESS)


@pytest.mark.parametrize("vector", list(flow_vectors(Engine.CALICO)), ids=lambda vector: vector.id)
def test_flow_vectors(vector):
    engine = CalicoEngine(vector.world)
    egress, ingress = (
        engine.decide_direction(vector.flow, direction) for direction in (Direction.EGRESS, Direction.INGRESS)
    )
    assert (egress.decider, ingress.decider) == (vector.egress, vector.ingress)
    assert (egress.allowed and ingress.allowed) is vector.allowed


def test_undefined_tier_comes_last_and_denies():
    orphan = gnp("orphan", tier="undefined", selector="all()", ingress=[{"action": "Allow", "protocol": "UDP"}])
    passing = gnp("passing", selector="all()", ingress=[{"action": "Pass"}])
    assert ingress(world(orphan, passing)) == DirectionDecision(False, "tier/undefined/end")


def test_tier_default_action_pass():
    early = gnp("soft.early", tier="soft", selector="all()", ingress=[{"action": "Allow", "protocol": "UDP"}])
    tier = Tier("a", "soft", 10, "Pass")
    assert ingress(world(early, tiers=(tier,))).decider == "profile/kns.db"
    assert not ingress(world(early, tiers=(replace(tier, default_action="Deny"),))).allowed


def test_invalid_policy_is_reported_and_not_enforced():
    broken = gnp("broken", selector='app = "server"', ingress=[{"action": "Deny"}])
    view = CalicoEngine(world(broken)).view("a")
    [(policy, reason)] = view.invalid_policies
    assert policy is broken
    assert "column 5" in reason
    assert ingress(world(broken)).allowed


@pytest.mark.parametrize(
    "rule",
    [
        {"action": "allow"},
        {"action": "Allow", "protocol": "tcp"},
        {"action": "Allow", "source": {"nets": ["10.0.0.0/33"]}},
        {"action": "Allow", "source": "any"},
    ],
)
def test_rejects_malformed_rule(rule):
    [(_, reason)] = CalicoEngine(world(gnp("odd", ingress=[rule]))).view("a").invalid_policies
    assert reason


def test_catch_all_not_nets_disables_rule():
    deny_rule = {"action": "Deny", "source": {"notNets": ["0.0.0.0/0"]}}
    assert ingress(world(gnp("odd", ingress=[deny_rule, {"action": "Allow"}]))).decider == "gnp/odd/ingress/1"


def test_http_rule_allows_at_layer_4_only():
    rule = {"action": "Allow", "http": {"methods": ["GET"]}}
    assert ingress(world(gnp("web", ingress=[rule]))) == DirectionDecision(True, "gnp/web/ingress/0", layer_7=True)


def test_denies_vxlan_from_pods():
    flow = Flow(CLIENT, SERVER, Protocol.UDP, 4789)
    assert not CalicoEngine(world()).decide_direction(flow, Direction.EGRESS).allowed


@pytest.mark.parametrize(
    ("rule", "port", "allowed"),
    [
        ({"source": {"ports": [1000]}, "protocol": "TCP"}, 80, False),
        ({"source": {"ports": ["49000:50000"]}, "protocol": "TCP"}, 80, True),
        ({"destination": {"notPorts": [80]}, "protocol": "TCP"}, 80, False),
        ({"destination": {"notPorts": [80]}, "protocol": "TCP"}, 81, True),
        ({"protocol": 6}, 80, True),
        ({"notProtocol": "TCP"}, 80, False),
    ],
)
def test_port_and_protocol_matching(rule, port, allowed):
    assert ingress(world(gnp("p", ingress=[{"action": "Allow"} | rule])), port).allowed is allowed


def test_icmp_code_and_negation():
    exact = gnp("p", ingress=[{"action": "Allow", "protocol": "ICMP", "icmp": {"type": 3, "code": 4}}])
    assert ingress(world(exact), 0, Protocol.ICMP, icmp_type=3, icmp_code=4).allowed
    assert not ingress(world(exact), 0, Protocol.ICMP, icmp_type=3, icmp_code=1).allowed
    negated = gnp("p", ingress=[{"action": "Allow", "protocol": "ICMP", "notICMP": {"type": 8}}])
    assert not ingress(world(negated), 0, Protocol.ICMP).allowed
    assert ingress(world(negated), 0, Protocol.ICMP, icmp_type=0).allowed
