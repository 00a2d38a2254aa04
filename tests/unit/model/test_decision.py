"""The rules of docs/reference/gate.md as a table."""

from dataclasses import replace
from datetime import date, timedelta

import pytest

from meshproof.model.catalogue import Ground, Level, load_catalogue
from meshproof.model.decision import Context, decide, decide_outcome, decide_verdict, limit_verdict
from meshproof.model.plan import Waiver
from meshproof.model.subjects import (
    LinkRef,
    NodeRef,
    PathRef,
    Place,
    PodRef,
    RegionRef,
    Subject,
    Traffic,
    extend_location,
)
from meshproof.model.verdict import Finding, GapReason, Outcome, Setting, Status, Verdict, conclude

TODAY = date(2026, 6, 1)
MUST = replace(load_catalogue().get("NET-POD-002"), id="ACME-001")
SHOULD = replace(MUST, level=Level.SHOULD, ground=None)
CONTROLLED = replace(MUST, controls=("met",))
WAIVER = Waiver(MUST.id, "rule[2]", "planned", "network-team", TODAY)

BINDING = Status.FAILS, Status.UNDECIDED
ADVISORY = Status.ADVISORY, Status.ADVISORY_GAP


def placed(text):
    return Subject(text, Place("a"))


RULE = placed("rule[2]")


def finding(subject=RULE, **fields):
    return Finding(subject, "expected", "observed", **fields)


def context(requirement=MUST, waivers=(), paths=()):
    """The id of a control lists the outcomes of its checks."""
    return Context(
        requirement, waivers, TODAY, lambda name: [Verdict(Outcome(word), "", "", paths=paths) for word in name.split()]
    )


def statuses(found, given):
    """Return the status of a finding as a violation, and as a gap."""
    return tuple(decide(found, given, is_gap=is_gap).status for is_gap in (False, True))


@pytest.mark.parametrize(
    ("requirement", "fields", "expected", "reason"),
    [
        (MUST, {}, BINDING, "the run observed the failure"),
        (replace(MUST, ground=Ground.PROVEN), {}, BINDING, "the objects prove it"),
        (MUST, {"setting": Setting("a", "IPPool", "b", "spec", "", "", ())}, BINDING, "the objects prove it"),
        (replace(MUST, ground=None), {}, BINDING, "the requirement is a MUST"),
        (MUST, {"advisory": True}, ADVISORY, "it concerns only a risk"),
        (SHOULD, {}, ADVISORY, "it concerns only a risk"),
        (SHOULD, {"advisory": False}, BINDING, "it differs from the environment file"),
        (CONTROLLED, {}, (Status.ADVISORY, Status.UNDECIDED), "met measured that the traffic works"),
        (CONTROLLED, {"controls": ()}, BINDING, "the run observed the failure"),
        (MUST, {"controls": ("met", "not-applicable")}, ADVISORY, "met measured that the traffic works"),
        (MUST, {"controls": ("not-applicable",)}, BINDING, "the run observed the failure"),
        (MUST, {"controls": ("met", "not-tested")}, BINDING, "the run observed the failure"),
        (MUST, {"controls": ("met inconclusive",)}, BINDING, "the run observed the failure"),
        (MUST, {"controls": ("",)}, BINDING, "the run observed the failure"),
    ],
)
def test_rules(requirement, fields, expected, reason):
    assert statuses(finding(**fields), context(requirement)) == expected
    assert decide(finding(**fields), context(requirement), is_gap=False).reason == reason


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, (Status.WAIVED, Status.WAIVED)),
        ({"object": "rule*"}, (Status.WAIVED, Status.UNDECIDED)),
        ({"object": "rule"}, BINDING),
        ({"requirement": "ACME-002"}, BINDING),
        ({"expiry": TODAY - timedelta(days=1)}, BINDING),
    ],
)
def test_waivers(change, expected):
    assert statuses(finding(), context(waivers=[replace(WAIVER, **change)])) == expected


def test_no_waiver_covers_a_failed_request():
    gap = finding(reason=GapReason.UNOBSERVED)
    assert decide(gap, context(waivers=[WAIVER]), is_gap=True).status is Status.UNDECIDED


def test_the_first_waiver_precedes_the_other_rules():
    given = context(SHOULD, [WAIVER, replace(WAIVER, owner="others", expiry=date.max)])
    assert decide(finding(), given, is_gap=False).reason == "it is waived until 2026-06-01 by network-team"


A1, A2, B1, B2 = (NodeRef(name[0], name) for name in ("a1", "a2", "b1", "b2"))
TCP, SCTP = Traffic("TCP"), Traffic("SCTP")
PATHS = tuple(extend_location(PathRef(*ends), TCP).location for ends in ((A1, B1), (B1, A1), (A2, B2)))


@pytest.mark.parametrize(
    ("subject", "by_nodes", "by_regions"),
    [
        (f"node {A1}", False, False),
        (PathRef(f"node {A1}", f"node {B1}"), False, False),
        ("node " + A1, True, False),
        (PathRef(RegionRef("a"), RegionRef("b")), True, True),
        (PathRef(RegionRef("a"), RegionRef("c")), False, True),
        (PodRef("a", "typha"), True, True),
        (PathRef(A2, B2), True, False),
        (PathRef(B2, A2), False, False),
        (PathRef(A1, B2), False, False),
        (PathRef(A1 + A2, B1 + B2), True, False),
        (PathRef(A1 + A2, B1), False, False),
        (PathRef(A1, B1 + B2), False, False),
        (PathRef("10.0.0.1", B2), True, False),
        (extend_location(PathRef(A1, B1), TCP), True, False),
        (extend_location(PathRef(A1, B1), SCTP), False, False),
        (extend_location(PathRef(A1, B1), Traffic("TCP", 179)), False, False),
        (Subject("SCTP", SCTP), False, False),
        (A1, True, False),
        (A2, False, False),
        (B2, False, False),
        (NodeRef("b", "a1"), False, False),
        (LinkRef(A1, B1), True, False),
        (LinkRef(A2, B2), False, False),
    ],
)
def test_a_control_overrules_only_its_path_direction_and_protocol(subject, by_nodes, by_regions):
    found = finding(subject, controls=("met",))
    assert statuses(found, context(paths=PATHS)) == (ADVISORY if by_nodes else BINDING)
    assert statuses(found, context()) == (ADVISORY if by_regions else BINDING)


def test_a_link_needs_paths_between_its_own_ends():
    paths = (*PATHS, extend_location(PathRef(B2, A2), TCP).location)
    assert statuses(finding(LinkRef(A1, B2)), context(CONTROLLED, paths=paths)) == BINDING


def verdict(violations=(), gaps=()):
    return conclude(expected="", examined=1, violations=violations, gaps=gaps)


def test_a_verdict_states_its_worst_finding():
    found = verdict(
        [finding(placed("ping")), finding("tunnel", controls=())],
        [finding(placed("x"), controls=("met",)), finding("y")],
    )
    decided, _ = decide_verdict(found, context(CONTROLLED))
    assert [finding.subject for finding in decided.findings] == ["tunnel", "ping", "y", "x"]
    assert [decision.status for decision in decided.decisions] == [BINDING[0], ADVISORY[0], BINDING[1], ADVISORY[1]]
    assert decided.observed == "tunnel: observed (and 1 more)"


def test_a_check_keeps_its_own_summary():
    found = replace(verdict([finding(advisory=True)], [finding("gap")]), observed="IPv6: no answer")
    assert decide_verdict(found, context()) == (found, ())


@pytest.mark.parametrize(
    ("found", "outcome", "applied"),
    [
        (verdict([finding()]), Outcome.WAIVED, True),
        (verdict(gaps=[finding()]), Outcome.WAIVED, True),
        (verdict([finding(), finding("other")]), Outcome.VIOLATED, True),
        (verdict([finding()], [finding("other")]), Outcome.INCONCLUSIVE, True),
        (verdict(), Outcome.MET, False),
        (Verdict(Outcome.INCONCLUSIVE, "", ""), Outcome.INCONCLUSIVE, False),
    ],
)
def test_only_a_verdict_whose_findings_are_all_waived_is_waived(found, outcome, applied):
    decided, used = decide_verdict(found, context(waivers=[WAIVER]))
    assert (decided.outcome, used) == (outcome, (WAIVER,) * applied)


@pytest.mark.parametrize("outcome", Outcome)
def test_no_control_overrules_a_result_without_findings(outcome):
    expected = {Outcome.VIOLATED: [Status.FAILS], Outcome.MET: [], Outcome.WAIVED: [], Outcome.NOT_APPLICABLE: []}
    assert [decision.status for decision in decide_outcome(outcome, CONTROLLED)] == expected.get(
        outcome, [Status.UNDECIDED]
    )


@pytest.mark.parametrize(
    ("places", "kept"),
    [
        ([], ["a1", "a2", "a", "b1 -> a1", "b1", "all"]),
        ([Place("a")], ["a1", "a2", "a", "b1 -> a1", "all"]),
        ([Place("a", "a1")], ["a1", "a", "b1 -> a1", "all"]),
    ],
)
def test_a_place_keeps_the_findings_that_can_concern_it(places, kept):
    found = verdict(map(finding, (A1, A2, RegionRef("a"), PathRef(B1, A1), B1, "all")))
    assert [finding.subject for finding in limit_verdict(found, places).findings] == kept


@pytest.mark.parametrize(
    ("found", "outcome"),
    [
        (verdict([finding(B1)]), Outcome.NOT_COVERED),
        (verdict([finding(B1)], [finding(A1)]), Outcome.INCONCLUSIVE),
        (replace(verdict([finding(B1)]), outcome=Outcome.WAIVED), Outcome.WAIVED),
        (Verdict(Outcome.INCONCLUSIVE, "", ""), Outcome.INCONCLUSIVE),
    ],
)
def test_findings_elsewhere_never_make_a_verdict_met(found, outcome):
    assert limit_verdict(found, [Place("a")]).outcome is outcome
