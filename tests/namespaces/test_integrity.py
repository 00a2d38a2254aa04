"""The agent's transfers and connections through a router that changes them."""

import json

import pytest

from meshproof.analysis.reachability.integrity import Rewrite, rewrites
from meshproof.model.facts import NodePair
from meshproof.probes.observers.reachability.performance import read_transfer
from meshproof.probes.runtime.agent_client import column

SETUP = """
import json, math, time
from meshproof.probes.agent.listeners import listen
from meshproof.probes.agent.probing import probe
from meshproof.probes.agent.transfer import transfer

for name in ("router", "client", "server"):
    netns.create(name)
for number, pod in enumerate(("client", "server")):
    ip("router", f"link add {pod} up type veth peer name eth0 netns {pod}", f"addr add 10.0.{number}.1/24 dev {pod}")
    ip(pod, "link set eth0 up", f"address add 10.0.{number}.2/24 dev eth0", f"route add default via 10.0.{number}.1")
with netns.inside("router"):
    subprocess.run("echo 1 >/proc/sys/net/ipv4/ip_forward", shell=True, check=True)
    subprocess.run(["nft", "table ip t { chain c { type filter hook forward priority 0; }; }"], check=True)
subprocess.run("ip netns exec client ping -c1 -w30 10.0.1.2".split(), check=True, capture_output=True)
subprocess.run(%r, shell=True, check=True)
with netns.inside("server"):
    listen({"name": "b", "lifetime": 99, "identity": "b", "address": "10.0.1.2", "sink": [9000]}, time.monotonic() + 30)
target = "10.0.1.2", 9000, "b"
with netns.inside("client"):
    print(json.dumps(%s))
"""
TRANSFER = 'transfer({"target": target, "bytes": 600_000, "seconds": %d, "rounds": 1}, math.inf)["rounds"]'
CONNECT = 'probe({"batches": [{"kind": "connect", "targets": [target], "timeout": 30}]}, math.inf)["batches"][0]'


def rule(text):
    return f"ip netns exec router nft 'add rule ip t c {text}'"


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("ip -n server link set eth0 mtu 1300", []),
        ("ip -n client route change default via 10.0.0.1 mtu 1300", []),
        ("ip netns exec server sh -c 'cd /proc/sys/net/ipv4; echo 0 >tcp_window_scaling; echo 0 >tcp_timestamps'", []),
        (rule("tcp flags syn tcp option maxseg size set 1400"), [Rewrite.MSS]),
        (rule("reset tcp option sack-perm reset tcp option timestamp"), [Rewrite.TIMESTAMPS, Rewrite.SACK]),
        (rule("reset tcp option window"), [Rewrite.WINDOW_SCALE]),
        (rule("tcp sport 9000 reset tcp option window"), [Rewrite.WINDOW_SCALE]),
    ],
)
def test_only_what_the_path_changes_is_a_rewrite(contained, change, expected):
    rounds = json.loads(contained(SETUP % (change, TRANSFER % 1)))
    assert rewrites(read_transfer(NodePair(("a", "n"), ("b", "n")), rounds)) == expected


# Linux 7.3 denies a rule that writes to the payload in a user namespace.
@pytest.mark.parametrize(
    ("action", "changed"), [("drop", 0), pytest.param("@ih,800,16 set 0", 2, marks=pytest.mark.needs_root)]
)
def test_changed_bytes_are_counted(contained, action, changed):
    change = rule(f"tcp dport 9000 meta length > 1000 numgen inc mod 100000 == 0 {action}")
    (result,) = json.loads(contained(SETUP % (change, TRANSFER % 60)))
    assert (result["bytes"], result["changed"]) == (600_000, changed)


QUEUE = """
tc -n router qdisc add dev server root tbf rate 4kbit burst 1100 limit 1mb
ip netns exec client bash -c 'for n in 1 2; do printf %1000s >/dev/udp/10.0.1.2/9; done'
"""


@pytest.mark.parametrize(
    ("change", "lost"), [(rule("tcp flags syn numgen inc mod 99 == 0 drop"), True), (QUEUE, False)]
)
def test_a_queued_syn_is_not_lost(contained, change, lost):
    result = json.loads(contained(SETUP % (change, CONNECT)))
    assert column(result, "syn_lost") == [lost]
