"""The summary fits on the last screen, whatever fails."""

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.reporting.terminal import format_summary
from tests.unit.reporting.html_samples import finished_run


@pytest.mark.parametrize("width", [80, 120])
def test_the_answer_takes_at_most_20_rows(tmp_path, width):
    violated = {each.id: f"{each.id} " + "long words " * 100 for each in load_catalogue().requirements}
    compliance = finished_run(tmp_path, violated).compliance
    lines = format_summary(
        compliance, "r" * 90, "meshproof run prod.yaml --rerun-failed", width, lambda text, **_: text
    )
    answer = lines[lines.index("") + 1 :]
    assert sum(-(-len(line) // width) for line in answer) <= 20
    pytest.LineMatcher(answer).fnmatch_lines(["FAILED: 0 of *", "Root cause *", "  explains *", "Report *"])
    assert any(line.startswith("Also violated") for line in lines)


@pytest.mark.parametrize(
    ("result", "blocking", "expected"),
    [
        ("INCOMPLETE", (), ["Gate          passed, with exit code 0"]),
        ("FAILED", ("NET-POD-002",), ["Gate          failed because of NET-POD-002"]),
        ("FAILED", ("NET-ROUTE-004", "NET-POD-002"), []),
    ],
)
def test_says_what_decided_the_gate_if_the_root_cause_did_not(tmp_path, result, blocking, expected):
    compliance = finished_run(tmp_path, {"NET-ROUTE-004": "one route reflector"}).compliance
    gate = compliance.gate.model_copy(update={"result": result, "blocking": blocking})
    lines = format_summary(compliance.model_copy(update={"gate": gate}), "report", "", 120, lambda text, **_: text)
    assert [line for line in lines if line.startswith("Gate")] == expected
