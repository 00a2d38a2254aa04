"""Traces without capture. tests/unit/analysis/test_ttl.py has the datapaths that these namespaces lack."""

from dataclasses import replace
from ipaddress import IPv4Address
from itertools import cycle

import pytest

from meshproof.analysis.trace import Hop, Loss, LossKind, analyse_trace
from meshproof.lab.network.fabric import peering_ends
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import ProbeProtocol
from meshproof.model.facts.trace import TracedFlow
from meshproof.model.layer import Layer
from meshproof.model.subjects import Place
from meshproof.probes.observers.trace.tracer import trace_flow
from meshproof.reporting.traces.text import format_trace
from tests.namespaces.mesh import LAB
from tests.namespaces.test_trace import rule
from tests.namespaces.test_tunnels import FIRST, SECOND, A, B, prepare_ends
from tests.topologies import vary
from tests.trials.faults.model import NftFilter
from tests.trials.faults.steps.node import chain, ip_add

pytestmark = pytest.mark.needs_root

DROPPED, REJECTED = LossKind.DROPPED, LossKind.REJECTED
TCP, UDP = ProbeProtocol.TCP, ProbeProtocol.UDP
REFLECTOR = FIRST.nodes[0]
REQUEST, REPLY = "tcp dport 20000-25999", "tcp sport 20000-25999"
SENT, RECEIVED, ALL = (Hop.SOURCE_NODE, Hop.NETWORK), (Hop.TARGET_NODE,), tuple(Hop)[1:-1]


def pod_range(node):
    """The upper half of a node's block, so that a route to it takes precedence."""
    return list(node.block.subnets())[1]


SOURCE, TARGET = pod_range(A), pod_range(B)


@pytest.fixture(scope="module")
def trace(mesh):
    """Each trace has new pod addresses, because a node limits its ICMP errors for each address."""
    addresses = cycle(zip(SOURCE.hosts(), TARGET.hosts(), strict=True))

    def run(*steps, protocol=TCP, without=None, plan=LAB.plan, to=None):
        source, target = map(mesh.readdress, (A, B), next(addresses), strict=False)
        for pod in mesh.pods.values():
            for end in (source, target):
                mesh.run(pod.name, ["ping", "-c", "1", "-w", "30", str(end.address)])  # resolves the neighbours
        to = to or (Place(B.region, B.name, target.name), target.address)
        flow = TracedFlow(Place(A.region, A.name, source.name), source.address, *to, protocol, target.tcp_port)

        def observer(clusters, probes):
            probes = replace(probes, pods=tuple(pod for pod in probes.on_pods() if pod.region != without))
            return trace_flow(clusters, probes, flow, source)

        with mesh.applied(*steps):
            return mesh.observe(observer, plan, capabilities=())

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


@pytest.fixture
def vxlan(mesh):
    mac = "02:00:00:00:00:0{}".format
    device = "type vxlan id 6 dstport 4789 nolearning"  # an entry learned from the first end would make `add` fail
    with mesh.applied(*prepare_ends(mesh, device=device, port=4789, pod_mtu=1450)):
        for node, peer, own in ((A, B, 2), (B, A, 3)):
            mesh.ip(
                node.netns,
                f"link set tunnel address {mac(own)}",
                f"address add {node.tunnel_address} dev tunnel",
                f"neigh add {peer.tunnel_address} lladdr {mac(own ^ 1)} dev tunnel",
                f"route add {pod_range(peer)} via {peer.tunnel_address} dev tunnel onlink",
            )
            mesh.run(node.netns, f"bridge fdb add {mac(own ^ 1)} dev tunnel dst {peer.address}".split())
        yield vary(LAB.plan, encapsulation=Encapsulation.VXLAN)


@pytest.fixture
def native(mesh):
    """The routers forward the packets of the two pods, and their security groups are bypassed."""
    steps = []
    for region, node, peer in ((FIRST, A, B), (SECOND, B, A)):
        (next_hop,) = (far.ip for other, _, far in peering_ends(LAB, region) if other.name == peer.region)
        steps += (
            ip_add(node.netns, "route", f"{pod_range(peer)} via {region.gateway}"),
            ip_add(region.router, "route", f"{node.block} via {node.address}"),
            ip_add(region.router, "route", f"{peer.block} via {next_hop}"),
        )
    rules = {region.router: mesh.run(region.router, ["nft", "list", "ruleset"]).out for region in (FIRST, SECOND)}
    for router in rules:
        mesh.run(router, ["nft", "flush", "ruleset"])
    with mesh.applied(*steps):
        yield vary(LAB.plan, encapsulation=Encapsulation.NONE)
    for region in (FIRST, SECOND):
        mesh.run(region.router, ["nft", "-f", "-"], text=rules[region.router])


PROHIBIT = "reject with icmpx admin-prohibited"
LOSSES_WITH_OWN_TTL = {
    "source node drops": (rule(A.netns, f"{REQUEST} drop"), Loss(DROPPED, SENT, False)),
    "target node drops": (rule(B.netns, f"{REQUEST} drop"), Loss(DROPPED, RECEIVED, False)),
    "target node drops half": (rule(B.netns, f"{REQUEST} tcp sport & 1 == 0 drop"), Loss(DROPPED, RECEIVED, False)),
    "host unreachable": (
        rule(B.netns, f"{REQUEST} reject with icmp host-unreachable"),
        Loss(REJECTED, RECEIVED, False),
    ),
    "target node rejects everything": (rule(B.netns, PROHIBIT), Loss(REJECTED, RECEIVED, False, Layer.POLICY)),
    "source node rejects": (rule(A.netns, f"{REQUEST} {PROHIBIT}"), Loss(REJECTED, SENT[:1], False, Layer.POLICY)),
    "target node rejects": (rule(B.netns, f"{REQUEST} {PROHIBIT}"), Loss(REJECTED, RECEIVED, False, Layer.POLICY)),
    "source node rejects replies": (rule(A.netns, f"{REPLY} {PROHIBIT}"), Loss(REJECTED, SENT[:1], True, Layer.POLICY)),
}


@pytest.mark.parametrize("design", ["vxlan", "native"])
@pytest.mark.parametrize(("step", "loss"), LOSSES_WITH_OWN_TTL.values(), ids=LOSSES_WITH_OWN_TTL)
def test_loss_is_placed_if_a_ttl_expires_at_the_target_node(trace, request, design, step, loss):
    facts = trace(step, plan=request.getfixturevalue(design))
    assert analyse_trace(facts).loss == loss, "\n".join(format_trace(facts))


def test_translated_destination_is_not_followed(trace):
    address = IPv4Address("192.0.2.9")
    translate = chain("prerouting", f"ip daddr {address} {REQUEST} dnat ip to {B.block[9]}", kind="nat")
    facts = trace(NftFilter(A.netns, translate), rule(A.netns, f"{REQUEST} drop"), to=(Place(""), address))
    assert list(format_trace(facts)) == [
        "request or reply dropped at an unknown hop; 192.0.2.9 is translated to another address (DNAT), which a trace "
        "does not follow; from probes with a low TTL"
    ]
