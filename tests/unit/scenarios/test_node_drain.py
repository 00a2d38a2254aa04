"""The scheduler is left to find a place, and a missing right is told before anything is done."""

from types import SimpleNamespace

import pytest

from probes.runtime import preflight
from probes.runtime.probe_pods import ProbePod
from scenarios.node_drain import Drain

TAINTS = [{"key": "dedicated", "effect": "NoSchedule"}, {"key": "node.kubernetes.io/unschedulable"}]


class Cluster:
    """One with a tainted node that is cordoned; everything runs on the other."""

    region = "east"

    def items(self, path):
        assert path == "/api/v1/nodes"
        return [{"spec": {"taints": TAINTS}}, {"spec": {}}]

    def get(self, path):
        assert path == "/api/v1/namespaces/meshproof/pods/probe-1"
        return {"spec": {"nodeName": "east-2"}}


class Churn:
    """Notes what is asked of it."""

    def __init__(self):
        self.specs, self.missed = [], []

    def start(self, region, node, **spec):
        self.specs.append(spec)
        return ProbePod(region, node, "meshproof", "probe-1", on_host=False)

    def miss(self, *told):
        self.missed.append(told)


@pytest.fixture
def churn():
    return Churn()


@pytest.fixture
def drain(churn):
    return Drain(SimpleNamespace(cluster=lambda _region: Cluster()), churn)


def test_a_pod_in_its_place_bears_the_taints_of_nodes_but_not_of_a_cordoned_one(drain, churn):
    assert drain.place("east").node == "east-2"
    assert churn.specs == [{"tolerations": [{"key": "dedicated", "operator": "Exists"}], "affinity": {}}]


def test_without_the_rights_it_is_said_what_is_missing(drain, churn, monkeypatch):
    monkeypatch.setattr(preflight, "_allowed", lambda _cluster, rule: rule.resource != "nodes")
    assert not drain.is_allowed(ProbePod("east", "east-1", "meshproof", "probe-2", on_host=False))
    ((region, subject, reason),) = churn.missed
    assert (region, subject) == ("east", "east-1, drained")
    assert "patch nodes/east-1 at the cluster scope" in reason
