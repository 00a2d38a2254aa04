"""Tests that other teams' objects leave the policy facts, unless they affect the database."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from meshproof.analysis.policy.conformance.closed_world import evaluate_undeclared_flows
from meshproof.analysis.policy.conformance.scope import restrict_policies
from meshproof.model.facts import Gap, Policies, PolicyObject
from meshproof.model.fleet import Fleet
from meshproof.model.flows import DeclaredFlow
from meshproof.model.verdict import Outcome
from meshproof.storage.facts import read_facts
from meshproof.storage.serialization import from_json, to_json
from meshproof.suites.policy import test_rules as rules
from tests.trials.bench_tenants import add_tenants

pytestmark = pytest.mark.slow

RECORDINGS = Path(__file__).parents[3] / "recordings"
CALICO = "projectcalico.org/v3"
CONTRADICTION = {"matchExpressions": [{"key": "a", "operator": operator} for operator in ("Exists", "DoesNotExist")]}
calico_only = pytest.mark.parametrize("shared", ["real-calico"], indirect=True)


class SharedClusters:
    def __init__(self, folder):
        self.fleet = from_json(Fleet, (folder / "fleet.json").read_bytes())
        self.plan = self.fleet.plan
        self.facts = read_facts(folder / "facts/policies.json.gz", Policies)
        self.region = self.plan.regions[0].name
        self.database = self.plan.database.namespace(self.region)

    def adding(self, namespace, spec, kind="NetworkPolicy", version="networking.k8s.io/v1", labels=None):
        metadata = {"name": "added", "namespace": namespace, "labels": labels}
        document = json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
        added = PolicyObject(self.region, kind, version, namespace, "added", document)
        return restrict_policies(replace(self.facts, objects=(*self.facts.objects, added)), self.fleet)

    def undeclared_peers(self, facts):
        return " ".join(flows.peer for flows in evaluate_undeclared_flows(facts, self.plan, frozenset())[1].excess)


@pytest.fixture(scope="module", params=["real-calico", "real-cilium"])
def shared(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("scope") / "recording"
    add_tenants(RECORDINGS / request.param, folder, pods=120)
    return SharedClusters(folder)


def has_added(facts):
    return any(policy.name == "added" for policy in facts.objects)


def test_other_teams_become_one_remark(shared):
    facts = restrict_policies(shared.facts, shared.fleet)
    assert "team-" not in to_json(facts)
    assert restrict_policies(facts, shared.fleet) == facts
    verdict = rules.test_every_selector_matches_something(shared.plan, facts)
    assert verdict.outcome is Outcome.MET
    assert [f"8 in {shared.region}" in remark for remark in verdict.remarks] == [True]


@pytest.mark.parametrize("selector", [{"matchLabels": {"app": "scaled-to-zero"}}, CONTRADICTION])
def test_idle_policy_is_omitted_in_any_namespace(shared, selector):
    for namespace in ("default", "kube-system", shared.database):
        assert not has_added(shared.adding(namespace, {"podSelector": selector}))


def test_policy_that_isolates_the_mesh_is_kept(shared):
    for namespace in ("kube-system", shared.database, shared.fleet.probe_namespace):
        assert has_added(shared.adding(namespace, {"podSelector": {}}))


@calico_only
@pytest.mark.parametrize(
    ("selector", "kept"),
    [
        ("owner == 'team-1'", False),
        ("owner != 'team-1'", True),
        ("app starts with 'cock'", True),
        ("app == 'cockroachdb' && app == 'db'", True),
        ("not a selector", True),
    ],
)
def test_global_policy(shared, selector, kept):
    assert has_added(shared.adding("", {"selector": selector}, "GlobalNetworkPolicy", CALICO)) is kept


@pytest.mark.parametrize("shared", ["real-cilium"], indirect=True)
def test_admitted_team_is_represented_by_one_pod(shared):
    peer = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"owner": "team-1"}}}
    facts = shared.adding(shared.database, {"podSelector": {}, "ingress": [{"from": [peer]}]})
    assert sum((pod.region, pod.namespace) == (shared.region, "team-1") for pod in facts.endpoints) == 1
    assert "pod team-1/team-1-0-0" in shared.undeclared_peers(facts)


@calico_only
def test_pod_in_a_network_set_of_the_clients_is_found(shared):
    pod = shared.facts.endpoints[-1]
    spec = {"nets": [f"{pod.address}/32"]}
    assert not has_added(shared.adding("team-0", spec, "NetworkSet", CALICO, {"app": "other"}))
    facts = shared.adding("team-0", spec, "NetworkSet", CALICO, {"app": "cockroachdb-client"})
    assert f"pod {pod.namespace}/{pod.name}" in shared.undeclared_peers(facts)


@pytest.mark.parametrize("target", ["service/team-1/team-1-0", "team-1-0.team-1.svc.cluster.local"])
def test_flow_brings_both_ends_into_scope(shared, target):
    plan = replace(shared.plan, flows=(DeclaredFlow("web", "namespace/team-0", target, 80),))
    assert restrict_policies(shared.facts, replace(shared.fleet, plan=plan)).objects == shared.facts.objects


def test_unread_pods_leave_the_scope_unknown(shared):
    unread = replace(shared.facts, gaps=(Gap(shared.region, "pods", "timed out", ("endpoints",)),))
    verdict = rules.test_selectors_are_satisfiable(shared.plan, restrict_policies(unread, shared.fleet))
    assert verdict.outcome is Outcome.INCONCLUSIVE


@calico_only
def test_a_pod_on_the_host_network_does_not_represent_its_team(shared, monkeypatch):
    pod = next(
        endpoint
        for endpoint in shared.facts.endpoints
        if (endpoint.region, endpoint.namespace) == (shared.region, "team-1")
    )
    on_host = replace(pod, name="on-host", host_network=True)
    monkeypatch.setattr(shared, "facts", replace(shared.facts, endpoints=(on_host, *shared.facts.endpoints)))
    spec = {"selector": "all()", "ingress": [{"action": "Allow", "source": {"selector": "owner == 'team-1'"}}]}
    assert pod in shared.adding("", spec, "GlobalNetworkPolicy", CALICO).endpoints


@calico_only
def test_a_pod_with_a_port_that_a_rule_names_is_kept(shared, monkeypatch):
    pod = next(
        endpoint
        for endpoint in shared.facts.endpoints
        if (endpoint.region, endpoint.namespace) == (shared.region, "team-1")
    )
    pod = replace(pod, name="exporter", ports=(("exporter", "TCP", 9100),))
    monkeypatch.setattr(shared, "facts", replace(shared.facts, endpoints=(*shared.facts.endpoints, pod)))
    for port in ("exporter", "other"):
        facts = shared.adding(shared.database, {"podSelector": {}, "egress": [{"ports": [{"port": port}]}]})
        assert (pod in facts.endpoints) is (port == "exporter")
