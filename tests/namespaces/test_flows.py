"""The agent's flows through a VXLAN device of the kernel."""

import json
from pathlib import Path

import pytest

from meshproof.suites.reachability.test_gray_failures import MIN_BLOCKED_PORTS

SETUP = """
import json
import socket
from meshproof.probes.agent.flows import flow_loss
from meshproof.probes.agent.listeners import Listeners

for name in "ab":
    netns.create(name)
ip("a", *["link add eth0 type veth peer name eth0 netns b"])
for name, local, remote in (("a", 1, 2), ("b", 2, 1)):
    ip(name, *[
        f"link add vx address 66:00:00:00:00:0{local} up type vxlan id 1 remote 192.0.2.{remote} dstport 4789",
        "link set eth0 up",
        f"address add 192.0.2.{local}/24 dev eth0",
        f"address add 198.51.100.{local}/24 dev vx",
        f"neigh add 198.51.100.{remote} lladdr 66:00:00:00:00:0{remote} dev vx",
    ])
with netns.inside("b"):
    sink = Listeners({"name": "sink", "lifetime": 60, "identity": "b", "address": "198.51.100.2", "sink": [9000]})
# A new link can drop the first ARP request, which is repeated only after a second: longer than a flow's timeout.
with netns.inside("a"):
    socket.create_connection(("198.51.100.2", 9000), timeout=30).close()

def measure(**operation):
    with netns.inside("a"):
        print(json.dumps(flow_loss({"targets": [["198.51.100.2", 9000]], **operation}, 0)["targets"][0]))
"""

DEAD_PATH = """
rule = "udp dport 4789 @th,312,8 6 jhash udp sport mod 4 == 0 drop"  # TCP on one path in four
with netns.inside(%r):
    table = "table ip t { chain c { type filter hook input priority 0; " + rule + "; }; }"
    subprocess.run(["nft", table], check=True)
# Twice the timeout covers the first retransmission of a SYN, which would leave the dead path.
measure(flows=80, segments=1, timeout=0.7)
"""

SLOW_ACKNOWLEDGEMENTS = """
subprocess.run("tc -n b qdisc add dev eth0 root tbf rate 40kbit burst 1600 limit 1mb".split(), check=True)
measure(flows=10, segments=7, timeout=30)
"""


@pytest.mark.parametrize("dropping", ["b", "a"], ids=["forward", "return"])
def test_flows_stay_on_a_dead_path(contained, dropping):
    result = json.loads(contained(SETUP + DEAD_PATH % dropping))
    assert result["delivered"] + len(result["stuck"]) == 80
    if not Path("/proc/sys/net/core/txrehash").exists():
        pytest.skip("needs SO_TXREHASH, from Linux 5.18")
    assert result["held"]
    assert len(result["stuck"]) > max(1, result["delayed"]), result


def test_retransmissions_for_queued_acknowledgements_are_not_losses(contained):
    result = json.loads(contained(SETUP + SLOW_ACKNOWLEDGEMENTS))
    assert (result["delivered"], result["lost"]) == (10, 0)


BLOCKED_PORTS = """
with netns.inside("a"):
    rule = "tcp sport 9000 tcp dport %d-%d drop"
    subprocess.run(["nft", "table ip t { chain c { type filter hook input priority 0; " + rule + "; }; }"], check=True)
measure(flows=36, segments=1, timeout=0.3)
"""


@pytest.mark.parametrize(("low", "high"), [(32768, 35000), (60900, 65535), (44000, 46500), (1024, 49151)])
def test_one_sample_finds_a_blocked_range_of_source_ports(contained, low, high):
    result = json.loads(contained(SETUP + BLOCKED_PORTS % (low, high)))
    ((first, last, tried),) = result["failing_ports"]
    assert low <= first < last <= high
    assert tried >= MIN_BLOCKED_PORTS


DROPS_AT_SENDER = """
rule = "tcp flags & psh != 0 numgen inc mod 1000 { 3, 20, 41 } drop"
with netns.inside("a"):
    subprocess.run(["nft", "table ip t { chain c { type filter hook output priority 0; " + rule + "; }; }"], check=True)
measure(flows=10, segments=7, timeout=30)
"""


def test_drops_on_the_sending_host_are_losses(contained):
    result = json.loads(contained(SETUP + DROPS_AT_SENDER))
    assert (result["delivered"], result["lost"]) == (10, 3)
