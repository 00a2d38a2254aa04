"""Test how the simulated Cilium agent compiles policies, by version and settings."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

import pytest

from lab.cilium.policy.known import Known
from lab.cilium.policy.model import Dialect, Direction, PolicyError
from lab.cilium.policy.reading import read_policy
from lab.cilium.policy.translation import LocalPod, Mode, Settings, translate
from lab.policy.rules import Action, Match

EAST, WEST = "crdb-cilium-eastus", "crdb-cilium-westus"
OLD, NEW = Dialect(EAST, (1, 16), False), Dialect(EAST, (1, 19), True)
CLIENT_PORT = [{"ports": [{"port": "26257", "protocol": "TCP"}]}]


def labels(app: str, cluster: str) -> tuple[str, ...]:
    return (
        f"k8s:app={app}",
        f"k8s:io.cilium.k8s.policy.cluster={cluster}",
        "k8s:io.kubernetes.pod.namespace=shop",
    )


OWN, NEAR, FAR, NODE = map(IPv4Address, ("10.10.0.5", "10.10.1.5", "10.11.0.5", "10.1.1.5"))
DATABASE = LocalPod(OWN, labels("cockroachdb", EAST), "lxc1", {("sql", "tcp"): 26257})
KNOWN = Known(
    {
        OWN: DATABASE.labels,
        NEAR: labels("client", EAST),
        FAR: labels("client", WEST),
        NODE: ("reserved:remote-node",),
    }
)


def policy(**spec):
    return {"metadata": {"name": "p"}, "spec": {"endpointSelector": {"matchLabels": {"app": "cockroachdb"}}, **spec}}


def rules(obj, semantics=OLD, **settings):
    return translate([DATABASE], read_policy(obj, semantics), KNOWN, Settings(EAST, **settings))


def networks(*addresses):
    return frozenset(map(IPv4Network, addresses))


CLIENTS = [{"matchLabels": {"app": "client"}}]


def test_default_cluster_scope_of_peers():
    obj = policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": CLIENT_PORT}])
    ((old,), (new,)) = (rules(obj, semantics)[0].ingress.rules for semantics in (OLD, NEW))
    assert old.match.peers == networks(NEAR, FAR)
    assert new.match.peers == networks(NEAR)


def test_default_local_cluster_setting_since_1_18():
    settings = {"policy-default-local-cluster": "true"}
    assert not Dialect.of_settings(EAST, (1, 17), settings).local_cluster
    assert Dialect.of_settings(EAST, (1, 18), settings).local_cluster
    assert not Dialect.of_settings(EAST, (1, 19), {}).local_cluster


def test_unselected_pod_has_no_rules():
    assert not rules({"metadata": {"name": "p"}, "spec": {"endpointSelector": {"matchLabels": {"app": "other"}}}})


def test_direction_without_rules_is_not_enforced():
    (pod,) = rules(policy(ingress=[{"fromEndpoints": CLIENTS}]))
    assert pod.ingress.otherwise is Action.DROP
    assert pod.egress is None


def test_empty_rule_denies_all():
    (pod,) = rules(policy(egress=[{}]))
    assert (pod.egress.rules, pod.egress.otherwise) == ((), Action.DROP)


def test_deny_rules_precede_allow_rules():
    (pod,) = rules(policy(ingress=[{"fromEndpoints": CLIENTS}], ingressDeny=[{"fromEntities": ["all"]}]))
    assert [rule.action for rule in pod.ingress.rules] == [Action.DROP, Action.ACCEPT]
    assert pod.ingress.rules[0].comment == "ccnp/p/ingressDeny/0"


def test_default_deny_opt_out_since_1_16():
    obj = policy(ingressDeny=[{"fromEntities": ["world"]}], enableDefaultDeny={"ingress": False})
    assert rules(obj)[0].ingress.otherwise is Action.ACCEPT
    assert rules(obj, Dialect(EAST, (1, 15), False))[0].ingress.otherwise is Action.DROP


def test_cidr_excludes_pods_and_by_default_nodes():
    obj = policy(ingress=[{"fromCIDR": ["10.0.0.0/8"]}])
    (rule,) = rules(obj)[0].ingress.rules
    assert rule.match == Match(networks("10.0.0.0/8"), networks(OWN, NEAR, FAR, NODE))
    (rule,) = rules(obj, nodes_by_address=True)[0].ingress.rules
    assert rule.match.not_peers == networks(OWN, NEAR, FAR)


def test_port_without_protocol_matches_tcp_udp_sctp():
    (pod,) = rules(policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": [{"ports": [{"port": "26257"}]}]}]))
    assert [rule.match.protocol for rule in pod.ingress.rules] == ["tcp", "udp", "sctp"]


def test_port_ranges_since_1_16():
    ports = [{"ports": [{"port": "26257", "endPort": 26260, "protocol": "TCP"}]}]
    obj = policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": ports}])
    assert rules(obj)[0].ingress.rules[0].match.ports == ((26257, 26260),)
    assert rules(obj, Dialect(EAST, (1, 15), False))[0].ingress.rules[0].match.ports == ((26257, 26257),)


def test_named_port_resolves_at_destination():
    def named(name):
        ports = [{"ports": [{"port": name, "protocol": "TCP"}]}]
        return rules(policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": ports}]))[0].ingress.rules

    assert named("sql")[0].match.ports == ((26257, 26257),)
    assert named("console") == ()


def test_enforcement_modes():
    obj = policy(ingress=[{"fromEndpoints": CLIENTS}])
    assert not rules(obj, mode=Mode.NEVER)
    (pod,) = rules(obj, mode=Mode.ALWAYS)
    assert pod.egress.otherwise is Action.DROP
    assert Settings.of(EAST, {"policy-audit-mode": "true"}).mode is Mode.NEVER


def test_warns_of_l7_rules_and_enforces_l4():
    ports = [{**CLIENT_PORT[0], "rules": {"http": [{"method": "GET"}]}}]
    (spec,) = read_policy(policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": ports}]), OLD)
    assert "rules" in spec.notes[0]
    assert spec.rules[0].ports[0].first == 26257
    assert spec.isolates == {Direction.INGRESS}


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"ingress": [{"fromEndpoints": CLIENTS, "fromCIDR": ["10.0.0.0/8"]}]}, "several kinds"),
        ({"ingress": [{"fromEntities": ["everybody"]}]}, "unknown entity 'everybody'"),
        ({"ingress": [{"toPorts": CLIENT_PORT, "icmps": [{"fields": [{"type": 8}]}]}]}, "both toPorts and icmps"),
        (
            {"ingress": [{"fromCIDRSet": [{"cidr": "10.0.0.0/16", "except": ["10.1.0.0/24"]}]}]},
            "CIDR outside 10.0.0.0/16",
        ),
        ({"egress": [{"toPorts": [{"ports": [{"port": "1"}] * 41}]}]}, "more than 40"),
        (
            {"ingress": [{"fromEndpoints": [{"matchExpressions": [{"key": "a", "operator": "Is"}]}]}]},
            "invalid match expression",
        ),
    ],
)
def test_rejects_invalid_policy(spec, message):
    with pytest.raises(PolicyError, match=message):
        read_policy(policy(**spec), OLD)
