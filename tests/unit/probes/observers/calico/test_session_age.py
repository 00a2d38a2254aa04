"""A session is flapping only if it keeps restarting while both daemons run."""

import time
from datetime import datetime, timedelta

import pytest

from meshproof.analysis.parsers.bird import parse_clock
from meshproof.probes.observers.calico import routing
from tests.unit.probes.observers.test_observers import BIRD, EMPTY, calico_node

MIDNIGHT = datetime.fromisoformat("2026-03-01 00:00:00")
LONG_AGO = -9000


def status(now, started):
    return f"Current server time is {at(now):%F %T}\nLast reboot on {at(started):%F %T}\n"


def at(seconds):
    return MIDNIGHT + timedelta(seconds=seconds)


@pytest.mark.parametrize(
    ("established", "peer_starts", "restarts", "watched"),
    [
        pytest.param([-3000], [LONG_AGO], 0, False, id="old"),
        pytest.param([-5, 5, 15], [-30], 0, False, id="new peer"),
        pytest.param([-5], [LONG_AGO], 0, True, id="one restart"),
        pytest.param([-5, 20], [LONG_AGO], 1, True, id="two restarts"),
        pytest.param([-5, 10, 20], [LONG_AGO, 9], 0, True, id="rollout meanwhile"),
        pytest.param(range(-5, 200, 25), [LONG_AGO], 2, True, id="every 25 s"),
        pytest.param(range(-5, 200), [LONG_AGO], 2, True, id="every second"),
    ],
)
def test_counts_restarts(established, peer_starts, restarts, watched, make_mesh, make_cluster, monkeypatch):
    pods = [calico_node("a", "n1"), calico_node("b", "n2")]
    pods[1]["status"]["podIP"] = "10.0.1.10"
    slept, calls = [], []
    monkeypatch.setattr(time, "sleep", slept.append)

    def birdcl(_cluster, pod, *_):
        calls.append(pod)
        now = sum(slept)
        started = max(start for start in peer_starts if start <= now) if pod["metadata"]["name"] == "b" else LONG_AGO
        text = BIRD.replace("09:14:09", f"{at(max(start for start in established if start <= now)):%T}")
        return text.replace(routing.SEPARATOR, f"{routing.STATUS_SEPARATOR}\n{status(now, started)}{routing.SEPARATOR}")

    monkeypatch.setattr(routing, "_run_birdcl", birdcl)
    facts = routing.observe_routing(make_mesh(make_cluster("us-east-1", {"/api/v1/pods": pods})), EMPTY)
    assert facts.sessions[0].restarts == restarts
    assert (len(calls) > len(pods)) is watched


@pytest.mark.parametrize(
    ("since", "age"),
    [("00:00:04.500", 5.5), ("23:59:50", 20), ("00:00:11", 0), ("2026-02-28 23:59:00", 70), ("2026-02-20", None)],
)
def test_age_in_each_time_format(since, age):
    assert parse_clock(status(10, LONG_AGO)).age(since) == age
