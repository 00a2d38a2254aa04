"""Test flow sets and security group evaluation against a per-packet oracle."""

from ipaddress import IPv4Address, IPv4Network

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshproof.analysis.underlay.security_groups.evaluation import RuleDecision, decide, flows_of
from meshproof.analysis.underlay.security_groups.flow_sets import (
    ANYWHERE,
    ICMP,
    IPIP,
    NO_FLOWS,
    TCP,
    UDP,
    FlowBox,
    FlowSet,
    flows,
    icmp_detail,
    summarize_intervals,
    union,
)
from meshproof.model.facts import SecurityGroup, SecurityRule

pytestmark = pytest.mark.slow

ALL_FLOWS = flows([ANYWHERE])

# Boundary values of the generated rules, few enough to enumerate every combination.
ADDRESSES = [int(IPv4Address("10.0.0.0")) + offset for offset in (0, 1, 3, 4, 7, 8, 15, 16)] + [0]
PORTS = [0, 3, 4, 5, 22, 65535]
ICMP_KINDS = [(3, 0), (3, 4), (8, 0), (8, 1)]
PACKETS = [
    (source, protocol, detail)
    for source in ADDRESSES
    for protocol, details in (
        (TCP, PORTS),
        (UDP, PORTS),
        (IPIP, [0]),
        (ICMP, [kind * 256 + code for kind, code in ICMP_KINDS]),
    )
    for detail in details
]
Packet = tuple[int, int, int]

FEW_EXAMPLES = settings(max_examples=30, deadline=None, suppress_health_check=list(HealthCheck))

networks = st.sampled_from(
    [
        *(IPv4Network(text) for text in ("0.0.0.0/0", "10.0.0.0/28", "10.0.0.0/29", "10.0.0.8/29", "10.0.0.4/30")),
        *(IPv4Network((address, 32)) for address in ADDRESSES[:4]),
    ]
)
sources = st.lists(networks, min_size=1, max_size=3).map(tuple)
spans = st.tuples(st.sampled_from(PORTS), st.sampled_from(PORTS)).map(lambda span: (min(span), max(span)))


@st.composite
def rules(draw: st.DrawFn, *, azure: bool) -> SecurityRule:
    protocol = draw(st.sampled_from([None, TCP, UDP, ICMP, IPIP]))
    ports = draw(st.none() | spans) if protocol in (None, TCP, UDP) else None
    icmp = (
        draw(st.none() | st.tuples(st.sampled_from([3, 8]), st.sampled_from([None, 0, 4])))
        if protocol == ICMP
        else None
    )
    return SecurityRule(
        "rule",
        draw(st.booleans()) if azure else True,
        protocol,
        draw(sources),
        ports=ports,
        icmp=icmp,
        priority=draw(st.integers(100, 65000)) if azure else None,
    )


def groups(*, azure: bool) -> st.SearchStrategy[SecurityGroup]:
    ordered = st.lists(rules(azure=azure), min_size=1, max_size=5, unique_by=(lambda r: r.priority) if azure else None)
    return ordered.map(lambda chosen: SecurityGroup("r", "g", tuple(chosen)))


@st.composite
def flow_sets(draw: st.DrawFn) -> FlowSet:
    return union(map(flows_of, draw(st.lists(rules(azure=False), max_size=2))))


def contains(flow_set: FlowSet, packet: Packet) -> bool:
    return any(
        all(first <= number <= last for number, (first, last) in zip(packet, box.intervals, strict=True))
        for box in flow_set.boxes
    )


def matches(rule: SecurityRule, packet: Packet) -> bool:
    """Match one packet without using flow sets."""
    source, protocol, detail = packet
    if not any(IPv4Address(source) in network for network in rule.sources):
        return False
    if rule.protocol is not None and rule.protocol != protocol:
        return False
    if rule.ports is not None:
        return protocol in (TCP, UDP) and rule.ports[0] <= detail <= rule.ports[1]
    if rule.icmp is not None:
        kind, code = divmod(detail, 256)
        return kind == rule.icmp[0] and rule.icmp[1] in (None, code)
    return True


def group_allows(group: SecurityGroup, packet: Packet) -> bool:
    ordered = sorted(group.rules, key=lambda rule: rule.priority or 0)
    return next((rule.allow for rule in ordered if matches(rule, packet)), False)


def allowed_flows(decisions: list[RuleDecision]) -> FlowSet:
    return union(decision.flows for decision in decisions if decision.allowed)


@FEW_EXAMPLES
@given(groups(azure=True))
def test_first_match_by_priority_decides(group: SecurityGroup) -> None:
    allowed = allowed_flows(decide([group], ALL_FLOWS))
    for packet in PACKETS:
        assert contains(allowed, packet) is group_allows(group, packet)


@FEW_EXAMPLES
@given(st.lists(groups(azure=False), min_size=1, max_size=3))
def test_aws_rules_are_additive(attached: list[SecurityGroup]) -> None:
    allowed = allowed_flows(decide(attached, ALL_FLOWS))
    for packet in PACKETS:
        assert contains(allowed, packet) is any(group_allows(group, packet) for group in attached)


@FEW_EXAMPLES
@given(groups(azure=True), groups(azure=True))
def test_every_azure_group_must_allow(first: SecurityGroup, second: SecurityGroup) -> None:
    allowed = allowed_flows(decide([first, second], ALL_FLOWS))
    for packet in PACKETS:
        assert contains(allowed, packet) is (group_allows(first, packet) and group_allows(second, packet))


@FEW_EXAMPLES
@given(groups(azure=True), flow_sets())
def test_each_flow_has_one_deciding_rule(group: SecurityGroup, traffic: FlowSet) -> None:
    decisions = decide([group], traffic)
    ordered = sorted(group.rules, key=lambda rule: rule.priority or 0)
    for packet in PACKETS:
        deciding = [decision for decision in decisions if contains(decision.flows, packet)]
        assert len(deciding) == contains(traffic, packet)
        for decision in deciding:
            assert decision.rule == next((rule for rule in ordered if matches(rule, packet)), None)


@FEW_EXAMPLES
@given(flow_sets(), flow_sets())
def test_set_operations_match_membership(a: FlowSet, b: FlowSet) -> None:
    for packet in PACKETS:
        in_a, in_b = contains(a, packet), contains(b, packet)
        assert contains(a | b, packet) is (in_a or in_b)
        assert contains(a & b, packet) is (in_a and in_b)
        assert contains(a - b, packet) is (in_a and not in_b)


@FEW_EXAMPLES
@given(flow_sets(), flow_sets())
def test_set_operations_match_cardinality(a: FlowSet, b: FlowSet) -> None:
    """Cardinalities cover the entire flow space, unlike the sampled packets."""
    assert size(a | b) == size(a) + size(b) - size(a & b)
    assert size(a - b) == size(a) - size(a & b)
    assert not (a - a)
    assert not (a - (a | b))


def size(flow_set: FlowSet) -> int:
    total = 0
    for box in flow_set.boxes:
        volume = 1
        for first, last in box.intervals:
            volume *= last - first + 1
        total += volume
    return total


def test_subtracting_inner_box_leaves_six() -> None:
    remainder = list(FlowBox((0, 9), (0, 9), (0, 9)).difference(FlowBox((4, 5), (4, 5), (4, 5))))
    assert len(remainder) == 6
    assert size(FlowSet(tuple(remainder))) == 1000 - 8


@FEW_EXAMPLES
@given(st.lists(st.tuples(st.integers(0, 300), st.integers(0, 40)).map(lambda pair: (pair[0], sum(pair)))))
def test_summarized_cidrs_cover_intervals_exactly(intervals: list[tuple[int, int]]) -> None:
    covered = sorted(int(address) for network in summarize_intervals(intervals) for address in network)
    assert covered == sorted({number for first, last in intervals for number in range(first, last + 1)})


@pytest.mark.parametrize(
    ("flow_set", "text"),
    [
        (NO_FLOWS, "nothing"),
        (ALL_FLOWS, "all traffic from 0.0.0.0/0"),
        (flows([IPv4Network("10.0.0.0/24")], TCP, (179, 179)), "TCP 179 from 10.0.0.0/24"),
        (
            flows([IPv4Network("10.0.0.0/25"), IPv4Network("10.0.0.128/25")], IPIP),
            "IP-in-IP (protocol 4) from 10.0.0.0/24",
        ),
        (flows([ANYWHERE], ICMP, icmp_detail(3, 4)), "ICMP type 3 code 4 from 0.0.0.0/0"),
        (flows([ANYWHERE], ICMP, icmp_detail(8, None)), "ICMP type 8 from 0.0.0.0/0"),
        (flows([ANYWHERE], UDP, (4789, 4790)), "UDP 4789-4790 from 0.0.0.0/0"),
        (
            flows([IPv4Network("10.0.0.0/24")], TCP, (22, 22)) | flows([IPv4Network("10.0.0.0/24")], TCP, (6443, 6443)),
            "TCP 22 and TCP 6443 from 10.0.0.0/24",
        ),
        (flows([IPv4Network("10.0.0.0/24")], 50), "ESP (protocol 50) from 10.0.0.0/24"),
        (ALL_FLOWS - flows([ANYWHERE], 4), "IP protocols 0 to 3 and IP protocols 5 to 255 from 0.0.0.0/0"),
    ],
)
def test_formats_flow_sets(flow_set: FlowSet, text: str) -> None:
    assert str(flow_set) == text


def test_ports_without_protocol_match_tcp_and_udp() -> None:
    rule = SecurityRule("any", True, None, (ANYWHERE,), ports=(22, 22))
    assert str(flows_of(rule)) == "TCP 22 and UDP 22 from 0.0.0.0/0"
