"""The summary fits on the last screen, whatever fails."""

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.verdict import Outcome
from meshproof.reporting.model import Answer, AnswerEntry
from meshproof.reporting.terminal import format_answers, format_summary
from tests.unit.reporting.html_samples import finished_run


def plain(text, **_):
    return text


@pytest.mark.parametrize("width", [80, 120])
@pytest.mark.parametrize(("more", "cause"), [(0, ["Root cause *", "  explains *"]), (9, ["Causes *, listed above; *"])])
def test_the_answer_takes_at_most_20_rows(tmp_path, width, more, cause):
    violated = {each.id: f"{each.id} " + "long words " * 100 for each in load_catalogue().requirements}
    compliance = finished_run(tmp_path, violated).compliance
    compliance = compliance.model_copy(update={"other_causes": compliance.other_causes[:more]})
    lines = format_summary(
        compliance, "r" * 90, "meshproof run prod.yaml --rerun-failed", width, lambda text, **_: text
    )
    answer = lines[len(lines) - lines[::-1].index("") :]
    assert sum(-(-len(line) // width) for line in answer) <= 20
    pytest.LineMatcher(answer).fnmatch_lines(["FAILED: 0 of *", *cause, "Report *"])
    assert any(line.startswith("Also violated") for line in lines)


def test_each_cause_appears_once_in_order(tmp_path):
    violated = {"NET-POD-002": "lost probes", "SEC-TLS-012": "expired", "NET-DNS-001": "no zone"}
    compliance = finished_run(tmp_path, violated).compliance
    lines = format_summary(compliance, "report", "", 120, plain)
    shown = [line[:14].strip() for line in lines if line.startswith(("Root cause", "Other causes", "Also violated"))]
    assert shown == ["Root cause", "Root cause 2", "Root cause 3"]
    assert "  violates    NET-POD-002; fails the gate because it was measured" in lines


@pytest.mark.parametrize(
    ("result", "blocking", "expected"),
    [
        ("INCOMPLETE", (), []),
        ("FAILED", ("NET-POD-002",), ["Gate          failed because of NET-POD-002"]),
        ("FAILED", ("NET-ROUTE-004", "NET-POD-002"), []),
    ],
)
def test_says_what_decided_the_gate_if_the_root_cause_did_not(tmp_path, result, blocking, expected):
    compliance = finished_run(tmp_path, {"NET-ROUTE-004": "one route reflector"}).compliance
    gate = compliance.gate.model_copy(update={"result": result, "blocking": blocking})
    lines = format_summary(compliance.model_copy(update={"gate": gate}), "report", "", 120, lambda text, **_: text)
    assert [line for line in lines if line.startswith("Gate")] == expected


def test_the_answers_come_first(tmp_path):
    compliance = finished_run(tmp_path, {"NET-DNS-006": "NXDOMAIN"}).compliance
    assert format_summary(compliance, "report", "", 120, plain)[:9] == [
        "",
        "Route exchange         yes  fine; from the routing tables of the nodes; Calico stand-in",
        "Pod reachability       yes  fine; from probe pods and the database's pods; Calico stand-in",
        "MTU and encapsulation  yes  fine; from probe pods and captures; Calico and tunnel stand-ins",
        "Cross-cluster DNS      no   a database name does not resolve correctly (NXDOMAIN); fix NET-DNS-006",
        "Quorum and survival    yes  fine; PostgreSQL stand-in; your tables are not measured without database.canaries",
        "Only 26257/8080        yes  fine; from the policies and the database's pods; other nodes and egress sampled; "
        "Calico",
        "                            stand-in",
        "",
    ]


@pytest.mark.parametrize(
    ("width", "expected"),
    [
        (80, ["MTU  partly  24/24 paths conform (MTU 1450); needs the tier node-access"]),
        (60, ["MTU  partly  24/24 paths conform; needs the tier node-access"]),
        (50, ["MTU  partly  24/24 paths conform; needs the tier", "             node-access"]),
    ],
)
def test_the_details_give_way_to_the_step(width, expected):
    texts = {"title": "MTU", "figure": "24/24 paths conform (MTU 1450)", "step": "needs the tier node-access"}
    answer = AnswerEntry(question="mtu", answer=Answer.PARTLY, requirement=None, unmet=(), **texts)
    assert list(format_answers([answer], width, plain)) == expected


def test_an_answer_is_never_cut(tmp_path):
    routes = finished_run(tmp_path, {"NET-ROUTE-008": "long words " * 50}).compliance.answers[0]
    assert routes.brief_figure(10) == "a node lacks a correct route to remote pods; Calico stand-in"


def test_a_first_run_has_one_next_step(tmp_path):
    compliance = finished_run(tmp_path).compliance
    rows = [row.model_copy(update={"verdict": Outcome.NOT_TESTED, "reason": row.id}) for row in compliance.requirements]
    answers = [each.model_copy(update={"unmet": ("ID",), "step": "needs a tier"}) for each in compliance.answers]
    first = compliance.model_copy(update={"requirements": rows[:14], "answers": answers})
    assert format_summary(first, "report", "", 120, plain)[-3:-1] == [
        "Not tested    14 requirements; the report lists what each needs",
        "Next step     Route exchange: needs a tier",
    ]


def test_a_run_that_passes_has_no_root_cause_and_nothing_to_rerun(tmp_path):
    compliance = finished_run(tmp_path, {"NET-ROUTE-004": "one route reflector"}).compliance
    lines = format_summary(compliance, "report", "meshproof run prod.yaml --rerun-failed", 120, plain)
    assert compliance.summary.endswith("requirements met, 1 advisory; verified a lab, not your clusters")
    assert "Advisory      one route reflector" in lines
    assert [line for line in lines if line.startswith(("Root cause", "Rerun", "  run again"))] == []


@pytest.mark.parametrize("field", ["text", "remedy"])
def test_advice_is_never_cut_off(tmp_path, field):
    advice = "Set this field. " * 60 + "Then restart."
    compliance = finished_run(tmp_path, {"NET-ROUTE-008": "no route"}).compliance
    compliance = compliance.model_copy(update={"root_cause": compliance.root_cause.model_copy(update={field: advice})})
    assert advice in " ".join(" ".join(format_summary(compliance, "report", "", 80, plain)).split())
