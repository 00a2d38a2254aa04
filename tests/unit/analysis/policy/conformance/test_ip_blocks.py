"""A namespaced NetworkPolicy that lists remote pods by address, as on lab:kubeadm."""

import json
from dataclasses import replace

import pytest

from meshproof.model.cni import Cni
from meshproof.model.facts import PolicyObject
from meshproof.model.verdict import Outcome
from meshproof.suites.policy.test_allowed import test_database_pods_reach_peers_and_dependencies
from meshproof.suites.policy.test_rules import test_every_selector_matches_something
from tests.topologies import vary
from tests.unit.analysis.policy.conformance import policy_world as world

TESTS = world.PARTICIPANTS[world.role(world.EAST)].namespace
PLAN = vary(world.PLAN, cni=Cni.NATIVE, policy=replace(world.PLAN.policy, namespace=TESTS))


def facts(copied_to=TESTS, app="cockroachdb"):
    base = world.policies()
    members = [pod for pod in base.endpoints if pod.name.startswith("cockroachdb")]

    def policy(region, namespace, app):
        peers = [
            {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "cockroachdb"}}},
            *({"ipBlock": {"cidr": f"{pod.address}/32"}} for pod in members if pod.region != region),
        ]
        document = {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "database", "namespace": namespace},
            "spec": {"podSelector": {"matchLabels": {"app": app}}, "ingress": [{"from": peers}]},
        }
        return PolicyObject(
            region, "NetworkPolicy", document["apiVersion"], namespace, "database", json.dumps(document)
        )

    originals = {policy(pod.region, pod.namespace, "cockroachdb") for pod in members}
    return replace(
        base, objects=(*originals, *(policy(region, copied_to, app) for region in world.REGIONS)), remotes=()
    )


@pytest.mark.parametrize(
    ("copy", "outcome"),
    [({}, Outcome.MET), ({"app": "typo"}, Outcome.VIOLATED), ({"copied_to": "default"}, Outcome.VIOLATED)],
)
def test_only_test_namespace_copy_may_select_nothing(copy, outcome):
    assert test_every_selector_matches_something(PLAN, facts(**copy)).outcome is outcome


def test_unlisted_test_pods_are_inconclusive():
    def crosses(trial):
        return world.PARTICIPANTS[trial.source].region != world.PARTICIPANTS[trial.target].region

    dropped = world.change(world.enforcement(), "trials", crosses, outcome=world.ProbeOutcome.DROPPED, received=False)

    assert test_database_pods_reach_peers_and_dependencies(PLAN, facts(), world.enforcement()).outcome is Outcome.MET
    assert test_database_pods_reach_peers_and_dependencies(PLAN, facts(), dropped).outcome is Outcome.INCONCLUSIVE
