"""Datapaths and rate limits that hide a hop. tests/namespaces/test_ttl.py has the faults that the kernel can show."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.trace import analyse_trace
from meshproof.judge.diagnosis.overlap import End, Extent
from meshproof.judge.diagnosis.traced_losses import traced_losses
from meshproof.model.facts import IcmpMessage, ProbeOutcome
from meshproof.model.facts.trace import FULL_TTL, OtherPaths, ProbeRole, Trace, TraceAttempt, TtlProbe, TtlProbes
from meshproof.model.subjects import Place, Traffic
from meshproof.reporting.traces.figure import draw_trace
from meshproof.reporting.traces.text import format_trace
from tests.unit.analysis.test_trace import FLOW

NODES = {"a": Place("r", "a"), "b": Place("r", "b"), "c": Place("r", "c"), "r": None, "x": Place("r")}
OUTCOMES = {".": ProbeOutcome.DROPPED, "+": ProbeOutcome.OPEN, "!": ProbeOutcome.REFUSED}
ROWS = (FULL_TTL, 1, 2, 3, 4)


def probe(role, ttl, sign):
    """A letter is the sender of "time exceeded", and a capital that of "host unreachable". "r" is a router."""
    if sign in OUTCOMES:
        return TtlProbe(role, ttl, OUTCOMES[sign])
    icmp = IcmpMessage(3, 1) if sign.isupper() else IcmpMessage(11, 0)
    sender = IPv4Address(f"10.9.0.{ord(sign.lower())}")
    return TtlProbe(role, ttl, ProbeOutcome.PROHIBITED, icmp, sender, NODES[sign.lower()])


def trace(text, *, tunnelled=False, arrived=0):
    """`text` has a word for each of `ROWS`: the answers to the flow, the controls and the peer, between slashes."""
    probes = tuple(
        probe(role, ttl, sign)
        for ttl, word in zip(ROWS, text.split(), strict=False)
        for role, signs in zip(ProbeRole, word.split("/"), strict=False)
        for sign in signs
    )
    attempts = tuple(
        TraceAttempt(probe.outcome, ()) for probe in probes if (probe.role, probe.ttl) == (ProbeRole.FLOW, FULL_TTL)
    )
    return Trace(FLOW, attempts, tunnelled=tunnelled, ttl=TtlProbes(probes, (), arrived, from_probe_pod=True))


ANY = "source-node network target-node"
CASES = {
    "eBPF sends no error": ("../++/++ ../.. ../..", ANY),
    "only the source node answers": ("../++/++ aa/aa ../..", ANY),
    "the source node answers only the controls": ("../++/++ ../aa ../..", "source-node"),
    "the target node answers only the controls": ("../++/++ aa/aa ../bb", "source-node network"),
    "without a peer": ("../++ aa/aa ../bb", ANY),
    "the peer fails too": ("../++/.. aa/aa ../bb/..", ANY),
    "a token for one control": ("../++/++ aa/aa ../.b", ANY),
    "a token for one probe": ("../++/++ ../.. .b/..", "target-node"),
    "after a router": ("../++/++ aa/aa rr/rr ../..", "network target-node"),
    "a router on another path is silent": ("../++/++ aa/aa rr/rr ../rr", "network target-node"),
    "between routers": ("../++/++ aa/aa rr/rr ../rr ../bb", "network"),
    "an unknown address in the pod CIDR": ("XX/++/++ aa/aa XX/xx", f"{ANY} target-pod"),
    "some, and the rate limit": (".+.+/++++++++/++ aa bbbbbb..........", ANY),
    "some, and no rate limit": (".+.+/++++++++/++ aa bbbbbbbbbbbbbbbb", "target-node"),
    "too few to rule out chance": ("..++++++ aa bbbbbbbbbbbbbbbb", ANY),
    "few, and more with a TTL that suffices": ("..++++++ aa bbbbbbbbbbbbbbbb .+.+.+.+", "target-node"),
    "some, before the target node": (".+.+/++++++++/++ aa b.b..bbb.b......", "source-node network"),
    "some of all traffic": (".+.+/+.++.+++/++ aa b.b..bbb.b......", ANY),
}


@pytest.mark.parametrize(("text", "hops"), CASES.values(), ids=CASES)
def test_silent_loss_has_every_possible_hop_and_no_layer(text, hops):
    loss = analyse_trace(trace(text)).loss
    assert (list(loss.hops), loss.layer) == (hops.split(), None)


@pytest.mark.parametrize(
    ("text", "tunnelled", "summary", "layer"),
    [
        ("AA AA", False, "request rejected on node r/a; ICMP host unreachable from 10.9.0.97", "fib"),
        ("BB aa bb BB", False, "request rejected on node r/b", None),
        ("RR aa RR", False, "request rejected in the network between r/a and r/b", "fib"),
        ("CC aa CC", True, "request rejected on node r/c, which is neither end of the flow", "fib"),
        ("../C.. aa ..", True, "request rejected on node r/c", "fib"),
        ("../C++ aa bb", True, "request dropped on node r/b", None),
        ("RR aa RR", True, "request misrouted on node r/a", "fib"),
        (".. aa cc rr", True, "request misrouted on node r/c", "fib"),
        (".. aa bb rr", False, "request misrouted on node r/b", "fib"),
        ("../++ aa rr/rr", True, "request dropped in the network between r/a and r/b or on node r/b", None),
        ("cc aa cc aa cc", True, "request misrouted in the network between r/a and r/b or on node r/b", "fib"),
        ("!!/++/++ aa !!/bb", True, "request rejected on node r/a or in the network between r/a and r/b;", None),
    ],
)
def test_sender_of_an_error(text, tunnelled, summary, layer):
    facts = trace(text, tunnelled=tunnelled)
    first, *details = format_trace(facts)
    assert first.startswith(summary)
    assert first.endswith("; from probes with a low TTL")
    assert details[0].startswith("  request, TTL 1 ")
    assert analyse_trace(facts).loss.layer == layer


@pytest.mark.parametrize(("text", "hops"), [("../A. ..", "source-node"), ("../A. aa", ANY)], ids=["route", "filter"])
def test_only_a_control_gets_the_error_of_a_prohibit_route(text, hops):
    facts = trace(text)
    probes = (
        replace(request, icmp=IcmpMessage(3, 13)) if request.icmp and request.icmp.unreachable else request
        for request in facts.ttl.requests
    )
    loss = analyse_trace(replace(facts, ttl=replace(facts.ttl, requests=tuple(probes)))).loss
    assert (list(loss.hops), loss.layer) == (hops.split(), None)


def with_option(facts, *, all_the_way, second_hop):
    """Add probes with the IP option. The arguments are words as in `trace`."""
    probes = [
        replace(probe(role, ttl, sign), by_option=True)
        for ttl, word in ((FULL_TTL, all_the_way), (2, second_hop))
        for role, signs in zip(ProbeRole, word.split("/"), strict=False)
        for sign in signs
    ]
    probes = [replace(probe, icmp=probe.icmp and IcmpMessage(12, 0)) for probe in probes]
    return replace(facts, ttl=replace(facts.ttl, requests=(*facts.ttl.requests, *probes)))


OPTION_CASES = {
    "the target node answers the flow": ("../..", "../++", "bb/bb", "target-node"),
    "the target node answers only the controls": ("../..", "../++", "../bb", "source-node network"),
    "the option avoids the loss": ("../..", "++/++", "bb/bb", ANY),
    "the option avoids most of the loss": ("../..", "+++.++.+/++", "bb/bb", ANY),
    "no probe went all the way": ("../..", "/++", "bb/bb", ANY),
    "the source node drops options": ("../..", "../..", "../..", ANY),
    "the target node drops options": ("../..", "../..", "bb/bb", ANY),
    "the probes with a TTL have used up the rate limit": ("bb/bb", "../++", "../..", "target-node"),
    "answers to a TTL take precedence": ("../bb", "../++", "bb/bb", "source-node network"),
    "the option overflows in a loop": ("../..", "cc/++", "../bb", "source-node network"),
}


@pytest.mark.parametrize(("ttl_2", "all_the_way", "second_hop", "hops"), OPTION_CASES.values(), ids=OPTION_CASES)
def test_tunnel_that_copies_the_ttl(ttl_2, all_the_way, second_hop, hops):
    facts = with_option(trace(f"../++/++ aa/aa {ttl_2}"), all_the_way=all_the_way, second_hop=second_hop)
    loss = analyse_trace(facts).loss
    assert (list(loss.hops), loss.layer) == (hops.split(), None)


@pytest.mark.parametrize(
    ("text", "second_hop", "layer"),
    [
        ("BB/++ aa/aa ../..", "bb/bb", None),
        ("BB/++ aa/aa ../..", "../..", None),
        ("BB/++ aa/aa BB/..", "bb/bb", "fib"),
        ("BB/.. aa/aa ../..", "bb/bb", "fib"),
    ],
    ids=["one protocol", "and the rate limit", "before the TTL is checked", "all protocols"],
)
def test_unreachable_is_from_a_route_only_with_evidence(text, second_hop, layer):
    loss = analyse_trace(with_option(trace(text), all_the_way="../++", second_hop=second_hop)).loss
    assert (loss.hops, loss.layer) == (("target-node",), layer)


def test_rejected_reply_is_no_lost_request():
    """The error makes the target forget the request, so none seems to have arrived."""
    facts = with_option(trace("../++/++ aa/aa ../.."), all_the_way="../++", second_hop="bb/bb")
    replies = with_option(trace("AA/++/++ bb/bb ../.."), all_the_way="../++", second_hop="aa/aa").ttl.requests
    loss = analyse_trace(replace(facts, ttl=replace(facts.ttl, replies=replies))).loss
    assert (loss.hops, loss.reply) == (("source-node",), True)


def test_text_says_which_probes_had_the_option():
    facts = with_option(trace("../++/++ aa/aa ../.."), all_the_way="../++", second_hop="bb/bb")
    assert list(format_trace(facts))[2].startswith("  request, hop 2 (IP option)  2/2 expired at r/b ")


def test_other_pods_may_be_at_fault():
    facts = trace("../++/++ ../aa", arrived=None)
    facts = replace(facts, ttl=replace(facts.ttl, from_probe_pod=False))
    assert analyse_trace(facts).loss.hops == ("source-pod", "source-node")


@pytest.mark.parametrize(("controls", "expected"), [("..", True), ("++", False)])
def test_loss_of_all_traffic_also_explains_connections_from_the_other_end(controls, expected):
    (loss,) = traced_losses([trace(f"../{controls}/++ aa")])
    ends = End("r", frozenset("b")), End("r", frozenset("a"))
    assert loss.is_on(Extent(ends, (Traffic("UDP"),))) is expected


def test_one_lost_packet_is_no_loss():
    assert analyse_trace(trace(".+++ aa ../bb")).loss is None


def test_figure_names_a_third_node():
    facts = trace("CC aa CC")
    assert ">r/c<" in draw_trace(facts, analyse_trace(facts))


MANY_WORK, NONE_WORKS = OtherPaths(working=39), OtherPaths(failing=39)


@pytest.mark.parametrize(
    ("text", "source", "target", "hops"),
    [
        pytest.param("../.. aa/aa ../..", MANY_WORK, NONE_WORKS, "network target-node", id="target cut off"),
        pytest.param("../.. aa/aa ../..", NONE_WORKS, MANY_WORK, "source-node network", id="source cut off"),
        pytest.param("../.. aa/aa ../..", MANY_WORK, MANY_WORK, ANY, id="one pair"),
        pytest.param("../.. aa/aa ../..", NONE_WORKS, NONE_WORKS, ANY, id="all pairs"),
        pytest.param("../.. aa/aa ../..", MANY_WORK, OtherPaths(), ANY, id="no other source"),
        pytest.param("../++ ../aa ../..", MANY_WORK, NONE_WORKS, "source-node", id="seen on the source node"),
    ],
)
def test_node_that_reaches_others_is_not_the_suspect(text, source, target, hops):
    facts = replace(trace(text), source_paths=source, target_paths=target)
    assert list(analyse_trace(facts).loss.hops) == hops.split()
