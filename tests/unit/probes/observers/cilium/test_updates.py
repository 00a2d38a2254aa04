"""The clients of the global Service wait for each cluster's backends, unless waiting cannot change the result."""

from types import SimpleNamespace

import pytest

from meshproof.kube.errors import ProbeError
from meshproof.model.facts import LoadBalancingTrial
from meshproof.probes.observers.cilium import updates
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

LOCAL, REMOTE = "us-east-1", "us-east-2"
POD = ProbePod(LOCAL, "n1", "meshproof", "probe", on_host=False)


def trial(*served, direct=(LOCAL, REMOTE), failed=0):
    return LoadBalancingTrial(LOCAL, "n1", (), direct, tuple((region, 1) for region in served), failed)


@pytest.fixture
def observe(make_cluster, make_mesh, monkeypatch, fake_clock):
    """Return a function from the results of successive rounds, of which the last repeats, to the facts and rounds."""

    def run(*results):
        rounds = []

        def connect(*_):
            rounds.append(results[min(len(rounds), len(results) - 1)])
            if isinstance(rounds[-1], ProbeError):
                raise rounds[-1]
            return rounds[-1]

        service = SimpleNamespace(objects={LOCAL: [], REMOTE: []}, gaps=())
        monkeypatch.setattr(updates, "connect_to_service", connect)
        monkeypatch.setattr(updates, "cilium_objects", lambda *_: [])
        mesh = make_mesh(make_cluster(LOCAL))
        return updates.observe_updates(mesh, ProbeSet("run", "meshproof", "", (POD,)), service), len(rounds)

    return run


def test_a_late_backend_counts(observe):
    facts, rounds = observe(trial(failed=9), trial(LOCAL), trial(REMOTE))
    assert (facts.balance, rounds) == ((trial(LOCAL, REMOTE),), 3)


def test_a_missing_backend_is_waited_for(observe):
    facts, rounds = observe(trial(LOCAL))
    assert facts.balance[0].served_by == ((LOCAL, 1),)
    assert rounds > 10


def test_an_unreachable_cluster_is_not_waited_for(observe):
    assert observe(trial(LOCAL, direct=(LOCAL,), failed=3))[1] == 1


def test_a_lost_pod_leaves_a_gap_and_no_trial(observe):
    facts, _ = observe(trial(LOCAL), ProbeError("the pod is gone"))
    assert (facts.balance, [gap.node for gap in facts.gaps]) == ((), ["n1"])
