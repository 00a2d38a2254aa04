"""The answer "Quorum and survival" is about the user's data. Runs on the model, with the real checks and gate."""

from contextlib import suppress
from dataclasses import replace
from datetime import date, timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshproof.judge.answers import Answer
from meshproof.judge.gate import Gate
from meshproof.judge.results import CheckResult, RequirementResult, RunResults
from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import SurvivalGoal
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Canary, GateScope, OutageSettings
from meshproof.model.verdict import Outcome
from meshproof.reporting.answers import answer_questions
from meshproof.reporting.model import OutageEntry
from meshproof.reporting.outages import _outage_data
from meshproof.scenarios.preconditions import QuorumLossError
from meshproof.scenarios.survival.experiments import Experiment
from meshproof.suites.formation import test_placement
from meshproof.suites.survival import test_failover
from tests.checks import decided
from tests.unit.scenarios.survival.model import EAST, NODES, PLAN, REGIONS, SPREAD, WEST, Model, record
from tests.unit.scenarios.survival.virtual_time import Clock

pytestmark = pytest.mark.slow

CATALOGUE = load_catalogue()
IN_EAST = (1, 2, 3)
VOTERS = st.sampled_from([SPREAD, (1, 4, 7), IN_EAST, (4, 5, 7), (1, 4, 7, 8, 9), (1, 2, 4, 7)])


def row(requirement, verdict):
    """A requirement without a verdict counts as met, so that it cannot prevent a wrong yes."""
    if verdict is None:
        return RequirementResult(requirement, Outcome.MET, "")
    check = CheckResult("test", requirement.id, decided(requirement.id, verdict))
    return RequirementResult(requirement, verdict.outcome, verdict.observed, (check,))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Kill and partition a region; return the answer and the exit code. `earlier` are the voters before the outages."""

    def answer(orders, *, lost, goal="zone", items=SPREAD, exempt=(), accepted=(), earlier=None):
        database = replace(PLAN.database, single_region=exempt, canaries=(Canary("shop", "SELECT 1", "orders"),))
        plan = replace(PLAN, database=database, outages=OutageSettings(hold=timedelta(0)))
        voters = {"shop.orders": orders, "shop.items": items}
        facts = Model(Clock(), plan, voters=voters | (earlier or {})).read_placement()
        facts = replace(facts, goals=(SurvivalGoal("shop", goal, REGIONS, EAST), SurvivalGoal("defaultdb", None)))
        experiments = [Experiment(mode.value, mode, region=lost) for mode in (OutageMode.PODS, OutageMode.ISOLATION)]
        folder = tmp_path_factory.mktemp("histories")
        outages = []
        with suppress(QuorumLossError):
            outages = record(folder, experiments, plan=plan, voters=voters, accepted=accepted)
        verdicts = {
            "DB-SURV-001": test_failover.test_failover_after_pod_loss(plan, outages),
            "DB-SURV-002": test_failover.test_failover_after_partition(plan, outages),
            "DB-SURV-005": test_failover.test_no_acknowledged_write_is_lost(plan, outages),
            "DB-SURV-012": test_placement.test_survival_goals(plan, facts),
        }
        rows = tuple(row(requirement, verdicts.get(requirement.id)) for requirement in CATALOGUE.requirements)
        results = RunResults(rows, questions=CATALOGUE.questions)
        entries = [OutageEntry(**_outage_data(plan, outage, folder)) for outage in outages]
        answers = {question.question: question for question in answer_questions(results, plan, outages=entries)}
        return answers["survival"], Gate(results, "must", GateScope(), (), date(2026, 1, 1)).exit_code

    return answer


@pytest.mark.parametrize(("lost", "accepted"), [(WEST, ()), (EAST, ()), (EAST, ("shop",))])
def test_the_default_goal_is_a_no(run, lost, accepted):
    answer, code = run(IN_EAST, lost=lost, accepted=accepted)
    assert (answer.answer, answer.requirement, code) == (Answer.NO, "DB-SURV-012", 1)


@pytest.mark.parametrize(("lost", "accepted"), [(WEST, ()), (EAST, ("shop",))])
def test_a_yes_names_the_lost_region_and_the_exemptions(run, lost, accepted):
    answer, code = run(IN_EAST, lost=lost, exempt=("shop",), accepted=accepted)
    assert (answer.answer, answer.notes, code) == (Answer.YES, (f"{lost} lost", "shop exempt"), 0)


@pytest.mark.parametrize("exempt", [(), ("shop.items",)])
def test_an_accepted_loss_is_no_yes_although_the_placement_was_safe_earlier(run, exempt):
    earlier = {"shop.orders": SPREAD}
    answer, code = run(IN_EAST, lost=EAST, goal="region", exempt=exempt, accepted=("all",), earlier=earlier)
    assert (answer.answer, answer.unmet, code) == (Answer.PARTLY, ("DB-SURV-001", "DB-SURV-002"), 11)


def test_an_exempt_table_does_not_excuse_the_canaries_of_its_database(run):
    answer, code = run(IN_EAST, lost=EAST, goal="region", exempt=("shop.orders",), accepted=("shop",))
    assert (answer.answer, code) == (Answer.PARTLY, 11)


def survives(voters, region):
    return 2 * sum(NODES[node] != region for node in voters) > len(voters)


@settings(max_examples=25, deadline=None)
@given(
    tables=st.fixed_dictionaries({"orders": VOTERS, "items": VOTERS}),
    goal=st.sampled_from(["region", None, "zone"]),
    exempt=st.sampled_from([(), ("shop",), ("shop.orders",), ("shop.items",), ("another",)]),
    accepted=st.sampled_from([(), ("shop",), ("all",)]),
    lost=st.sampled_from(REGIONS),
)
def test_yes_exactly_if_all_data_that_is_not_exempt_can_lose_any_region(run, tables, goal, exempt, accepted, lost):
    required = [voters for name, voters in tables.items() if {"shop", f"shop.{name}"}.isdisjoint(exempt)]
    is_safe = all(survives(voters, region) for voters in required for region in REGIONS)
    is_permitted = accepted or all(survives(voters, lost) for voters in tables.values())
    answer, code = run(**tables, lost=lost, goal=goal, exempt=exempt, accepted=accepted)
    if not is_safe or (required and goal == "zone"):
        assert (answer.answer, code) == (Answer.NO, 1)
    elif is_permitted and ("shop" in exempt or survives(tables["orders"], lost)):  # the canary reads that table
        assert (answer.answer, code) == (Answer.YES, 0)
    else:
        assert (answer.answer, code) == (Answer.PARTLY, 11)
