"""The agent's port scan through a node that filters between two of its pods."""

import json

import pytest

SCAN = """
import json, math, resource
from meshproof.probes.agent.port_scan import port_scan

for name in ("node", "client", "server"):
    netns.create(name)
for number, pod in enumerate(("client", "server")):
    ip("node", f"link add {pod} up type veth peer name eth0 netns {pod}", f"address add 10.0.{number}.1/24 dev {pod}")
    ip(pod, "link set eth0 up", f"address add 10.0.{number}.2/24 dev eth0", f"route add default via 10.0.{number}.1")
rules = "ct state established,related accept; tcp dport { 1100, 1200 } accept; %s;"
with netns.inside("node"):
    subprocess.run("echo 1 >/proc/sys/net/ipv4/ip_forward", shell=True, check=True)
    subprocess.run(["nft", "table ip t { chain c { type filter hook forward priority 0; " + rules + "}; }"], check=True)
with netns.inside("server"):
    listeners = [socket.create_server(("", port)) for port in (1100, 1300)]
with netns.inside("client"):
    socket.create_connection(("10.0.1.2", 1100), timeout=30).close()
    resource.setrlimit(resource.RLIMIT_NOFILE, (564, 564))  # so that the open ports get used sockets
    request = {"address": "10.0.1.2", "ports": [(1, 1500)], "timeout": 0.3, "rate": 5_000, "control": %r}
    result = port_scan(request, math.inf)
with netns.inside("node"):
    print(json.dumps({**result, "tracked": int(open("/proc/sys/net/netfilter/nf_conntrack_count").read())}))
"""


@pytest.mark.parametrize("denial", ["drop", "reject", "reject with icmp admin-prohibited"])
def test_denied_ports_are_neither_reached_nor_tracked(contained, denial):
    result = json.loads(contained(SCAN % (denial, None)))
    assert (result["reached"], result["accepted"], result["undecided"]) == ([1100, 1200], [1100], [])
    assert result["tracked"] <= 3


def test_a_reset_from_the_filter_is_not_an_accepted_connection(contained):
    assert json.loads(contained(SCAN % ("reject with tcp reset", None)))["accepted"] == [1100]


@pytest.mark.parametrize(("port", "lost"), [(1100, 0), (1200, 0), (1300, 3)])
def test_controls_are_counted_apart_from_the_ports(contained, port, lost):
    result = json.loads(contained(SCAN % ("drop", ("10.0.1.2", port))))
    assert (result["reached"], result["controls"], result["lost_controls"]) == ([1100, 1200], 3, lost)
