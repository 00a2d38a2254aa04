"""Traces without capture. tests/unit/analysis/test_ttl.py has the datapaths that these namespaces lack."""

from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.analysis.trace import Hop, Loss, LossKind, analyse_trace
from meshproof.lab.faults.steps.node import ip_add
from meshproof.model.facts import ProbeProtocol
from meshproof.model.facts.trace import TracedFlow
from meshproof.model.layer import Layer
from meshproof.model.subjects import Place
from meshproof.polling import poll
from meshproof.probes.observers.trace.tracer import trace_flow
from meshproof.reporting.traces.text import format_trace
from tests.namespaces.mesh import LAB
from tests.namespaces.test_trace import SOURCE, TARGET, rule
from tests.namespaces.test_tunnels import FIRST, SECOND, A, B

pytestmark = pytest.mark.needs_root

DROPPED, REJECTED = LossKind.DROPPED, LossKind.REJECTED
TCP, UDP = ProbeProtocol.TCP, ProbeProtocol.UDP
REFLECTOR = FIRST.nodes[0]
REQUEST, REPLY = "tcp dport 20000-25999", "tcp sport 20000-25999"
SENT, RECEIVED, ALL = (Hop.SOURCE_NODE, Hop.NETWORK), (Hop.TARGET_NODE,), tuple(Hop)[1:-1]


@pytest.fixture(scope="module")
def trace(mesh):
    source, target = mesh.pods[A.region], mesh.pods[B.region]
    for pod in mesh.pods.values():
        for address in (SOURCE, TARGET):
            mesh.run(pod.name, ["ping", "-c", "1", "-w", "30", str(address)])  # resolves the neighbours

    def run(*steps, protocol=TCP, without=None):
        ends = Place(A.region, A.name, source.name), SOURCE, Place(B.region, B.name, target.name), TARGET

        def observer(clusters, probes):
            probes = replace(probes, pods=tuple(pod for pod in probes.on_pods() if pod.region != without))
            return trace_flow(clusters, probes, TracedFlow(*ends, protocol, target.tcp_port), source)

        # The reset of a repeated SYN-ACK of the last trace would use up the one error per second that a route sends.
        assert poll(
            lambda: not mesh.run(target.name, ["ss", "-Htn", "state", "syn-recv"]).out, within=timedelta(minutes=2)
        )
        with mesh.applied(*steps):
            return mesh.observe(observer, LAB.plan, capabilities=())

    return run


LOSSES = {
    "source node": ([rule(A.netns, f"{REQUEST} drop")], TCP, Loss(DROPPED, SENT, False)),
    "router": (
        [rule(SECOND.router, f"ip saddr {A.address} @nh,232,8 6 drop")],
        TCP,
        Loss(DROPPED, SENT, False),
    ),
    "target node": ([rule(B.netns, f"{REQUEST} drop")], TCP, Loss(DROPPED, RECEIVED, False)),
    "reply": ([rule(A.netns, f"{REPLY} drop")], TCP, Loss(DROPPED, (Hop.SOURCE_NODE,), True)),
    "reply to UDP": (
        [rule(B.netns, "udp sport 20000-25999 drop")],
        UDP,
        Loss(DROPPED, (Hop.TARGET_NODE, Hop.NETWORK), True),
    ),
    "only real replies": ([rule(B.netns, "tcp flags syn,ack / syn,ack drop")], TCP, Loss(DROPPED, ALL[::-1], True)),
    "some, before": ([rule(A.netns, f"{REQUEST} tcp sport & 1 == 0 drop")], TCP, Loss(DROPPED, SENT, False)),
    "some, after": ([rule(B.netns, f"{REQUEST} tcp sport & 1 == 0 drop")], TCP, Loss(DROPPED, RECEIVED, False)),
    "changed port": ([rule(A.netns, "udp dport 20257 udp dport set 9")], UDP, Loss(DROPPED, SENT, False)),
    "port before routing": ([rule(B.netns, f"{REQUEST} drop", "prerouting")], TCP, Loss(DROPPED, ALL, False)),
    "tunnel": ([rule(B.netns, f"ip saddr {A.address} drop", "input")], TCP, Loss(DROPPED, ALL, False)),
    "port at a fixed offset": (
        [rule(A.netns, "ip protocol tcp @nh,176,16 20000-25999 drop")],
        TCP,
        Loss(DROPPED, ALL, False),
    ),
    "IP options dropped too": (
        [rule(A.netns, "ip hdrlength > 5 drop"), rule(B.netns, f"{REQUEST} drop")],
        TCP,
        Loss(DROPPED, ALL, False),
    ),
    "rejected by the source node": (
        [rule(A.netns, f"{REQUEST} reject with icmpx admin-prohibited")],
        TCP,
        Loss(REJECTED, SENT[:1], False, Layer.POLICY),
    ),
    "rejected with a filter's code": (
        [rule(B.netns, f"{REQUEST} reject with icmp host-prohibited")],
        TCP,
        Loss(REJECTED, RECEIVED, False, Layer.POLICY),
    ),
    # No TTL runs out at the target node, which would tell a filter from a route that sends the same code.
    "rejected with a prohibit route's code": (
        [rule(B.netns, f"{REQUEST} reject with icmpx admin-prohibited")],
        TCP,
        Loss(REJECTED, RECEIVED, False),
    ),
    "rejected with an unreachable route's code": (
        [rule(B.netns, f"{REQUEST} reject with icmp host-unreachable")],
        TCP,
        Loss(REJECTED, RECEIVED, False),
    ),
    "prohibit route": ([ip_add(A.netns, "route", f"prohibit {TARGET}")], TCP, Loss(REJECTED, SENT[:1], False)),
    "no route for the reply": (
        [ip_add(B.netns, "route", f"unreachable {SOURCE}")],
        TCP,
        Loss(REJECTED, RECEIVED, True, Layer.FIB),
    ),
    "third node": (
        [
            ip_add(A.netns, "route", f"{TARGET} via {REFLECTOR.address} dev tunl0 onlink"),
            ip_add(REFLECTOR.netns, "route", f"unreachable {TARGET}"),
        ],
        UDP,
        Loss(REJECTED, (Hop.NETWORK,), False, Layer.FIB, Place(REFLECTOR.region, REFLECTOR.name)),
    ),
    "outside the tunnel": ([ip_add(A.netns, "route", f"{TARGET} via {FIRST.gateway}")], TCP, Loss(DROPPED, ALL, False)),
}


@pytest.mark.parametrize(("steps", "protocol", "loss"), LOSSES.values(), ids=LOSSES)
def test_loss_is_placed(trace, steps, protocol, loss):
    facts = trace(*steps, protocol=protocol)
    assert analyse_trace(facts).loss == loss, "\n".join(format_trace(facts))


def test_reply_of_another_pod_cannot_be_followed(trace):
    summary = next(format_trace(trace(rule(A.netns, f"{REPLY} drop"), without=B.region)))
    assert summary.startswith(f"request or reply dropped after the request was seen on node {B.name}; from probes")


def test_rate_limit_is_no_loss(trace, mesh):
    """The node answers the first six probes, and not the controls."""
    setting = "net.ipv4.icmp_ratelimit"
    mesh.run(B.netns, ["sysctl", f"{setting}=1000"])
    try:
        facts = trace(rule(B.netns, f"{REQUEST} tcp sport & 1 == 0 drop"))
    finally:
        mesh.run(B.netns, ["sysctl", f"{setting}=0"])
    assert Hop.TARGET_NODE in analyse_trace(facts).loss.hops
