"""Scheduling and permission checks of the node drain scenario."""

from types import SimpleNamespace

import pytest

from meshproof.probes import preflight
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.node_drain import NodeDrain

TAINTS = [{"key": "dedicated", "effect": "NoSchedule"}, {"key": "node.kubernetes.io/unschedulable"}]


class Cluster:
    """Has one tainted, cordoned node and schedules every pod on the other."""

    region = "east"

    def items(self, path):
        assert path == "/api/v1/nodes"
        return [{"spec": {"taints": TAINTS}}, {"spec": {}}]

    def get(self, path):
        assert path == "/api/v1/namespaces/meshproof/pods/probe-1"
        return {"spec": {"nodeName": "east-2"}}


class Churn:
    """Records its calls."""

    def __init__(self):
        self.specs, self.missed = [], []

    def start(self, region, node, **spec):
        self.specs.append(spec)
        return ProbePod(region, node, "meshproof", "probe-1", on_host=False)

    def record_gap(self, *gap):
        self.missed.append(gap)


@pytest.fixture
def churn():
    return Churn()


@pytest.fixture
def drain(churn):
    return NodeDrain(SimpleNamespace(cluster=lambda _region: Cluster()), churn, disruptor=None)


def test_tolerates_custom_taints_but_not_cordon(drain, churn):
    assert drain.schedule("east").node == "east-2"
    assert churn.specs == [{"tolerations": [{"key": "dedicated", "operator": "Exists"}], "affinity": {}}]


def test_records_missing_permission(drain, churn, monkeypatch):
    monkeypatch.setattr(preflight, "_allowed", lambda _cluster, rule: rule.resource != "nodes")
    assert not drain.is_allowed(ProbePod("east", "east-1", "meshproof", "probe-2", on_host=False))
    ((region, subject, reason),) = churn.missed
    assert (region, subject) == ("east", "east-1, drained")
    assert "patch nodes/east-1 at the cluster scope" in reason
