"""Detection and explanation of dead Calico rules."""

from collections.abc import Iterator
from dataclasses import replace
from ipaddress import IPv4Address, IPv6Address

import pytest

from meshproof.analysis.policy.calico.dead_rules import find_dead_calico_rules, policy_clusters
from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.model import (
    DeadRule,
    Endpoint,
    EndpointKind,
    Engine,
    EngineOptions,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
    Tier,
)
from meshproof.analysis.policy.selectors.label_index import bit_positions
from tests.unit.analysis.policy.vectors import dead_rule_vectors

PODS = tuple(
    Endpoint(
        name,
        EndpointKind.POD,
        IPv4Address(address),
        cluster,
        "db",
        labels={"app": name, "zone": zone},
        ports=(("sql", Protocol.TCP, 26257),),
    )
    for name, address, cluster, zone in (
        ("one", "10.0.0.1", "a", "east"),
        ("two", "10.0.0.2", "a", "east"),
        ("far", "10.1.0.1", "b", "west"),
    )
)


def gnp(name: str, **spec) -> Policy:
    return Policy("a", PolicyKind.GLOBAL_NETWORK_POLICY, name, ({"selector": 'app == "one"'} | spec,))


def find_dead(*policies: Policy, with_pods: bool = True, **fields) -> dict[str, DeadRule]:
    world = PolicySnapshot(Engine.CALICO, PODS if with_pods else (), policies, namespaces={("a", "db"): {}}, **fields)
    return {dead.rule: dead for dead in find_dead_calico_rules(world)}


def selected_pod_names(world: PolicySnapshot) -> Iterator[str]:
    """Yield the names of the pods that any policy selects."""
    engine = CalicoEngine(world)
    for cluster in policy_clusters(world):
        view = engine.view(cluster)
        for tier in view.tiers:
            for policy in tier.policies:
                resources = (view.resources[number] for number in bit_positions(view.selected(policy)))
                yield from (resource.name for resource in resources if isinstance(resource, Endpoint))


@pytest.mark.parametrize("vector", list(dead_rule_vectors(Engine.CALICO)), ids=lambda vector: vector.id)
def test_dead_rule_vectors(vector):
    expected = vector.fields["expect"]
    dead = find_dead_calico_rules(vector.world)
    assert [(found.rule, found.reason, found.by) for found in dead] == [
        (wanted["rule"], wanted["reason"], wanted.get("by", "")) for wanted in expected["dead"]
    ]
    assert all(found.explanation and found.cluster == "a" for found in dead)
    assert set(selected_pod_names(vector.world)) == set(expected["selected"])


def test_shadowed_by_union_of_two_rules():
    low, high = ({"protocol": "TCP", "destination": {"ports": [ports]}} for ports in ("1:1000", "1001:65535"))
    between = {"protocol": "TCP", "destination": {"ports": ["900:1100"]}, "source": {"nets": ["10.0.0.0/8"]}}
    dead = find_dead(
        gnp("p", ingress=[{"action": "Allow"} | low, {"action": "Deny"} | high, {"action": "Allow"} | between])
    )
    assert dead["gnp/p/ingress/2"].by == "gnp/p/ingress/0, gnp/p/ingress/1"


def test_shadowed_by_wider_selector():
    wide = {"action": "Allow", "source": {"selector": 'zone in {"east", "west"}'}}
    narrow = {"action": "Deny", "source": {"selector": 'zone == "west" && app == "far"'}}
    federated = EngineOptions(federation=True)
    assert find_dead(gnp("p", ingress=[wide, narrow]), options=federated)["gnp/p/ingress/1"].reason == "shadowed"
    assert not find_dead(gnp("p", ingress=[narrow, wide]), options=federated)


def test_reports_only_shadowing_without_inventory():
    everything = gnp("everything", order=1, selector="all()", ingress=[{"action": "Deny"}])
    later = gnp("later", order=2, ingress=[{"action": "Allow", "source": {"selector": 'app == "ghost"'}}])
    assert find_dead(everything, later, with_pods=False)["gnp/later/ingress/0"].by == "gnp/everything/ingress/0"
    assert not find_dead(later, with_pods=False)


def test_passed_packets_reach_next_tier():
    passing = {"action": "Pass", "source": {"selector": 'zone == "east"'}}
    first = gnp("sec.p", tier="sec", ingress=[passing])
    east, west = ({"action": "Allow", "source": {"selector": f'zone == "{zone}"'}} for zone in ("east", "west"))
    dead = find_dead(
        first, gnp("p", ingress=[east, west]), tiers=(Tier("a", "sec", 1),), options=EngineOptions(federation=True)
    )
    assert {rule: found.by for rule, found in dead.items()} == {"gnp/p/ingress/1": "tier/sec/end"}


def test_the_end_of_a_tier_denies_only_in_the_direction_of_its_policies():
    first = gnp("sec.p", tier="sec", types=["Egress"], egress=[{"action": "Allow"}])
    assert not find_dead(first, gnp("p", ingress=[{"action": "Allow"}]), tiers=(Tier("a", "sec", 1),))


def test_a_dead_policy_does_not_hide_the_next():
    assert len(find_dead(*(gnp(name, selector='app == "none"') for name in "ab"))) == 2


@pytest.mark.parametrize(
    ("ipv6", "deny", "allow", "dead"),
    [
        (None, {"ipVersion": 4}, {}, True),
        (IPv6Address("fd00::1"), {"ipVersion": 4}, {}, False),
        (IPv6Address("fd00::1"), {"ipVersion": 4}, {"ipVersion": 4}, True),
        (IPv6Address("fd00::1"), {}, {}, True),
    ],
)
def test_a_rule_is_shadowed_only_in_all_of_its_families(ipv6, deny, allow, dead):
    policy = gnp("p", ingress=[{"action": "Deny", **deny}, {"action": "Allow", **allow}])
    world = PolicySnapshot(
        Engine.CALICO, (replace(PODS[0], ipv6_address=ipv6),), (policy,), namespaces={("a", "db"): {}}
    )
    assert [rule.rule for rule in find_dead_calico_rules(world)] == ["gnp/p/ingress/1"] * dead


def test_rule_shadowed_on_some_endpoints_is_not_dead():
    first = gnp("first", order=1, ingress=[{"action": "Allow"}])
    both = gnp("both", order=2, selector="has(app)", ingress=[{"action": "Deny"}])
    assert not find_dead(first, both)


@pytest.mark.parametrize(
    "first",
    [
        {"source": {"notSelector": 'app == "two"'}},
        {"protocol": "TCP", "destination": {"ports": ["sql"]}},
        {"protocol": "TCP", "destination": {"notPorts": ["sql"]}},
        {"source": {"services": {"name": "s", "namespace": "db"}}},
        {"http": {"methods": ["GET"]}},
        {"source": {"notNets": ["0.0.0.0/0"]}},
        {"ipVersion": 6},
        {"protocol": "ICMP", "icmp": {"type": 8}},
        {"source": {"selector": "all()"}},
    ],
    ids=str,
)
def test_partial_match_does_not_shadow(first):
    dead = find_dead(gnp("p", ingress=[{"action": "Allow"} | first, {"action": "Deny"}]))
    assert "gnp/p/ingress/1" not in dead


def test_reports_policy_without_endpoints_once():
    dead = find_dead(gnp("p", selector='geography == "us-east-1"', ingress=[{"action": "Allow"}, {"action": "Deny"}]))
    assert dead["gnp/p"].reason == "selects-no-endpoints"
    assert dead["gnp/p"].explanation.endswith("no endpoint has the label geography")
    [remote] = find_dead(gnp("p", selector='app == "far"', ingress=[{"action": "Allow"}])).values()
    assert "only to the local cluster" in remote.explanation


def test_remote_peer_requires_federation():
    policy = gnp("p", ingress=[{"action": "Allow", "source": {"selector": 'zone == "west"'}}])
    dead = find_dead(policy)["gnp/p/ingress/0"]
    assert dead.reason == "no-matching-peers"
    assert "federation" in dead.explanation
    assert not find_dead(policy, options=EngineOptions(federation=True))


@pytest.mark.parametrize(
    ("policy", "rule", "reason"),
    [
        (gnp("p", selector='a == "1" && a == "2"', ingress=[{"action": "Allow"}]), "gnp/p", "unsatisfiable-selector"),
        (gnp("p", selector='a = "1"', ingress=[{"action": "Allow"}]), "gnp/p", "invalid"),
        (gnp("p", types=["Egress"], ingress=[{"action": "Allow"}]), "gnp/p/ingress/0", "direction-not-in-types"),
        (
            gnp("p", ingress=[{"action": "Allow", "ipVersion": 4, "source": {"nets": ["2001:db8::/32"]}}]),
            "gnp/p/ingress/0",
            "contradictory-ip-version",
        ),
        (
            gnp("p", ingress=[{"action": "Allow", "source": {"notNets": ["0.0.0.0/0"]}}]),
            "gnp/p/ingress/0",
            "contradictory-nets",
        ),
        (
            gnp("p", ingress=[{"action": "Allow", "protocol": "UDP", "destination": {"ports": ["sql"]}}]),
            "gnp/p/ingress/0",
            "named-port-undefined",
        ),
        (
            replace(gnp("p", ingress=[{"action": "Allow"}]), kind=PolicyKind.STAGED_GLOBAL_NETWORK_POLICY),
            "sgnp/p",
            "staged-not-enforced",
        ),
    ],
)
def test_reasons(policy, rule, reason):
    assert find_dead(policy)[rule].reason == reason


def test_kubernetes_rule_is_dead_only_if_all_expansions_are():
    peers = [{"podSelector": {"matchLabels": {"app": app}}} for app in ("two", "ghost")]
    spec = {"podSelector": {}, "ingress": [{"from": peers}, {"from": peers[1:]}]}
    policy = Policy("a", PolicyKind.KUBERNETES_NETWORK_POLICY, "k", (spec,), "db")
    assert list(find_dead(policy)) == ["knp/db/k/ingress/1"]
