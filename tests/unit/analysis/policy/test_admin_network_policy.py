"""AdminNetworkPolicy and BaselineAdminNetworkPolicy in the evaluator, the solver, the checks and the linter."""

import json
from dataclasses import replace

import pytest

from meshproof.analysis.policy.conformance.closed_world import undeclared_flow_findings
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Flow, Protocol
from meshproof.analysis.policy.read import snapshot_of
from meshproof.model.cni import Cni
from meshproof.model.facts import PolicyObject
from meshproof.suites.policy.test_rules import test_selectors_are_satisfiable
from tests.topologies import vary
from tests.unit.analysis.policy.conformance import policy_world as world
from tests.unit.analysis.policy.test_lint import lint_texts
from tests.unit.analysis.policy.test_undeclared import (
    CALICO,
    CILIUM,
    EGRESS,
    KUBERNETES,
    PODS,
    document,
    policy,
    undeclared_with,
    world_with,
)

ALL = {"namespaces": {}}
VERSION = "policy.networking.k8s.io/v1alpha1"
ISOLATE, OPEN = policy("kubernetes"), policy("kubernetes", ingress=[{}])
SQL = {"portNumber": {"port": 26257}}


def anp(action, *ports, priority=5, name="guard", to=None):
    rule = {"action": action, **({"ports": list(ports)} if ports else {})}
    rules = {"egress": [{**rule, "to": [to]}]} if to else {"ingress": [{**rule, "from": [ALL]}]}
    return document(VERSION, "AdminNetworkPolicy", name, priority=priority, subject=ALL, **rules)


def banp(action, name="default"):
    return document(VERSION, "BaselineAdminNetworkPolicy", name, subject=ALL, ingress=anp(action)["spec"]["ingress"])


def decide(engine, *documents):
    decision = Evaluator(world_with(engine, *documents)).decide(Flow(*PODS, Protocol.TCP, 26257))
    return None if decision.unresolved else decision.allowed


def observed(*documents):
    objects = (
        PolicyObject(
            world.EAST, document["kind"], document["apiVersion"], "", document["metadata"]["name"], json.dumps(document)
        )
        for document in documents
    )
    return replace(world.policies(), objects=tuple(objects))


@pytest.mark.parametrize("engine", [CALICO, KUBERNETES])
@pytest.mark.parametrize(
    ("documents", "allowed"),
    [
        ([anp("Deny"), OPEN], False),
        ([anp("Allow", SQL), ISOLATE], True),
        ([anp("Pass"), ISOLATE], False),
        ([anp("Pass"), banp("Deny")], False),
        ([anp("Deny"), anp("Pass", priority=4, name="z")], True),
        ([banp("Deny"), OPEN], True),
        ([banp("Allow"), ISOLATE], False),
        ([anp("Deny", {"portRange": {"start": 80, "end": 26257}})], False),
        ([anp("Deny", {"portNumber": {"protocol": "UDP", "port": 26257}})], True),
        ([anp("Deny", to={"networks": ["::/0", "192.168.0.0/16"]})], False),
        ([anp("Deny", to={"networks": ["::/0"]})], True),
        ([anp("Pass", {"portNumber": {"port": 80}}, to={"futurePeer": {}})], False),
    ],
)
def test_precedence_and_matching(engine, documents, allowed):
    assert decide(engine, *documents) is allowed


@pytest.mark.parametrize(
    ("documents", "by_api", "by_calico"),
    [
        ([anp("Deny", to={"nodes": {}})], True, False),
        ([anp("Deny", {"namedPort": "grpc"})], False, None),
        ([anp("Allow", name="b"), anp("Deny", name="a")], None, False),
    ],
)
def test_engines_differ(documents, by_api, by_calico):
    assert [decide(engine, *documents) for engine in (KUBERNETES, CALICO, CILIUM)] == [by_api, by_calico, True]


@pytest.mark.parametrize("engine", [CALICO, KUBERNETES, CILIUM])
def test_undeclared_flows(engine):
    opened = undeclared_with(engine, anp("Allow", SQL))
    assert {excess.rule for excess in opened.excess} == (set() if engine is CILIUM else {"anp/guard/ingress/0"})
    too_wide = policy("kubernetes", ingress=[{"from": [{"namespaceSelector": {}}], "ports": [{"port": 22}]}])
    closed = undeclared_with(engine, too_wide, anp("Deny", {"portNumber": {"port": 22}}))
    assert bool(closed.excess) is (engine is CILIUM)
    assert not opened.unknown + closed.unknown


@pytest.mark.parametrize(
    ("tiers", "enforced"),
    [
        pytest.param([], [], id="3.28"),
        pytest.param(["adminnetworkpolicy"], ["anp/guard"], id="3.29"),
        pytest.param(["adminnetworkpolicy", "baselineadminnetworkpolicy"], ["anp/guard", "banp/default"], id="3.30"),
        pytest.param(["adminnetworkpolicy", "baselineadminnetworkpolicy", "kube-admin"], [], id="upgraded to 3.32"),
    ],
)
def test_calico_release_decides_enforcement(tiers, enforced):
    objects = (document("projectcalico.org/v3", "Tier", name, defaultAction="Pass") for name in tiers)
    policies = observed(anp("Deny", SQL), banp("Deny"), *objects)
    assert [policy.path for policy in snapshot_of(policies, world.PLAN).policies] == enforced
    assert sum(
        "only Calico" in remark for remark in test_selectors_are_satisfiable(world.PLAN, policies).remarks
    ) == 2 - len(enforced)


@pytest.mark.parametrize("probed", [False, True])
def test_unidentified_cni_must_be_seen_to_enforce(probed):
    deny = anp("Deny", to={"networks": ["0.0.0.0/0", "::/0"]})
    policies = observed(deny)
    policies = replace(policies, objects=tuple(replace(policies.objects[0], region=region) for region in world.REGIONS))
    facts = world.enforcement() if probed else replace(world.enforcement(), trials=())
    violations, gaps = undeclared_flow_findings(vary(world.PLAN, cni=Cni.NATIVE), policies, facts, EGRESS)
    assert not violations
    assert ["no probe shows" in gap.observed for gap in gaps] == ([] if probed else [True] * 3)


SQL_EGRESS = policy("kubernetes", egress=[{"ports": [{"port": 26257}]}])


@pytest.mark.parametrize(
    ("documents", "checks"),
    [
        ([anp("Pass", SQL), banp("Deny"), OPEN], []),
        ([anp("Accept")], ["invalid"]),
        ([anp("Deny", priority=1001)], ["invalid"]),
        ([banp("Pass", name="other")], ["invalid"] * 2),
        ([anp("Deny", {"portRange": {"start": 9, "end": 8}})], ["invalid"]),
        ([anp("Deny", {"port": 80})], ["unknown-field"]),
        ([anp("Deny", to={"networks": ["bad"]})], ["invalid"]),
        ([anp("Deny", to={**ALL, "nodes": {}})], ["invalid"]),
        ([anp("Deny", to={"domainNames": ["example.net"]})], ["invalid"]),
        ([anp("Deny"), anp("Allow", name="b")], ["same-priority"]),
        ([anp("Deny", SQL), anp("Deny", {"portNumber": {"protocol": "TCP", "port": 80}}, name="b")], []),
        ([anp("Deny"), anp("Allow", SQL, name="b", priority=6)], ["shadowed"]),
        ([anp("Deny"), policy("cilium", ingress=[{"fromEntities": ["all"]}])], ["unsupported"]),
        ([anp("Allow", to={"nodes": {}}), policy("calico")], ["unsupported"]),
        ([SQL_EGRESS, anp("Allow", {"portNumber": {"protocol": "UDP", "port": 53}}, to=ALL)], []),
        ([SQL_EGRESS, anp("Pass", to=ALL)], ["dns-blocked"]),
    ],
)
def test_lint(documents, checks):
    assert [finding.check for finding in lint_texts(*map(json.dumps, documents)).findings] == checks


def test_a_probe_that_a_network_policy_also_denies_shows_no_enforcement():
    policies = observed(anp("Deny", to={"networks": ["0.0.0.0/0", "::/0"]}))
    isolate = json.dumps(
        ISOLATE | {"metadata": {"name": "isolate", "namespace": "meshproof"}, "spec": {"podSelector": {}}}
    )
    both = (
        *policies.objects,
        PolicyObject("", "NetworkPolicy", ISOLATE["apiVersion"], "meshproof", "isolate", isolate),
    )
    policies = replace(
        policies, objects=tuple(replace(policy, region=name) for policy in both for name in world.REGIONS)
    )
    facts = world.enforcement()
    trials = tuple(trial for trial in facts.trials if facts.participants[trial.target].namespace == "meshproof")
    _, gaps = undeclared_flow_findings(
        vary(world.PLAN, cni=Cni.NATIVE), policies, replace(facts, trials=trials), EGRESS
    )
    assert ["no probe shows" in gap.observed for gap in gaps] == [True] * 3
