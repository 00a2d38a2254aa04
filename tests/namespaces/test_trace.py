"""Traces of a flow between two pods, with a fault at each hop."""

import sys
from base64 import b64decode
from dataclasses import replace
from datetime import timedelta
from io import BytesIO

import pytest

from meshproof.analysis.trace import Hop, Loss, LossKind, analyse_trace
from meshproof.lab.admin import wait_for
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import ProbeProtocol
from meshproof.model.facts.trace import TracedFlow
from meshproof.model.layer import Layer
from meshproof.model.subjects import Place
from meshproof.probes.observers.trace import tracer
from meshproof.probes.observers.trace.tracer import trace_flow
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation, start_port_listeners
from meshproof.reporting.traces.text import format_trace
from tests.namespaces.mesh import LAB
from tests.namespaces.test_tunnels import SECOND, A, B, geneve, prepare_ends, wireguard  # noqa: F401 - fixtures
from tests.trials.faults.model import NftFilter
from tests.trials.faults.steps.node import chain, ip_add

pytestmark = pytest.mark.needs_root

SOURCE, TARGET = A.block[9], B.block[9]
SOURCE_POD, TARGET_POD = f"pod-{A.region}", f"pod-{B.region}"
DROPPED, REJECTED, MISROUTED = LossKind
REQUEST, REPLY = "th dport 8080", "th sport 8080"


def rule(location, text, hook="forward", **options):
    return NftFilter(location, chain(hook, text, **options))


def where(facts):
    return replace(analyse_trace(facts).loss, layer=None)


@pytest.fixture(scope="module")
def trace(mesh):
    start_port_listeners(mesh, mesh.pods[B.region], "trace", {"tcp": [8080], "udp": [8080]}, ttl=timedelta(hours=1))

    def run(*steps, protocol=ProbeProtocol.TCP, without=None):
        ends = Place(A.region, A.name, "client"), SOURCE, Place(B.region, B.name, "server"), TARGET

        def observer(clusters, probes):
            probes = replace(probes, pods=tuple(pod for pod in probes.pods if pod.name != without))
            return trace_flow(clusters, probes, TracedFlow(*ends, protocol, 8080), mesh.pods[A.region])

        mesh.run(SOURCE_POD, ["ping", "-c", "1", "-w", "30", str(TARGET)])  # resolves the neighbours
        with mesh.applied(*steps):
            return mesh.observe(observer, LAB.plan)

    return run


LOSSES = {
    "source pod": (rule(SOURCE_POD, f"{REQUEST} drop", "output"), DROPPED, [Hop.SOURCE_POD], False),
    "source node": (rule(A.netns, f"{REQUEST} drop"), DROPPED, [Hop.SOURCE_NODE], False),
    "router": (rule(SECOND.router, "ip protocol 4 @nh,336,16 8080 drop"), DROPPED, [Hop.NETWORK], False),
    "target node": (rule(B.netns, f"{REQUEST} drop"), DROPPED, [Hop.TARGET_NODE], False),
    "target pod": (rule(TARGET_POD, f"{REQUEST} drop", "input"), DROPPED, [Hop.TARGET_POD], None),
    "reply on a node": (rule(B.netns, f"{REPLY} drop"), DROPPED, [Hop.TARGET_NODE], True),
    "reply in the pod": (rule(SOURCE_POD, f"{REPLY} drop", "input"), DROPPED, [Hop.SOURCE_POD], True),
    "some": (rule(B.netns, f"{REQUEST} tcp sport & 1 == 0 drop"), DROPPED, [Hop.TARGET_NODE], False),
    "forged reset": (rule(B.netns, "tcp dport 8080 reject with tcp reset"), REJECTED, [Hop.TARGET_NODE], False),
    "controls too, router": (rule(SECOND.router, "ip protocol 4 drop"), DROPPED, [Hop.NETWORK], False),
    "controls too, source": (rule(A.netns, "drop"), DROPPED, [Hop.SOURCE_NODE], False),
    "controls too, target": (rule(B.netns, "drop"), DROPPED, [Hop.TARGET_NODE, Hop.TARGET_POD], None),
    "one peer": (rule(B.netns, f"ip saddr {SOURCE} drop"), DROPPED, [Hop.TARGET_NODE], False),
    "sent on": (
        ip_add(B.netns, "route", f"{TARGET} via {SECOND.gateway} table local"),
        MISROUTED,
        [Hop.TARGET_NODE],
        False,
    ),
    "no tunnel route": (ip_add(A.netns, "route", f"{TARGET} via 10.0.1.1"), MISROUTED, [Hop.SOURCE_NODE], False),
}


@pytest.mark.parametrize(("step", "kind", "hops", "reply"), LOSSES.values(), ids=LOSSES)
def test_loss_is_placed(trace, step, kind, hops, reply):
    assert where(trace(step)) == Loss(kind, tuple(hops), reply)


@pytest.mark.parametrize(("route", "kind"), [("default via 10.0.1.1", "misrouted"), ("blackhole default", "dropped")])
def test_routing_rule_is_named(trace, route, kind):
    selectors = f"from {SOURCE}/32 to {B.block} ipproto 6 dport 8080 lookup 77"
    others = ("from 192.0.2.0/24", "fwmark 1", "dport 1-80", "iif absent")
    facts = trace(
        ip_add(A.netns, "route", f"{route} table 77"),
        *(ip_add(A.netns, "rule", f"pref 90 {selector} lookup 77") for selector in others),
        ip_add(A.netns, "rule", f"pref 100 {selectors}"),
    )
    assert next(format_trace(facts)).startswith(f"request {kind} on node {A.name}; ip rule 100: {selectors}")


@pytest.mark.parametrize("protocol", [ProbeProtocol.TCP, ProbeProtocol.UDP])
def test_flow_is_followed_through_snat_without_payload(trace, protocol):
    from scapy.utils import rdpcap

    snat = f"meta l4proto {protocol.value} {REQUEST} masquerade fully-random"
    facts = trace(rule(A.netns, snat, "postrouting", kind="nat"), protocol=protocol)
    result = analyse_trace(facts)
    assert result.loss is None
    assert [len(point.packets) for point in result.points] == [len(facts.attempts)] * 8
    changes = {(change.field, *change.hops) for change in result.changes if not change.reply}
    assert changes == {("source address", Hop.SOURCE_NODE), ("source port", Hop.SOURCE_NODE)}
    packets = rdpcap(BytesIO(b64decode(facts.pcap)))
    assert {packet.lastlayer().name for packet in packets} == {protocol.name}
    assert sum(packet.sniffed_on == f"{B.name} eth0 in" for packet in packets) == len(facts.attempts)


@pytest.mark.parametrize(
    ("snat", "hops"), [(False, [Hop.TARGET_NODE]), (True, [Hop.NETWORK, Hop.TARGET_NODE, Hop.TARGET_POD])]
)
def test_other_clients_of_the_port(trace, mesh, monkeypatch, snat, hops):
    send, script = tracer._send, f"for _ in range(2000): socket.socket(type=2).sendto(b'', ('{TARGET}', 8080))"

    def send_among_others(cluster, sender):
        if len(sender.probes) == tracer.ATTEMPTS:
            mesh.run(B.netns, [sys.executable, "-c", f"import socket\n{script}"])
        return send(cluster, sender)

    monkeypatch.setattr(tracer, "_send", send_among_others)
    translate = [rule(A.netns, "tcp dport 8080 masquerade", "postrouting", kind="nat")] * snat
    assert list(where(trace(rule(B.netns, "tcp dport 8080 drop"), *translate)).hops) == hops


def test_pod_on_a_second_interface_has_a_route(trace, mesh):
    """As with the VPC CNI, a rule for the pod's address selects another device than the node's own route."""
    strict = "net.ipv4.conf.all.rp_filter"
    steps = (
        ip_add(B.netns, "route", f"{SOURCE} via {A.address} dev tunl0 onlink table 2"),
        ip_add(B.netns, "rule", f"from {TARGET} lookup 2"),
        ip_add(B.netns, "route", f"{SOURCE} via {SECOND.gateway}"),
        rule(B.netns, f"{REQUEST} drop"),
    )
    mesh.run(B.netns, ["sysctl", f"{strict}=1"])
    try:
        facts = trace(*steps)
    finally:
        mesh.run(B.netns, ["sysctl", f"{strict}=0"])
    assert [route.route for route in facts.routes if (route.node, route.reply) == (B.name, False)] == ["dev cali0"]
    assert analyse_trace(facts).loss == Loss(DROPPED, (Hop.TARGET_NODE,), reply=False, layer=Layer.POLICY)


@pytest.mark.parametrize(
    ("location", "text", "change"),
    [
        (B.netns, "tcp sport 8080 tcp option maxseg size set 900", "MSS of the reply from 1440 to 900 on node"),
        (SOURCE_POD, "tcp dport 8080 tcp dport set 9", "destination port of the request from 8080 to 9 in pod"),
        (TARGET_POD, "tcp sport 8080 tcp sport set 9", "source port of the reply from 8080 to 9 in pod"),
    ],
)
def test_changed_field(trace, location, text, change):
    (line,) = (line for line in format_trace(trace(rule(location, text, "postrouting"))) if "  changed" in line)
    assert f"{change} {location.removeprefix('pod-')}" in line


def test_retransmitted_reply_does_not_hide_the_loss(trace, mesh, monkeypatch):
    send = tracer._send

    def send_and_await_retransmissions(cluster, sender):
        outcomes = send(cluster, sender)
        half_open = ["ss", "-Htn", "state", "syn-recv", f"dport >= {sender.ports[0]} dport <= {sender.ports[-1]}"]
        wait_for(lambda: not mesh.run(TARGET_POD, half_open).out, timedelta(minutes=1), "the retransmissions")
        return outcomes

    monkeypatch.setattr(tracer, "_send", send_and_await_retransmissions)
    facts = trace(rule(B.netns, f"{REPLY} ct mark 0 ct mark set 1 drop"))
    assert where(facts) == Loss(DROPPED, (Hop.TARGET_NODE,), reply=True)


@pytest.mark.parametrize(("any_sender", "outcome"), [([], "dropped"), ([0], "open")])
def test_reply_from_another_port_only_disproves_a_denial(mesh, any_sender, outcome):
    server = mesh.pods[B.region]
    targets = [(str(TARGET), server.udp_port, server.identity)]
    operation = ops.probe(batches=[{"kind": "udp", "targets": targets, "timeout": 1, "any_sender": any_sender}])
    with mesh.applied(rule(B.netns, f"udp sport {server.udp_port} udp sport set 9")):
        (batch,) = run_operation(mesh, mesh.pods[A.region], operation)["batches"]
    assert column(batch, "outcome") == [outcome]


def test_node_without_capture_is_not_blamed(trace):
    facts = trace(rule(B.netns, f"{REQUEST} drop"), without=B.netns)
    assert where(facts) == Loss(DROPPED, (Hop.NETWORK, Hop.TARGET_NODE, Hop.TARGET_POD), None)


@pytest.fixture
def vxlan(mesh):
    device = "address 02:00:00:00:00:02 type vxlan id 7 dstport 8472"
    with mesh.applied(*prepare_ends(mesh, device=device, port=8472, pod_mtu=1450)):
        mesh.ip(B.netns, "link set tunnel address 02:00:00:00:00:03")
        for node, peer, mac in ((A, B, "02:00:00:00:00:03"), (B, A, "02:00:00:00:00:02")):
            pod = peer.block[9]
            mesh.ip(node.netns, f"neigh add {pod} lladdr {mac} dev tunnel", f"route add {pod} dev tunnel")
            mesh.run(node.netns, ["bridge", "fdb", "add", mac, "dev", "tunnel", "dst", str(peer.address)])
        yield


@pytest.mark.parametrize("tunnel", ["vxlan", "geneve"])
def test_other_tunnels(trace, request, tunnel):
    request.getfixturevalue(tunnel)
    result = analyse_trace(trace(rule(A.netns, f"{REPLY} drop")))
    assert replace(result.loss, layer=None) == Loss(DROPPED, (Hop.SOURCE_NODE,), reply=True)
    assert result.points[2].packets[0].encapsulation is Encapsulation(tunnel)


@pytest.mark.usefixtures("wireguard")
def test_encrypted_uplinks_are_not_observable(trace):
    result = analyse_trace(trace(rule(B.netns, f"{REQUEST} drop")))
    assert result.loss.hops == (Hop.SOURCE_NODE, Hop.NETWORK, Hop.TARGET_NODE)
