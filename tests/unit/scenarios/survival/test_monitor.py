"""What a watching agent tells is put on the runner's clock, whole lines only, and it is told when it is over."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from contextlib import closing

import pytest

from analysis.core.fleet import ClusterHandle, Fleet
from kube.errors import ProbeError
from probes.runtime.agent_client import COMMAND, ROUND_MARK, agent_program, framed
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet
from scenarios.survival.monitor import ProbeLookout, Rounds, Seen
from tests.unit.scenarios.survival.double import PLAN, REGIONS, MemoryDatabase

EAST, CENTRE, WEST = REGIONS


class ListedPods:
    """A cluster with a database, its store and a neighbour. One region is silent, and one store has not begun."""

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

    def text(self, path, *, container, tailLines):  # noqa: N803 - as the API calls it
        if "store" in path and self.region == CENTRE:
            raise ProbeError("has not begun")
        return f"{path} {container}"


def test_the_database_and_what_it_depends_on_are_heard_wherever_they_can_be():
    handles = tuple(ClusterHandle(region, "", region) for region in REGIONS)
    with closing(Mesh(Fleet(PLAN, "double", handles, frozenset()), "run")) as mesh:
        mesh.cluster = ListedPods
        told = ProbeLookout(mesh, ProbeSet("run", "meshproof", "never", ()), MemoryDatabase()).logs()
    assert {pod: str(said) for pod, said in told.items()} == {
        f"{EAST}.cockroachdb-0": f"/api/v1/namespaces/{EAST}/pods/cockroachdb-0/log cockroachdb",
        f"{EAST}.database-store-0": f"/api/v1/namespaces/{EAST}/pods/database-store-0/log cockroachdb",
        f"{CENTRE}.cockroachdb-0": f"/api/v1/namespaces/{CENTRE}/pods/cockroachdb-0/log cockroachdb",
        f"{CENTRE}.database-store-0": "has not begun",
        WEST: "no answer",
    }


@pytest.fixture
def over():
    return threading.Event()


def test_rounds_are_put_on_the_runners_clock(over):
    seen = Seen()
    rounds = Rounds("east", ["centre", "west"], [], over, seen)
    before = time.monotonic()
    said = ROUND_MARK + b"[1, 1000.0, 1000.5, [true, false], []]\n"
    assert rounds(said[:20]) == b""
    assert seen.paths == []
    assert rounds(said[20:]) == b""
    assert [(path.source, path.target, path.answered) for path in seen.paths] == [
        ("east", "centre", True),
        ("east", "west", False),
    ]
    assert before - 0.5 <= seen.paths[0].at <= time.monotonic() - 0.5


def test_names_are_on_the_same_clock_as_paths(over):
    seen = Seen()
    rounds = Rounds("east", ["west"], ["east", "centre", "west"], over, seen)
    rounds(ROUND_MARK + b'[1, 5.0, 5.5, [true], ["NOERROR 10.0.0.1 10.0.0.2", "NXDOMAIN", ""]]\n')
    rounds(ROUND_MARK + b"[2, 6.0, 6.5, [true], []]\n")
    assert [(name.remote, name.code, name.addresses) for name in seen.names] == [
        ("east", "NOERROR", 2),
        ("centre", "NXDOMAIN", 0),
        ("west", "", 0),
    ]
    assert {name.at for name in seen.names} == {seen.paths[0].at}


def test_the_agent_is_told_once_that_it_is_over(over):
    rounds = Rounds("east", [], [], over, Seen())
    over.set()
    assert rounds(ROUND_MARK + b"[1, 1, 1, [], []]\n") == b"enough\n"
    assert rounds(ROUND_MARK + b"[2, 2, 2, [], []]\n") == b""


def test_an_agent_that_takes_the_place_of_one_whose_stream_broke_is_told_too(over):
    rounds = Rounds("east", [], [], over, Seen())
    over.set()
    assert rounds(ROUND_MARK + b"[7, 1, 1, [], []]\n" + ROUND_MARK + b"[8, 2") == b"enough\n"
    assert rounds(ROUND_MARK + b"[1, 3, 3, [], []]\n") == b"enough\n"


def test_an_agent_tells_rounds_until_it_is_told_to_stop():
    operation = (
        b'{"op": "watch", "targets": [["127.0.0.1", 9, "nobody"]], "interval": 0.01, "timeout": 0.2,'
        b' "names": [["127.0.0.1", 9, "cockroachdb.east"]], "dns_every": 2}'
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
    told = [json.loads(line.removeprefix(ROUND_MARK)) for line in rounds]
    assert [(number, answered, names) for number, _, _, answered, names in told] == [
        (1, [False], [""]),
        (2, [False], []),
        (3, [False], [""]),
    ]
    assert b"RESULT" in rest
