"""The six answers follow from the verdicts, and a required one fails the gate if it goes untested."""

import re
from dataclasses import replace
from datetime import date
from types import SimpleNamespace

import pytest

from meshproof.analysis.service.measure import NO_CANARY
from meshproof.cli.commands.doctor import predict_answers
from meshproof.model.catalogue import Level, load_catalogue
from meshproof.model.fleet import Capability
from meshproof.model.plan import AllowedFlow, Canary, GateScope
from meshproof.model.verdict import Outcome
from meshproof.reporting.aggregation import CheckResult, RequirementResult, RunResults
from meshproof.reporting.allure.results import render_results
from meshproof.reporting.answers import answer_questions
from meshproof.reporting.gate import Gate
from meshproof.reporting.html.page import render_html
from meshproof.reporting.markdown import render_markdown, render_summary
from meshproof.reporting.model import Answer
from tests.paths import ROOT
from tests.unit.reporting.html_samples import PLAN, finished_run

CATALOGUE = load_catalogue()
QUESTIONS = {each.name: each for each in CATALOGUE.questions}
UNDECIDED = (Outcome.NOT_TESTED, Outcome.NOT_COVERED, Outcome.INCONCLUSIVE)


def row(identifier, verdict, reason="", *, prerequisites=1, **fields):
    opt_in = verdict is Outcome.NOT_TESTED
    check = CheckResult("test", identifier, "call", verdict, reason, 0, opt_in=opt_in, prerequisites=prerequisites)
    return RequirementResult(CATALOGUE.get(identifier), verdict, reason, (check,), opt_in=opt_in, **fields)


def results(*changed):
    """Return a run in which all other requirements are met, with their id as the measured state."""
    rows = {each.id: RequirementResult(each, Outcome.MET, each.id) for each in CATALOGUE.requirements}
    rows |= {each.requirement.id: each for each in changed}
    return RunResults(tuple(rows.values()), questions=CATALOGUE.questions)


def answer(name, *changed, plan=PLAN):
    return next(each for each in answer_questions(results(*changed), plan) if each.question == name)


def test_survival_without_a_canary_says_what_was_not_measured():
    assert answer("survival").step == NO_CANARY


def test_yes_has_the_figure_of_the_first_essential_requirement_and_no_step():
    plan = replace(PLAN, database=replace(PLAN.database, canaries=(Canary("shop", "SELECT 1", "orders"),)))
    found = [(each.answer, each.figure, each.step, each.unmet) for each in answer_questions(results(), plan)]
    assert found == [(Answer.YES, each.essential[0], "", ()) for each in QUESTIONS.values()]


@pytest.mark.parametrize("verdict", [*UNDECIDED, Outcome.WAIVED])
def test_never_yes_unless_every_essential_requirement_is_met(verdict):
    for name, question in QUESTIONS.items():
        for identifier in question.essential:
            found = answer(name, row(identifier, verdict, "needs a key"))
            assert (found.answer, found.unmet, bool(found.step)) == (Answer.PARTLY, (identifier,), True)


@pytest.mark.parametrize("verdict", [*UNDECIDED, Outcome.NOT_APPLICABLE])
def test_related_requirements_alone_answer_nothing(verdict):
    found = answer("routes", *(row(each, verdict, "needs a key") for each in QUESTIONS["routes"].essential))
    assert (found.answer, found.figure, bool(found.step)) == (Answer.NOT_TESTED, "", True)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (row("NET-ROUTE-019", Outcome.NOT_APPLICABLE), Answer.YES),
        (row("NET-ROUTE-021", Outcome.NOT_TESTED), Answer.YES),
        (row("NET-ROUTE-004", Outcome.VIOLATED), Answer.YES),
        (row("NET-DNS-006", Outcome.VIOLATED), Answer.YES),
        (row("NET-ROUTE-008", Outcome.VIOLATED), Answer.NO),
        (row("NET-ROUTE-008", Outcome.WAIVED), Answer.PARTLY),
    ],
    ids=["not applicable", "related and untested", "a SHOULD", "another question", "refuting", "waived"],
)
def test_other_verdicts(changed, expected):
    assert answer("routes", changed).answer is expected


def test_a_violation_wins_over_what_is_untested_and_names_its_cause():
    violated = row("NET-POD-006", Outcome.VIOLATED, "dropped", follows_from=("NET-ROUTE-008",))
    found = answer("pods", row("NET-POD-002", Outcome.NOT_TESTED), violated)
    assert (found.answer, found.step) == (Answer.NO, "fix NET-ROUTE-008")
    assert found.figure == "some pods of one cluster do not reach each other (dropped)"


@pytest.mark.parametrize(
    ("name", "violated", "note", "step"),
    [
        ("routes", ["NET-ROUTE-020"], "1 advisory", ""),
        ("dns", ["NET-DNS-013"], "1 advisory", ""),
        ("routes", ["NET-ROUTE-002", "NET-ROUTE-020"], "2 advisories", ""),
        ("routes", ["NET-ROUTE-006"], "1 related violation", "fix NET-ROUTE-006"),
        ("mtu", ["NET-MTU-010"], "1 related violation", "fix NET-MTU-010"),
    ],
)
def test_violations_that_leave_the_sentence_true_are_counted(name, violated, note, step):
    found = answer(name, *(row(each, Outcome.VIOLATED) for each in violated))
    assert (found.answer, found.notes, found.step) == (Answer.YES, (note,), step)


def test_survival_has_the_worst_rto_and_names_the_stand_in():
    impacts = [
        SimpleNamespace(rto_s=rto, budget_s=budget, kept=True, resumed=True)
        for rto, budget in ((28.9, 30), (29.2, 30), (90, None))
    ]
    outages = [SimpleNamespace(service=[each], mode="pods", lost=("west",)) for each in impacts]
    found = answer_questions(results(), PLAN, stand_ins=["database"], outages=outages)
    assert [each.brief_figure(80) for each in found if each.notes] == [
        "the worst RTO is 29.2 s (budget 30 s); west lost; PostgreSQL stand-in"
    ]


def test_the_step_has_the_most_prerequisites():
    one = row("NET-MTU-001", Outcome.NOT_TESTED, "needs a")
    two = row("NET-MTU-004", Outcome.NOT_TESTED, "needs a and b", prerequisites=2)
    assert answer("mtu", one, two).step == "needs a and b"


@pytest.mark.parametrize(("ports", "title"), [((5432,), "Only 5432"), ((1, 2, 3, 4), "Only declared ports")])
def test_the_title_has_the_declared_ports(ports, title):
    plan = replace(PLAN, policy=replace(PLAN.policy, all_flows=(AllowedFlow("client", "database", ports),)))
    assert answer("ports", plan=plan).title == title


def test_doctor_does_not_promise_what_depends_on_the_run():
    conditional = row("NET-POD-002", Outcome.MET)
    conditional = replace(conditional, checks=(replace(conditional.checks[0], warnings=("tested if it rains",)),))
    found = predict_answers(results(conditional), PLAN)[1]
    assert (found.answer, found.step) == (Answer.PARTLY, "tested if it rains")


@pytest.mark.parametrize(
    ("scope", "requested", "code"),
    [
        (GateScope(), (), 0),
        (GateScope(include=("routes",)), (), 11),
        (GateScope(include=("dns",)), (), 0),
        (GateScope(include=("routes",), exclude=("NET-ROUTE",)), (), 11),
        (GateScope(include=("routes",), exclude=("NET-ROUTE-008",)), (), 0),
        (GateScope(include=("routes",)), ("NET-ROUTE-005",), 0),
        (GateScope(include=("routes",)), ("NET-ROUTE",), 11),
        (GateScope(include=("NET-ROUTE",)), ("NET-ROUTE",), 11),
        (GateScope(), ("NET-ROUTE",), 0),
        (GateScope(), ("NET-ROUTE-008",), 11),
    ],
)
def test_gate_with_an_essential_requirement_that_needs_an_opt_in(scope, requested, code):
    run = results(row("NET-ROUTE-008", Outcome.NOT_TESTED), row("NET-DNS-016", Outcome.NOT_TESTED))
    assert Gate(run, "must", scope, (), date.min, requested).exit_code == code


def test_essential_requirements_can_fail_the_default_gate():
    assert {CATALOGUE.get(each).level for question in QUESTIONS.values() for each in question.essential} == {Level.MUST}


def test_the_manual_and_the_ci_templates_name_the_questions():
    table = re.findall(r"^\| `(\w+)` \|.*\| (.*) \|$", (ROOT / "docs/reference/answers.md").read_text(), re.MULTILINE)
    assert table == [(name, ", ".join(each.essential)) for name, each in QUESTIONS.items()]
    for template in ("github-actions.yaml", "gitlab-ci.yaml"):
        [names] = re.findall(r"--require-answers=(\S+)", (ROOT / "examples/deploy" / template).read_text())
        assert set(names.split(",")) == set(QUESTIONS) - {"survival"}


def test_every_report_has_the_answers_before_the_root_cause(tmp_path):
    run = finished_run(tmp_path, {"NET-DNS-006": "NXDOMAIN"})
    allure = render_results(run)["environment.properties"].decode().replace("\\ ", " ")
    for report in (render_summary(run), render_markdown(run), render_html(run), allure):
        lead = report[: report.index("Root cause")]
        assert [each.title for each in run.compliance.answers if each.title not in lead] == []
        assert "fix NET-DNS-006" in lead


NODE_ACCESS = {Capability.CNI_AGENTS, Capability.NODE_PROBES}


@pytest.mark.parametrize(
    ("name", "access", "untested", "evidence"),
    [
        ("routes", (), (), "from probe pods and CalicoNodeStatus; kernel routes not read"),
        ("routes", (), ("NET-ROUTE-006",), "from probe pods; kernel routes not read"),
        ("routes", NODE_ACCESS, (), "from the routing tables of the nodes"),
        ("pods", NODE_ACCESS, (), "from probe pods, not the database's pods"),
        ("pods", {Capability.WORKLOAD_PROBES}, (), "from probe pods and the database's pods"),
        ("mtu", (), (), "from configuration, path MTU and hop count; not captured"),
        ("mtu", (), ("NET-MTU-004",), "from probe pods; not captured"),
        ("dns", (), (), "from probe pods, not the database's pods"),
        ("dns", {Capability.SECRETS}, (), "from probe pods and the database's pods"),
        ("dns", {Capability.SECRETS}, ("NET-DNS-007",), "from probe pods, not the database's pods"),
        ("survival", (), ("DB-SURV-001",), "from the placement of replicas; no outage"),
        ("ports", (), (), "from the policies and test pods; other nodes and egress sampled"),
    ],
)
def test_an_answer_says_what_it_rests_on(name, access, untested, evidence):
    run = results(*(row(each, Outcome.NOT_TESTED) for each in untested))
    notes = {each.question: each.notes for each in answer_questions(run, PLAN, access=access)}
    assert notes[name][0] == evidence
