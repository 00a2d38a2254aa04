"""Only what bears on an outage refuses it, and each refusal has a way forward."""

from dataclasses import replace
from datetime import date
from types import SimpleNamespace

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.disruption import (
    CHURN_ROUTES,
    DATABASE_CAN_REJOIN,
    POLICY_ALLOWS_CONNECTIONS,
    SURVIVORS_ARE_CONNECTED,
)
from meshproof.model.plan import Waiver
from meshproof.model.subjects import RegionRef
from meshproof.model.verdict import Finding, GapReason, Outcome, Status, conclude, not_tested
from meshproof.reporting.gate import describe_risk
from meshproof.scenarios.preconditions import survival_requirements
from meshproof.scenarios.refusals import Prerequisites, unmet_findings
from meshproof.storage.safety import Unmet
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
    ],
)
def test_the_waiver_that_a_refusal_names_permits_the_outage(requirement, verdict, controls, text):
    (refusal,) = refusals(requirement, decided(requirement, verdict, controls))
    assert text in refusal
    assert refusal.endswith("or add a waiver for the object 'east'")
    waiver = Waiver(requirement, "east", "checked by hand", "database-team", date.max)
    assert refusals(requirement, with_waivers(requirement, verdict, [waiver])) == []


@pytest.mark.parametrize("requirement", ["DB-FORM-007", "DB-FORM-009"])
def test_a_gap_can_be_waived_but_that_is_not_offered(requirement):
    (refusal,) = refusals(requirement, decided(requirement, UNKNOWN))
    assert "is not verified: east: unreadable" in refusal
    assert "waiver" not in refusal
    waiver = Waiver(requirement, "east", "checked by hand", "database-team", date.max)
    assert refusals(requirement, with_waivers(requirement, UNKNOWN, [waiver])) == []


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
    for requirement in CATALOGUE.requirements:
        assert bool(refusals(requirement.id, decided(requirement.id, advisory))) == (
            "are refused" in describe_risk(requirement)
        ), requirement.id


@pytest.mark.parametrize(
    "requirement", ["NET-POD-004", "DB-FORM-007", "DB-FORM-003"], ids=["SNAT", "old port", "zones"]
)
def test_the_advisories_of_cloud_routed_pods_are_accepted(requirement):
    advisory = conclude(expected="", examined=1, violations=[Finding("east", "", "", advisory=True)], gaps=())
    assert refusals(requirement, decided(requirement, advisory)) == []


def test_an_outage_requires_the_rejoin_and_is_related_to_survival():
    assert OUTAGE.required == set(DATABASE_CAN_REJOIN)
    assert OUTAGE.evaluated == {*POLICY_ALLOWS_CONNECTIONS, *SURVIVORS_ARE_CONNECTED}
    assert OUTAGE.related == {*OUTAGE.evaluated, *DATABASE_CAN_REJOIN, *survival_requirements(CATALOGUE)}


@pytest.mark.parametrize("affects_database", [False, True])
def test_a_disruption_is_related_to_survival_only_if_it_affects_the_database(affects_database):
    survival = survival_requirements(CATALOGUE)
    requires = ("NET-POL-011", min(survival))
    found = Prerequisites.of(CATALOGUE, replace(CHURN_ROUTES, requires=requires, affects_database=affects_database))
    assert found.required == set(requires)
    assert found.evaluated == set(POLICY_ALLOWS_CONNECTIONS if affects_database else ())
    assert found.related == {*requires, *found.evaluated, *(survival if affects_database else ())}


def test_a_check_without_a_disruption_has_no_prerequisites():
    found = Prerequisites.of(CATALOGUE, None)
    assert found.required == found.related == set()


@pytest.mark.parametrize("idle", [False, True])
def test_idle_pods_and_exemptions_leave_what_is_related(idle):
    ids = frozenset({*DATABASE_CAN_REJOIN, "exempt", "other"})
    found = Prerequisites(CATALOGUE, ids, ids, ids).in_fleet(SimpleNamespace(has_idle_database_pods=idle), ["exempt"])
    assert found.required == ({"other"} if idle else ids - {"exempt"})
    assert found.evaluated == ids - {"exempt"}
    assert found.related == ids


@pytest.mark.parametrize(
    ("requirement", "related", "required", "refusing"),
    [
        ("NET-UNDR-003", False, False, set()),
        ("NET-UNDR-003", True, False, {Status.FAILS, Status.ADVISORY}),
        ("NET-POL-004", True, False, {Status.FAILS}),
        ("NET-POL-004", True, True, {Status.FAILS, Status.UNDECIDED, Status.ADVISORY_GAP}),
    ],
)
def test_the_statuses_that_refuse(requirement, related, required, refusing):
    prerequisites = Prerequisites(CATALOGUE, frozenset([requirement] * related), frozenset([requirement] * required))
    statuses = (Status.FAILS, Status.UNDECIDED, Status.ADVISORY, Status.ADVISORY_GAP)
    assert {
        status for status in statuses if any(prerequisites.refusals([Unmet(requirement, status, "", "")]))
    } == refusing


def test_refusals_are_ordered_by_status_and_then_by_id():
    ids = frozenset({"DB-FORM-007", "DB-FORM-008", "DB-FORM-009"})
    findings = [
        Unmet("DB-FORM-007", Status.UNDECIDED, "east", "timed out"),
        Unmet("DB-FORM-009", Status.FAILS, "", "old"),
        Unmet("DB-FORM-008", Status.FAILS, "east", "wrong"),
    ]
    assert list(Prerequisites(CATALOGUE, ids, ids).refusals(findings)) == [
        "DB-FORM-008 is violated: wrong. Fix it (see `meshproof explain DB-FORM-008`), "
        "or add a waiver for the object 'east'",
        "DB-FORM-009 is violated: old. Fix it (see `meshproof explain DB-FORM-009`)",
        "DB-FORM-007 must be met first, and is not verified: timed out. "
        "Make it verifiable (see `meshproof explain DB-FORM-007`)",
    ]


def test_the_first_finding_of_each_status_is_kept_unless_it_is_waived():
    requirement = "DB-FORM-010"
    violations = [Finding(region, "", "broken") for region in ("east", "north", "south")]
    gaps = [Finding("west", "", "timed out", reason=GapReason.UNOBSERVED)]
    waiver = Waiver(requirement, "east", "checked by hand", "database-team", date.max)
    verdict = with_waivers(requirement, conclude(expected="", examined=4, violations=violations, gaps=gaps), [waiver])
    assert unmet_findings(CATALOGUE.get(requirement), verdict) == [
        Unmet(requirement, Status.FAILS, "north", "north: broken"),
        Unmet(requirement, Status.UNDECIDED, "", "west: timed out"),
    ]
