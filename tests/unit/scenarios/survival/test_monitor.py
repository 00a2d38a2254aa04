"""Log collection and parsing of the agent's `watch` stream."""

import json
import subprocess
import sys
import threading
import time
from contextlib import closing
from types import SimpleNamespace

import pytest

from meshproof.kube.errors import ProbeError
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.probes.runtime.agent_client import COMMAND, ROUND_MARK, agent_program, framed
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.scenarios.survival.monitor import MonitorSamples, ProbeMonitor, WatchParser
from tests.unit.scenarios.survival.model import PLAN, REGIONS

EAST, CENTRE, WEST = REGIONS


class FakeCluster:
    """Lists a database pod, its DCS and an unrelated pod. One region's API and one DCS log are unavailable."""

    def __init__(self, region):
        self.region = region

    def items(self, path):
        if self.region == WEST:
            raise ProbeError("no answer")
        names = {"cockroachdb-0": "cockroachdb", "database-store-0": "database-store", "neighbour": "shop"}
        return [
            {
                "metadata": {"namespace": self.region, "name": name, "labels": {"app": app}},
                "spec": {"containers": [{"name": "sidecar"}, {"name": "cockroachdb"}]},
            }
            for name, app in names.items()
        ]

    def text(self, path, *, container, tailLines):  # noqa: N803 - the API's parameter name
        if "store" in path and self.region == CENTRE:
            raise ProbeError("container not started")
        return f"{path} {container}"


def test_collects_logs_of_database_and_dependencies():
    handles = tuple(ClusterHandle(region, "", region) for region in REGIONS)
    with closing(Clusters(Fleet(PLAN, "double", handles, frozenset()), "run")) as mesh:
        mesh.cluster = FakeCluster
        results = ProbeMonitor(mesh, ProbeSet("run", "meshproof", "never", ()), None).logs()
    assert {pod: str(text) for pod, text in results.items()} == {
        f"{EAST}.cockroachdb-0": f"/api/v1/namespaces/{EAST}/pods/cockroachdb-0/log cockroachdb",
        f"{EAST}.database-store-0": f"/api/v1/namespaces/{EAST}/pods/database-store-0/log cockroachdb",
        f"{CENTRE}.cockroachdb-0": f"/api/v1/namespaces/{CENTRE}/pods/cockroachdb-0/log cockroachdb",
        f"{CENTRE}.database-store-0": "container not started",
        WEST: "no answer",
    }


@pytest.fixture
def stopped():
    return threading.Event()


def test_converts_to_runner_clock(stopped):
    samples = MonitorSamples()
    rounds = WatchParser("east", ["centre", "west"], [], stopped, samples)
    before = time.monotonic()
    text = ROUND_MARK + b'[1, 1000.0, 1000.5, [true, false], [], 0, ["stalled", "flowing"]]\n'
    assert rounds(text[:20]) == b""
    assert samples.paths == []
    assert rounds(text[20:]) == b""
    assert [(path.source, path.target, path.answered) for path in samples.paths] == [
        ("east", "centre", True),
        ("east", "west", False),
    ]
    assert [path.held for path in samples.paths] == ["stalled", "flowing"]
    assert before - 0.5 <= samples.paths[0].at <= time.monotonic() - 0.5


def test_dns_and_tcp_samples_share_timestamp(stopped):
    samples = MonitorSamples()
    rounds = WatchParser("east", ["west"], ["east", "centre", "west"], stopped, samples)
    rounds(ROUND_MARK + b'[1, 5.0, 5.5, [true], ["NOERROR 10.0.0.1 10.0.0.2", "NXDOMAIN", ""]]\n')
    rounds(ROUND_MARK + b"[2, 6.0, 6.5, [true], []]\n")
    assert [(name.remote, name.code, name.addresses) for name in samples.names] == [
        ("east", "NOERROR", 2),
        ("centre", "NXDOMAIN", 0),
        ("west", "", 0),
    ]
    assert {name.at for name in samples.names} == {samples.paths[0].at}


def test_sends_stop_once(stopped):
    rounds = WatchParser("east", [], [], stopped, MonitorSamples())
    stopped.set()
    assert rounds(ROUND_MARK + b"[1, 1, 1, [], []]\n") == b"enough\n"
    assert rounds(ROUND_MARK + b"[2, 2, 2, [], []]\n") == b""


def test_resends_stop_to_replacement_agent(stopped):
    rounds = WatchParser("east", [], [], stopped, MonitorSamples())
    stopped.set()
    assert rounds(ROUND_MARK + b"[7, 1, 1, [], []]\n" + ROUND_MARK + b"[8, 2") == b"enough\n"
    assert rounds(ROUND_MARK + b"[1, 3, 3, [], []]\n") == b"enough\n"


def test_agent_streams_until_stopped():
    operation = (
        b'{"op": "watch", "targets": [["127.0.0.1", 9, "nobody"]], "interval": 0.01, "timeout": 0.2,'
        b' "names": [["127.0.0.1", 9, "cockroachdb.east"]], "dns_every": 2, "sinks": [9]}'
    )
    plan = b'{"deadline": 20, "control": null, "operations": [' + operation + b"]}"
    with subprocess.Popen(
        [sys.executable, *COMMAND[1:]], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as agent:
        assert agent.stdin is not None
        assert agent.stdout is not None
        agent.stdin.write(agent_program() + framed(plan))
        agent.stdin.flush()
        rounds = [agent.stdout.readline() for _ in range(3)]
        rest, _ = agent.communicate(b"enough\n", timeout=20)
    assert all(line.startswith(ROUND_MARK) for line in rounds)
    results = [json.loads(line.removeprefix(ROUND_MARK)) for line in rounds]
    assert [(number, answered, names) for number, _, _, answered, names, *_ in results] == [
        (1, [False], [""]),
        (2, [False], []),
        (3, [False], [""]),
    ]
    assert b"RESULT" in rest


def test_marks_samples_that_the_agent_or_the_stream_held_up(monkeypatch):
    monkeypatch.setattr(
        "meshproof.scenarios.survival.monitor.time", SimpleNamespace(monotonic=iter([101, 105, 110]).__next__)
    )
    samples = MonitorSamples()
    rounds = WatchParser("east", ["west"], [], threading.Event(), samples)
    for line in (b"[1, 1, 1, [true], [], 0]", b"[2, 2, 2, [true], [], 0]", b"[3, 10, 10, [true], [], 4]"):
        rounds(ROUND_MARK + line + b"\n")
    assert [sample.delayed for sample in samples.paths] == [None, (102, 105), (106, 110)]


def test_the_logs_of_an_attached_database_are_not_read():
    handles = tuple(ClusterHandle(region, "", region) for region in REGIONS)
    with closing(Clusters(Fleet(PLAN, "attach", handles, frozenset()), "run")) as clusters:
        clusters.cluster = FakeCluster
        assert ProbeMonitor(clusters, ProbeSet("run", "meshproof", "never", ()), None).logs() == {}
