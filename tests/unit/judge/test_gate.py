"""The result in the headline: PASSED allows no untested requirement, except for lack of `--outages all`."""

from datetime import date

import pytest

from meshproof.judge.aggregation import aggregate_results
from meshproof.judge.gate import Gate
from meshproof.judge.results import CheckResult, RequirementResult, RunResults
from meshproof.model.catalogue import load_catalogue
from meshproof.model.plan import GateScope
from meshproof.model.verdict import Outcome, Verdict, not_tested
from meshproof.reporting.gate import describe_coverage
from meshproof.storage.selection import SelectedCheck

TWO_REGIONS = "DB-SURV-006"


def headline(requirement, outcome, reason, **fields):
    check = CheckResult("test", requirement, Verdict(outcome, "", reason, **fields), phase="setup")
    rows = (
        RequirementResult(load_catalogue().get("NET-ADDR-001"), Outcome.MET, ""),
        RequirementResult(load_catalogue().get(requirement), outcome, reason, (check,), opt_in=True),
    )
    gate = Gate(RunResults(rows), "must", GateScope(exclude=("DB-SURV",)), (), date.min)
    return f"{gate.result(gate.exit_code)}: {describe_coverage(gate)}"


def test_passes_without_the_optional_outages_and_says_so():
    assert headline(TWO_REGIONS, Outcome.NOT_TESTED, "needs --outages all", needs_all_outages=True) == (
        "PASSED: 1 of 2 requirements met, 1 not tested"
    )


@pytest.mark.parametrize(
    ("requirement", "outcome", "reason"),
    [
        (TWO_REGIONS, Outcome.NOT_TESTED, "needs an outage mode that this environment lacks"),
        (TWO_REGIONS, Outcome.NOT_COVERED, "not selected in this run"),
        (TWO_REGIONS, Outcome.INCONCLUSIVE, "the outage two-regions could not be run"),
        ("DB-SURV-001", Outcome.NOT_TESTED, "needs --allow-disruption"),
    ],
)
def test_any_other_undecided_requirement_is_incomplete(requirement, outcome, reason):
    assert headline(requirement, outcome, reason).startswith("INCOMPLETE: 1 of 2 requirements met")


def test_the_reason_with_the_most_prerequisites_is_reported():
    checks = [
        CheckResult("one", TWO_REGIONS, not_tested("", "needs a key with a long name")),
        CheckResult("two", TWO_REGIONS, not_tested("", "needs x and y", prerequisites=("x", "y"))),
    ]
    selected = [SelectedCheck(check.nodeid, TWO_REGIONS, True) for check in checks]
    results = aggregate_results(load_catalogue(), selected, checks, lost={}, fleet=None, narrowed=False)
    assert results.row(TWO_REGIONS).reason == "needs x and y"


@pytest.mark.parametrize(
    ("outcome", "words"), [(Outcome.VIOLATED, "violated"), (Outcome.INCONCLUSIVE, "could not be verified, 1 met")]
)
def test_a_failed_run_counts_what_fails_the_gate_and_does_not_suggest_that_the_rest_is_verified(outcome, words):
    outcomes = {"NET-ADDR-001": Outcome.MET, "NET-ADDR-002": outcome, TWO_REGIONS: Outcome.NOT_TESTED}
    rows = tuple(RequirementResult(load_catalogue().get(name), verdict, "") for name, verdict in outcomes.items())
    gate = Gate(RunResults(rows), "must", GateScope(exclude=("DB-SURV",)), (), date.min)
    assert describe_coverage(gate) == f"1 of 3 requirements {words}"
