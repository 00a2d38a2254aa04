"""Test how the simulated Cilium agent compiles policies, by version and settings."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.lab.cilium.policy.compiler import (
    EnforcedEndpoint,
    EnforcementMode,
    EnforcementSettings,
    PolicyIpcache,
    translate,
)
from meshproof.lab.cilium.policy.model import InvalidPolicyError, PolicySemantics, RuleDirection
from meshproof.lab.cilium.policy.parser import read_policy
from meshproof.lab.policy.table import FilterAction, PacketMatch

EAST, WEST = "crdb-cilium-eastus", "crdb-cilium-westus"
OLD, NEW = PolicySemantics(EAST, (1, 16), False), PolicySemantics(EAST, (1, 19), True)
CLIENT_PORT = [{"ports": [{"port": "26257", "protocol": "TCP"}]}]


def labels(app: str, cluster: str) -> tuple[str, ...]:
    return (
        f"k8s:app={app}",
        f"k8s:io.cilium.k8s.policy.cluster={cluster}",
        "k8s:io.kubernetes.pod.namespace=shop",
    )


DATABASE_IP, LOCAL_CLIENT, REMOTE_CLIENT, NODE = map(IPv4Address, ("10.10.0.5", "10.10.1.5", "10.11.0.5", "10.1.1.5"))
DATABASE = EnforcedEndpoint(DATABASE_IP, labels("cockroachdb", EAST), "lxc1", {("sql", "tcp"): 26257})
IPCACHE = PolicyIpcache(
    {
        DATABASE_IP: DATABASE.labels,
        LOCAL_CLIENT: labels("client", EAST),
        REMOTE_CLIENT: labels("client", WEST),
        NODE: ("reserved:remote-node",),
    }
)


def policy(**spec):
    return {"metadata": {"name": "p"}, "spec": {"endpointSelector": {"matchLabels": {"app": "cockroachdb"}}, **spec}}


def rules(obj, semantics=OLD, **settings):
    return translate([DATABASE], read_policy(obj, semantics), IPCACHE, EnforcementSettings(EAST, **settings))


def networks(*addresses):
    return frozenset(map(IPv4Network, addresses))


CLIENTS = [{"matchLabels": {"app": "client"}}]


def test_default_cluster_scope_of_peers():
    obj = policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": CLIENT_PORT}])
    ((old,), (new,)) = (rules(obj, semantics)[0].ingress.rules for semantics in (OLD, NEW))
    assert old.match.peers == networks(LOCAL_CLIENT, REMOTE_CLIENT)
    assert new.match.peers == networks(LOCAL_CLIENT)


def test_default_local_cluster_setting_since_1_18():
    settings = {"policy-default-local-cluster": "true"}
    assert not PolicySemantics.from_settings(EAST, (1, 17), settings).local_cluster
    assert PolicySemantics.from_settings(EAST, (1, 18), settings).local_cluster
    assert not PolicySemantics.from_settings(EAST, (1, 19), {}).local_cluster


def test_unselected_pod_has_no_rules():
    assert not rules({"metadata": {"name": "p"}, "spec": {"endpointSelector": {"matchLabels": {"app": "other"}}}})


def test_direction_without_rules_is_not_enforced():
    (pod,) = rules(policy(ingress=[{"fromEndpoints": CLIENTS}]))
    assert pod.ingress.default_action is FilterAction.DROP
    assert pod.egress is None


def test_empty_rule_denies_all():
    (pod,) = rules(policy(egress=[{}]))
    assert (pod.egress.rules, pod.egress.default_action) == ((), FilterAction.DROP)


def test_deny_rules_precede_allow_rules():
    (pod,) = rules(policy(ingress=[{"fromEndpoints": CLIENTS}], ingressDeny=[{"fromEntities": ["all"]}]))
    assert [rule.action for rule in pod.ingress.rules] == [FilterAction.DROP, FilterAction.ACCEPT]
    assert pod.ingress.rules[0].comment == "ccnp/p/ingressDeny/0"


def test_default_deny_opt_out_since_1_16():
    obj = policy(ingressDeny=[{"fromEntities": ["world"]}], enableDefaultDeny={"ingress": False})
    assert rules(obj)[0].ingress.default_action is FilterAction.ACCEPT
    assert rules(obj, PolicySemantics(EAST, (1, 15), False))[0].ingress.default_action is FilterAction.DROP


def test_cidr_excludes_pods_and_by_default_nodes():
    obj = policy(ingress=[{"fromCIDR": ["10.0.0.0/8"]}])
    (rule,) = rules(obj)[0].ingress.rules
    assert rule.match == PacketMatch(networks("10.0.0.0/8"), networks(DATABASE_IP, LOCAL_CLIENT, REMOTE_CLIENT, NODE))
    (rule,) = rules(obj, nodes_by_address=True)[0].ingress.rules
    assert rule.match.not_peers == networks(DATABASE_IP, LOCAL_CLIENT, REMOTE_CLIENT)


def test_port_without_protocol_matches_tcp_udp_sctp():
    (pod,) = rules(policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": [{"ports": [{"port": "26257"}]}]}]))
    assert [rule.match.protocol for rule in pod.ingress.rules] == ["tcp", "udp", "sctp"]


def test_port_ranges_since_1_16():
    ports = [{"ports": [{"port": "26257", "endPort": 26260, "protocol": "TCP"}]}]
    obj = policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": ports}])
    assert rules(obj)[0].ingress.rules[0].match.ports == ((26257, 26260),)
    assert rules(obj, PolicySemantics(EAST, (1, 15), False))[0].ingress.rules[0].match.ports == ((26257, 26257),)


def test_named_port_resolves_at_destination():
    def named(name):
        ports = [{"ports": [{"port": name, "protocol": "TCP"}]}]
        return rules(policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": ports}]))[0].ingress.rules

    assert named("sql")[0].match.ports == ((26257, 26257),)
    assert named("console") == ()


def test_enforcement_modes():
    obj = policy(ingress=[{"fromEndpoints": CLIENTS}])
    assert not rules(obj, mode=EnforcementMode.NEVER)
    (pod,) = rules(obj, mode=EnforcementMode.ALWAYS)
    assert pod.egress.default_action is FilterAction.DROP
    assert EnforcementSettings.from_settings(EAST, {"policy-audit-mode": "true"}).mode is EnforcementMode.NEVER


def test_warns_of_l7_rules_and_enforces_l4():
    ports = [{**CLIENT_PORT[0], "rules": {"http": [{"method": "GET"}]}}]
    (spec,) = read_policy(policy(ingress=[{"fromEndpoints": CLIENTS, "toPorts": ports}]), OLD)
    assert "rules" in spec.notes[0]
    assert spec.rules[0].ports[0].first == 26257
    assert spec.isolates == {RuleDirection.INGRESS}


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
    with pytest.raises(InvalidPolicyError, match=message):
        read_policy(policy(**spec), OLD)
