"""A client and a TLS server behind the veths of one node, as NET-POD-022 judges them."""

import json

import pytest

from meshproof.model.facts import DatabasePorts, DialAttempt, NodePair, PayloadAttempt, PayloadExchange
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.tls.certificates import self_signed_credential
from meshproof.suites.reachability import test_gray_failures as checks
from tests.topologies import aws_calico

SETUP = """
import contextlib, json, ssl, threading
from meshproof.probes.agent.dial import dial
from meshproof.probes.agent.payloads import payloads
from meshproof.probes.agent.tls import load_credential

netns.create("node")
for number, name in enumerate(("client", "server"), 1):
    netns.create(name)
    ip("node", f"link add {name} up type veth peer name eth0 netns {name}", f"addr add 10.0.{number}.1/24 dev {name}")
    ip(name, "link set eth0 up", f"addr add 10.0.{number}.2/24 dev eth0", f"route add default via 10.0.{number}.1")
with netns.inside("node"), open("/proc/sys/net/ipv4/ip_forward", "w") as file:
    file.write("1")
with netns.inside("server"):
    listener = socket.create_server(("10.0.2.2", 8080))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
load_credential(context, %r)

def converse(connection):
    with contextlib.suppress(OSError), context.wrap_socket(connection, server_side=True) as secured:
        secured.recv(1)

def serve():
    while True:
        threading.Thread(target=converse, args=listener.accept()[:1], daemon=True).start()

def forward(rule):
    with netns.inside("node"):
        table = "table ip t { chain c { type filter hook forward priority 0; tcp dport 8080 " + rule + "; }; }"
        subprocess.run(["nft", table], check=True)

threading.Thread(target=serve, daemon=True).start()
%s
with netns.inside("client"):
    socket.create_connection(("10.0.2.2", 8080), timeout=30).close()
    target = {"address": "10.0.2.2", "port": 8080, "tls": True, "size": 9700, "name": "db", "preamble": ""}
    (attempts,) = payloads({"targets": [target], "timeout": 1.5}, 0)["targets"]
    (dials,) = dial({"targets": [target], "timeout": 10}, 0)["targets"]
print(json.dumps([attempts, dials]), flush=True)
os._exit(0)  # a server thread may still be in OpenSSL
"""
SMALL_VETH = 'ip("node", "link set server mtu 1400")'


@pytest.mark.parametrize(
    ("fault", "outcome", "text"),
    [
        ("", Outcome.MET, "1 TLS handshake within"),
        (SMALL_VETH, Outcome.VIOLATED, "forwards at most 1400 bytes"),
        (SMALL_VETH + '; ip("server", "link set eth0 gso_max_segs 1")', Outcome.VIOLATED, "at most 1400 bytes"),
        (SMALL_VETH + '; ip("server", "link set eth0 mtu 1400")', Outcome.MET, "conform"),
        ('forward("meta length 800-950 drop")', Outcome.VIOLATED, "segments of 844 bytes"),
        ('forward("@th,256,16 0x1603 @th,280,16 > 1400 reject with tcp reset")', Outcome.VIOLATED, "ClientHello"),
    ],
    ids=["healthy", "small-veth", "small-veth-without-gso", "both-ends-small", "medium-segments", "large-hello"],
)
def test_fault_that_a_long_write_does_not_show(contained, fault, outcome, text):
    credential = self_signed_credential("db")
    attempts, dials = json.loads(contained(SETUP % (credential.certificate + credential.key, fault)))
    exchange = PayloadExchange(
        pair=NodePair(("us-east-1", "n1"), ("us-east-1", "n1")),
        pod="db-0",
        port=8080,
        attempts=tuple(PayloadAttempt(**attempt) for attempt in attempts),
        dials=tuple(DialAttempt(**dial) for dial in dials),
    )
    verdict = checks.test_database_ports_carry_full_size_segments(aws_calico("lab").plan, DatabasePorts((exchange,)))
    assert verdict.outcome is outcome, exchange
    assert text in verdict.observed
