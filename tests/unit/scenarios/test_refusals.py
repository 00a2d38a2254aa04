"""Only what bears on an outage refuses it, and each refusal has a way forward."""

from datetime import date

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.plan import Waiver
from meshproof.model.subjects import RegionRef
from meshproof.model.verdict import Finding, GapReason, Outcome, conclude, not_tested
from meshproof.reporting.gate import describe_risk
from meshproof.scenarios.refusals import Prerequisites, unmet_findings
from tests.checks import decided, with_waivers

CATALOGUE = load_catalogue()
OUTAGE = Prerequisites.of_outage(CATALOGUE)
VIOLATED = conclude(expected="", examined=1, violations=[Finding(RegionRef("east"), "", "broken")], gaps=())
UNKNOWN = conclude(expected="", examined=1, gaps=[Finding("east", "", "unreadable")])


def refusals(requirement, verdict):
    return list(OUTAGE.refusals(unmet_findings(CATALOGUE.get(requirement), verdict)))


@pytest.mark.parametrize(
    ("requirement", "verdict"),
    [("NET-UNDR-006", VIOLATED), ("NET-POL-004", VIOLATED), ("NET-POL-011", VIOLATED), ("NET-DNS-005", UNKNOWN)],
    ids=["filtered ping", "a policy that selects no pod", "an open port", "a VPC resolver"],
)
def test_what_does_not_bear_on_the_outage_is_accepted(requirement, verdict):
    assert refusals(requirement, decided(requirement, verdict)) == []


@pytest.mark.parametrize(
    ("requirement", "verdict", "controls", "text"),
    [
        ("NET-UNDR-006", VIOLATED, Outcome.VIOLATED, "is violated: east: broken"),
        ("NET-UNDR-003", VIOLATED, Outcome.MET, "has an advisory: east: broken. The traffic between"),
        ("DB-FORM-007", UNKNOWN, Outcome.MET, "is not verified: east: unreadable"),
        ("DB-FORM-009", UNKNOWN, Outcome.MET, "is not verified: east: unreadable"),
    ],
)
def test_the_waiver_that_a_refusal_names_permits_the_outage(requirement, verdict, controls, text):
    (refusal,) = refusals(requirement, decided(requirement, verdict, controls))
    assert text in refusal
    assert refusal.endswith("or add a waiver for the object 'east'")
    waiver = Waiver(requirement, "east", "checked by hand", "database-team", date.max)
    assert refusals(requirement, with_waivers(requirement, verdict, [waiver])) == []


@pytest.mark.parametrize(
    "verdict",
    [
        conclude(expected="", examined=0, gaps=[Finding("east", "", "timed out", reason=GapReason.UNOBSERVED)]),
        not_tested("", "needs database.access"),
    ],
)
def test_no_waiver_is_offered_if_none_would_apply(verdict):
    (refusal,) = refusals("DB-FORM-010", decided("DB-FORM-010", verdict))
    assert verdict.observed in refusal
    assert "waiver" not in refusal


def test_an_advisory_says_whether_it_refuses_outages():
    advisory = conclude(expected="", examined=1, violations=[Finding("east", "", "", advisory=True)], gaps=())
    for each in CATALOGUE.requirements:
        assert bool(refusals(each.id, decided(each.id, advisory))) == ("are refused" in describe_risk(each)), each.id


@pytest.mark.parametrize(
    "requirement", ["NET-POD-004", "DB-FORM-007", "DB-FORM-003"], ids=["SNAT", "old port", "zones"]
)
def test_the_advisories_of_cloud_routed_pods_are_accepted(requirement):
    advisory = conclude(expected="", examined=1, violations=[Finding("east", "", "", advisory=True)], gaps=())
    assert refusals(requirement, decided(requirement, advisory)) == []
