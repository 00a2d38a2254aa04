"""The connection that the monitor holds open tells a stateless filter from a stateful one."""

import pytest

SCRIPT = """
import socket, subprocess
from datetime import timedelta
from meshproof.lab.runtime import netns
from meshproof.polling import poll
from meshproof.probes.agent.monitor import HeldConnection

def await_flow(reachable):
    state = poll(lambda: held.advance(reachable), until="flowing".__eq__, within=timedelta(seconds=60))
    assert state == "flowing"

netns.loopback_up()
sink = socket.create_server(("127.0.0.1", 9000))
held = HeldConnection("127.0.0.1", 9000)
assert held.advance(False) == "unopened"
await_flow(True)
subprocess.run(["nft", "table ip t { chain c { type filter hook input priority 0; %s; }; }"], check=True)
held.advance(False)
if %s:
    assert {held.advance(False) for _ in range(20)} == {"stalled"}
else:
    await_flow(False)
subprocess.run(["nft", "flush ruleset"], check=True)
await_flow(True)
print("done")
"""


@pytest.mark.parametrize(
    ("rule", "cuts"),
    [
        ("drop", True),
        ("tcp sport 9000 drop", True),
        ("tcp dport 9000 reject with tcp reset", True),
        ("tcp flags syn drop", False),
    ],
)
def test_it_stalls_only_if_it_is_cut_and_then_recovers(contained, rule, cuts):
    assert "done" in contained(SCRIPT % (rule, cuts))
