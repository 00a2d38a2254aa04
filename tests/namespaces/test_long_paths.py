"""NET-POD-019 on real TCP transfers over a loopback path with an RTT of 150 ms and a bottleneck."""

import json
from functools import cache

import pytest

from meshproof.model.verdict import Outcome
from meshproof.probes.observers.reachability.performance import observe_performance
from meshproof.suites.reachability import test_performance as checks
from tests.unit.probes import serial_requests

pytestmark = pytest.mark.needs_root  # for /dev/net/tun

RTT_S = 0.15
SCRIPT = """
import fcntl, heapq, json, math, select, struct, time
from meshproof.probes.agent.listeners import listen
from meshproof.probes.agent.transfer import transfer

rtt, mbps, operation = %r
tun = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tun, 0x400454CA, struct.pack("16sH", b"far", 0x1001))  # TUNSETIFF, IFF_TUN | IFF_NO_PI
subprocess.run(
    "echo 1 >/proc/sys/net/ipv4/conf/far/route_localnet; ip link set far up txqueuelen 5000;"
    "ip address add 127.9.0.1/24 dev far",
    shell=True,
    check=True,
)
if not os.fork():  # returns each packet with its addresses swapped, which keeps the checksums
    queue, free_at = [], 0
    while True:
        if select.select([tun], [], [], max(0, queue[0][0] - time.monotonic()) if queue else None)[0]:
            packet, now = os.read(tun, 2000), time.monotonic()
            if packet[22:24] == (9000).to_bytes(2):
                now = free_at = max(free_at, now) + len(packet) * 8e-6 / mbps
            if packet[0] >> 4 == 4:
                heapq.heappush(queue, (now + rtt / 2, packet[:12] + packet[16:20] + packet[12:16] + packet[20:]))
        while queue and queue[0][0] <= time.monotonic():
            os.write(tun, heapq.heappop(queue)[1])
listen({"name": "b", "lifetime": 99, "identity": "b", "address": "127.9.0.1", "sink": [9000]}, time.monotonic() + 30)
print(json.dumps(transfer(operation | {"target": ("127.9.0.2", 9000, "b")}, math.inf)))
"""


@pytest.mark.parametrize(("mbps", "outcome"), [(1000, Outcome.MET), (5, Outcome.VIOLATED)])
def test_only_a_path_that_carries_the_budget_meets_it(contained, monkeypatch, mbps, outcome):
    @cache
    def transfer(operation):
        return json.loads(contained(SCRIPT % ((RTT_S, mbps, json.loads(operation)),)))

    def result(operation, modelled=serial_requests.healthy_result):
        if operation.get("goal_is_sustained"):
            return transfer(json.dumps(operation | {"target": None}))
        return modelled(operation)

    monkeypatch.setattr(serial_requests, "RTT_S", RTT_S)
    monkeypatch.setattr(serial_requests, "healthy_result", result)
    mesh = serial_requests.HealthyMesh(1)
    facts = observe_performance(mesh, mesh.probe_set)
    assert checks.test_throughput_of_every_node(mesh.fleet.plan, facts).outcome is outcome, facts.transfers
