"""Points that a datapath hides. tests/namespaces/test_trace.py has the faults that the kernel can show."""

from dataclasses import astuple, replace
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.trace import analyse_trace
from meshproof.model.facts import ProbeOutcome, ProbeProtocol
from meshproof.model.facts.trace import CapturePoint, Trace, TraceAttempt, TracedFlow, TracedPacket, TracedRoute
from meshproof.model.subjects import Place
from meshproof.reporting.traces.text import format_trace

ENDS = Place("r", "a", "client"), IPv4Address("10.0.0.1"), Place("r", "b", "<server>"), IPv4Address("10.0.0.2")
FLOW = TracedFlow(*ENDS, ProbeProtocol.TCP, 80)


def attempt(points, outcome=ProbeOutcome.DROPPED):
    """`points` has a digit for each point that captured it."""
    places = {n: CapturePoint("r", "aabbbbaa"[n], n in (1, 2, 5, 6), bool(n % 2)) for n in map(int, points)}
    return TraceAttempt(outcome, tuple(TracedPacket(point, "eth0", reply=n >= 4) for n, point in places.items()))


@pytest.mark.parametrize(
    ("captured", "control", "hops"),
    [
        pytest.param("012", "01234567", "target-node", id="everything is observable"),
        pytest.param("012", "012456", "target-node target-pod", id="eBPF redirect into the pod"),
        pytest.param("0124", "012456", "target-node", id="eBPF redirect, reply"),
        pytest.param("0", "0347", "source-node network target-node", id="WireGuard"),
        pytest.param("0", "023467", "source-node network target-node", id="IPsec"),
        pytest.param("", "1256", "source-pod source-node", id="no pod interface"),
        pytest.param("", "", "source-pod source-node network target-node target-pod", id="nothing"),
    ],
)
def test_hidden_point_is_never_blamed(captured, control, hops):
    result = analyse_trace(Trace(FLOW, (attempt(captured),) * 2, (attempt(control, ProbeOutcome.OPEN),)))
    assert list(result.loss.hops) == hops.split()


def test_one_lost_packet_is_no_loss():
    assert analyse_trace(Trace(FLOW, (attempt("0"), attempt("01234567", ProbeOutcome.OPEN)))).loss is None


@pytest.mark.parametrize(
    ("route", "rules", "named"),
    [
        ("dev tunl0", ["9: from all lookup 1"], []),
        ("via 10.0.1.1 dev eth1", ["1536: from 10.0.0.1/32 lookup 2"], []),
        ("blackhole", ["9: from all lookup 1"], ["9: from all lookup 1"]),
        ("blackhole", ["8: dport 80 lookup 2", "9: from all lookup 1"], ["8: dport 80 lookup 2"]),
    ],
)
def test_summary_names_only_suspect_rules(route, rules, named):
    routes = (TracedRoute("r", "a", False, route, tuple(rules)),)
    trace = Trace(FLOW, (attempt("0"),) * 2, (attempt("01234567", ProbeOutcome.OPEN),), routes)
    assert next(format_trace(trace)).split("; ip rule ")[1:] == named


@pytest.mark.parametrize(
    ("routes", "control", "layer"),
    [
        ([], "01234567", None),
        (["dev tunl0"], "01234567", "policy"),
        (["dev tunl0"], "0167", None),
        (["blackhole"], "01234567", "fib"),
    ],
)
def test_a_loss_has_a_layer_only_with_evidence(routes, control, layer):
    found = tuple(TracedRoute("r", "a", False, route) for route in routes)
    trace = Trace(FLOW, (attempt("0"),) * 2, (attempt(control, ProbeOutcome.OPEN),), found)
    assert analyse_trace(trace).loss.layer == layer


def with_packet(base, number, **changes):
    return replace(
        base,
        packets=tuple(replace(packet, **changes) if n == number else packet for n, packet in enumerate(base.packets)),
    )


COMPLETE = attempt("01234567", ProbeOutcome.OPEN)
ELSEWHERE = {"tunnel_endpoint": IPv4Address("10.9.9.9")}


@pytest.mark.parametrize(
    ("failed", "kind", "hop", "reply"),
    [
        (attempt(""), "dropped", "source-pod", False),
        (attempt("01"), "dropped", "network", False),
        (attempt("0123"), "dropped", "target-pod", None),
        (attempt("01234"), "dropped", "target-node", True),
        (attempt("01234567"), "dropped", "source-pod", True),
        (attempt("", ProbeOutcome.REFUSED), "rejected", "source-pod", False),
        (attempt("0167", ProbeOutcome.REFUSED), "rejected", "network", False),
        (attempt("0124567", ProbeOutcome.REFUSED), "rejected", "target-pod", False),
        (with_packet(attempt("012"), 1, **ELSEWHERE), "misrouted", "source-node", False),
        (with_packet(attempt("0123"), 1, **ELSEWHERE), "dropped", "target-pod", None),
        (with_packet(attempt("012345"), 5, **ELSEWHERE), "misrouted", "target-node", True),
        (with_packet(attempt("0125"), 3, reply=False), "misrouted", "target-node", False),
    ],
)
def test_loss(failed, kind, hop, reply):
    result = analyse_trace(Trace(FLOW, (failed,) * 2, (COMPLETE,)))
    assert (astuple(result.loss)[:3], result.lost) == ((kind, (hop,), reply), 2)
    assert result.hops == ("source-pod", "source-node", "network", "target-node", "target-pod")


@pytest.mark.parametrize(
    ("captured", "tunnelled", "kind"), [("01", True, "misrouted"), ("012", True, "dropped"), ("01", False, "dropped")]
)
def test_plain_packet_without_a_control(captured, tunnelled, kind):
    assert analyse_trace(Trace(FLOW, (attempt(captured),) * 2, tunnelled=tunnelled)).loss.kind == kind


@pytest.mark.parametrize(
    ("first", "hop"),
    list(enumerate(["source-pod", "source-node", "network", "target-node", "target-pod", "target-node"])),
)
def test_rewritten_port(first, hop):
    rewritten, names = COMPLETE, ["destination port"] * 4 + ["source port"] * 4
    for number, name in enumerate(names):
        rewritten = with_packet(rewritten, number, fields=((name, "80" if number < first else "81"),))
    result = analyse_trace(Trace(FLOW, (rewritten,)))
    assert (list(map(astuple, result.changes)), result.lost) == ([(names[first], "80", "81", (hop,), first >= 4)], 0)
