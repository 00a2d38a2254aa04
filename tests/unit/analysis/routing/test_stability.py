"""When a BGP session counts as restarted, and which prefixes a BGPFilter rule matches."""

from ipaddress import IPv4Network

import pytest

from meshproof.analysis.routing.settings import rule_matches
from meshproof.analysis.routing.stability import SessionWatch, changed_within
from meshproof.model.facts import BgpFilterRule, BgpSession


def reading(age, daemon_age=1000, state="Established", peer_daemon_age=1000):
    return BgpSession("r", "n", "s", None, 1, state, age=age, daemon_age=daemon_age, peer_daemon_age=peer_daemon_age)


@pytest.mark.parametrize(
    ("session", "changed"),
    [
        (reading(9, 130), True),
        (reading(9, 129), False),
        (reading(10), False),
        (reading(9, peer_daemon_age=129), False),
        (reading(9, peer_daemon_age=None), False),
        (reading(9, None), False),
    ],
)
def test_a_change_is_not_the_start_of_a_daemon(session, changed):
    assert changed_within(session, 10) is changed


@pytest.mark.parametrize(
    ("readings", "restarts", "undecided"),
    [
        ([reading(39)], 0, True),
        ([reading(40)], 0, False),
        ([reading(9, state="Idle")], 0, True),
        ([reading(10, state="Idle")], 0, False),
        ([reading(0), reading(1, 1003)], 0, True),
        ([reading(0), reading(1, 1004)], 1, True),
        ([reading(0), reading(0, 1003), reading(0, 1006)], 2, False),
        ([reading(5)] * 2 + [reading(5, state="Idle")] * 3, 1, True),
        ([reading(5)] * 2 + [reading(5, state="Idle")] * 4, 1, False),
        ([reading(5, state="Idle")] * 4, 0, True),
        ([reading(5, state="Idle")] * 5, 0, False),
    ],
)
def test_successive_readings(readings, restarts, undecided):
    watch = SessionWatch(readings[0])
    for later in readings[1:]:
        watch.add(later)
    assert (watch.restarts, watch.undecided) == (restarts, undecided)


@pytest.mark.parametrize(
    ("operator", "lengths"),
    [("Equal", [16]), ("NotEqual", [15, 17, 18, 19]), ("In", [17, 18]), ("NotIn", [15, 16, 19])],
)
def test_filter_rule(operator, lengths):
    rule = BgpFilterRule(False, IPv4Network("10.0.0.0/16"), operator, (17, 18))
    assert [length for length in range(15, 20) if rule_matches(rule, IPv4Network(f"10.0.0.0/{length}"))] == lengths
    assert rule_matches(BgpFilterRule(False, operator=operator), rule.cidr)
