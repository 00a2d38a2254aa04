"""The agent's port listeners, port scan and held connections."""

import json
import secrets
import subprocess
import sys
from types import SimpleNamespace

import pytest

from meshproof.kube.exec import ExecResult
from meshproof.probes.agent import port_scan
from meshproof.probes.runtime.agent_client import COMMAND, ROUND_MARK, agent_program, framed, read_result

pytestmark = pytest.mark.slow


@pytest.fixture
def port_listeners(pod):
    """TCP and UDP listeners on free loopback ports."""
    name = f"ports-{secrets.token_hex(6)}"
    operation = {"op": "listen_ports", "name": name, "identity": "east/alpha", "address": "127.0.0.1", "lifetime": 30}
    opened = pod.run({**operation, "tcp": [0], "udp": [0]}).operations[0]
    yield {"name": name, "tcp": opened["ports"]["tcp"][0], "udp": opened["ports"]["udp"][0]}
    pod.run({"op": "stop", "name": name})


def take_counters(pod, port_listeners):
    return pod.run({"op": "take_counters", "name": port_listeners["name"]}).operations[0]["seen"]


def test_take_counters_reports_and_resets(pod, port_listeners):
    (row,) = pod.probe("tcp", ["127.0.0.1", port_listeners["tcp"], "east/alpha"])
    assert row["outcome"] == "open"
    assert take_counters(pod, port_listeners)["tcp"] == {f"{port_listeners['tcp']} 127.0.0.1": 1}
    assert take_counters(pod, port_listeners)["tcp"] == {}


@pytest.mark.parametrize("kind", ["udp", "udp-fragments"])
def test_datagrams_are_counted_by_mark(pod, port_listeners, kind):
    mark = secrets.token_hex(8)
    (row,) = pod.probe(kind, ["127.0.0.1", port_listeners["udp"], "east/alpha"], mark=mark)
    assert row["outcome"] == "open"
    assert take_counters(pod, port_listeners)["udp"] == {f"{mark} 0": 1}


def test_reports_unavailable_port(pod, port_listeners):
    name = f"ports-{secrets.token_hex(6)}"
    operation = {"op": "listen_ports", "name": name, "identity": "east/beta", "address": "127.0.0.1", "lifetime": 30}
    opened = pod.run({**operation, "tcp": [port_listeners["tcp"], 0]}).operations[0]
    try:
        assert opened["failed"] == {f"tcp {port_listeners['tcp']}": "Address already in use"}
        assert len(opened["ports"]["tcp"]) == 1
    finally:
        pod.run({"op": "stop", "name": name})


def test_scan_reports_open_and_refused_ports(pod, port_listeners):
    port = port_listeners["tcp"]
    operation = {"op": "port_scan", "address": "127.0.0.1", "timeout": 1.0, "rate": 5000}
    result = pod.run({**operation, "ports": [[port - 40, port + 40]]}).operations[0]
    assert result["reached"] == list(range(port - 40, port + 41))
    assert result["undecided"] == []
    assert port in result["accepted"]


def test_scan_is_paced_and_leaves_late_ports_undecided(monkeypatch):
    pauses = []
    monkeypatch.setattr(port_scan, "time", SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append))
    result = port_scan.port_scan({"address": "127.0.0.1", "ports": [(1, 20)], "timeout": 1.0, "rate": 4}, deadline=2)
    assert result["undecided"][-12:] == list(range(9, 21))
    assert result["reached"]


def test_hold_runs_until_stdin_line(listeners):
    operation = {
        "op": "hold",
        "target": ["127.0.0.1", listeners["sink"], "east/alpha"],
        "interval": 0.02,
        "seconds": 20,
    }
    plan = json.dumps({"deadline": 20, "control": None, "operations": [operation]}).encode()
    with subprocess.Popen(
        [sys.executable, *COMMAND[1:]], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as agent:
        agent.stdin.write(agent_program() + framed(plan))
        stdout = b""
        while stdout.count(ROUND_MARK) < 3:
            stdout += agent.stdout.read(256)
        agent.stdin.write(b"\n")
        stdout += agent.stdout.read()
    result = read_result("pod", ExecResult(0, stdout, b""))["operations"][0]
    assert result["seconds"] < 20
    assert result["last"] > 0
