"""The agent's node probes: traceroute, source address selection, sysctls and clock offset."""

import subprocess
import sys
import threading
from datetime import timedelta

import pytest

from meshproof.kube.exec import ExecResult
from meshproof.kube.retries import RequestPolicy
from meshproof.probes.agent.clocks import is_conclusive
from meshproof.probes.runtime.agent_client import run_agent

pytestmark = pytest.mark.slow

WITHIN = timedelta(seconds=10)

CHAIN = """
set -e
mount -t tmpfs tmpfs /run; mount --make-rshared /run; ip link set lo up
ip netns add hop; ip netns add far
ip link add near0 type veth peer name hop0 netns hop
ip -n hop link add hop1 type veth peer name far0 netns far
ip address add 10.9.1.1/24 dev near0; ip address add 10.9.1.9/32 dev near0; ip link set near0 up
ip route add default via 10.9.1.2
ip -n hop address add 10.9.1.2/24 dev hop0; ip -n hop link set hop0 up
ip -n hop address add 10.9.2.1/24 dev hop1; ip -n hop link set hop1 up
ip -n far address add 10.9.2.2/24 dev far0; ip -n far link set far0 up; ip -n far route add default via 10.9.2.1
ip netns exec hop sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'
ip netns exec far nft -f - <<EOF
table ip t { chain i { type filter hook input priority 0; ip saddr 10.9.1.9 tcp dport 1 drop; }; }
EOF
exec "$@"
"""
"""A client, a router, and a host that drops TCP from the client's second address."""


@pytest.fixture
def routed_pod(make_pod):
    return make_pod("unshare", "-Urnm", "sh", "-c", CHAIN, "sh")


def test_traceroute_by_ttl(routed_pod):
    batches = [{"kind": "icmp", "targets": [["10.9.2.2", 0, ""]], "timeout": 2.0, "ttl": ttl} for ttl in (1, 2, 3)]
    run = routed_pod.run({"op": "probe", "batches": batches})
    outcomes = [batch["columns"] for batch in run.operations[0]["batches"]]
    assert [columns["outcome"]["values"] for columns in outcomes] == [["prohibited"], ["open"], ["open"]]
    assert [columns["offender"]["values"] for columns in outcomes] == [["10.9.1.2"], [None], [None]]


def test_tcp_uses_source_address(routed_pod):
    assert [row["outcome"] for row in routed_pod.probe("connect", ["10.9.2.2", 1, ""], timeout=0.3)] == ["refused"]
    (row,) = routed_pod.probe("connect", ["10.9.2.2", 1, ""], timeout=0.3, source="10.9.1.9")
    assert row["outcome"] == "dropped"


def test_icmp_uses_source_address(routed_pod):
    (row,) = routed_pod.probe("icmp", ["10.9.2.2", 0, ""], source="10.9.1.9")
    assert row["outcome"] == "open"


@pytest.mark.parametrize("kind", ["connect", "icmp"])
def test_nonlocal_source_is_inconclusive(pod, kind):
    (row,) = pod.probe(kind, ["127.0.0.1", 1, ""], source="192.0.2.1")
    assert row["outcome"] == "inconclusive"


def test_reads_files(pod, tmp_path):
    (tmp_path / "ip_forward").write_text("1\n")
    run = pod.run({"op": "read", "files": [str(tmp_path / "ip_forward"), str(tmp_path / "nothing")]})
    assert run.operations[0] == {"contents": ["1\n", None]}


class StreamingPod:
    """Runs commands locally and streams stdout to a handler, as `Cluster.exec` does."""

    policy = RequestPolicy()

    def __init__(self, ahead=0.0):
        self.ahead = ahead

    def exec(self, namespace, pod, command, *, within, stdin=b"", container=None, on_stdout=None):
        process = subprocess.Popen(
            [sys.executable, *command[1:]], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        errors = []
        reader = threading.Thread(target=lambda: errors.append(process.stderr.read()))
        reader.start()
        process.stdin.write(stdin)
        process.stdin.flush()
        stdout = b""
        while data := process.stdout.read1():
            stdout += data
            if on_stdout is not None and (reply := on_stdout(data)):
                process.stdin.write(b"%.6f\n" % (float(reply) + self.ahead))
                process.stdin.flush()
        reader.join()
        return ExecResult(process.wait(), stdout, errors[0])


@pytest.mark.parametrize("ahead", [0.0, 100.0])
def test_clock_exchanges_timestamps(ahead):
    operation = {"op": "clock", "rounds": 3, "target_rtt": 0.0, "tolerance": 5.0, "timeout": 5.0}
    run = run_agent(StreamingPod(ahead), "meshproof", "pod", [operation], within=WITHIN)
    rounds = run.operations[0]["rounds"]
    assert len(rounds) == 3
    for before, runner_time, after in rounds:
        assert before + ahead - 0.001 <= runner_time <= after + ahead + 0.001


def test_clock_continues_while_every_round_trip_is_too_slow():
    operation = {"op": "clock", "rounds": 1, "target_rtt": 0.0, "tolerance": 0.0, "timeout": 1.0}
    assert len(run_agent(StreamingPod(), "meshproof", "pod", [operation], within=WITHIN).operations[0]["rounds"]) > 1


def test_clock_timeout_fails_only_that_operation(pod):
    operation = {"op": "clock", "rounds": 3, "target_rtt": 0.0, "timeout": 0.2}
    silent = StreamingPod()
    silent_exec = silent.exec
    silent.exec = lambda *arguments, on_stdout=None, **options: silent_exec(*arguments, **options)
    run = run_agent(silent, "meshproof", "pod", [operation, {"op": "read", "files": []}], within=WITHIN)
    assert "sent no timestamp" in run.operations[0]["error"]
    assert run.operations[1] == {"contents": []}


@pytest.mark.parametrize(
    ("before", "runner", "after", "conclusive"),
    [
        pytest.param(0.0, 0.09, 0.18, True, id="distant runner"),
        pytest.param(0.0, 60.05, 0.1, True, id="runner with a wrong clock"),
        pytest.param(0.0, 0.17, 0.188, False, id="request delayed by a busy runner"),
        pytest.param(0.0, 0.01, 0.188, False, id="reply delayed by a busy node"),
    ],
)
def test_clock_exchange_continues_until_two_nodes_can_be_compared(before, runner, after, conclusive):
    assert is_conclusive([[before, runner, after], [1.0, 1.2, 1.4]], tolerance=0.125) is conclusive
