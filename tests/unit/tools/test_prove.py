"""Tests for fault injection reports, resuming, and the assignment of faults to labs."""

import json
from contextlib import contextmanager
from datetime import date
from types import SimpleNamespace

import pytest

from meshproof.lab.admin import FaultError
from meshproof.model.plan import Waiver
from meshproof.model.verdict import Finding, conclude
from meshproof.storage.serialization import to_json
from tests.trials import prove
from tests.trials.proof import FaultTrial, ProofRecord

AWS, AZURE = "aws-calico", "azure-cilium"


def trial(name, profile=AWS, requirement="POD-1", **fields):
    return FaultTrial(name, profile, requirement, "policy", **fields)


def test_layer_is_not_judged_in_a_batch(tmp_path):
    record = ProofRecord(tmp_path, [(AWS, "a")])
    record.add(trial("a", detected=True, layer_named="dns", batch=["b"]))
    assert record.write()["layers_right"] is None
    assert "| policy | not judged in a batch |" in (tmp_path / "proof.md").read_text()
    record.add(trial("c", detected=True, layer_named="policy"))
    record.add(trial("d", detected=True, layer_named="dns"))
    assert record.write()["layers_right"] == 0.5


def test_reports_totals_and_coverage_per_profile(tmp_path):
    baseline = {AWS: {"x::test_pings": "POD-1", "x::test_data": "POD-3"}, AZURE: {"x::test_pings": "POD-1"}}
    record = ProofRecord(tmp_path, [(AWS, "a"), (AZURE, "b"), (AZURE, "c"), (AZURE, "d")], baseline=baseline)
    record.add(trial("a", detected=True, red={"x::test_pings": "POD-1", "x::test_else": "POD-5"}, layer_named="policy"))
    record.add(trial("b", AZURE, unexpected=["POD-4"]))
    data = json.loads((tmp_path / "proof.json").read_text())
    assert (data["detection_rate"], data["false_alarms"], data["layers_right"]) == (0.25, 1, 0.25)
    assert data["uncovered"] == {AWS: ["POD-3"], AZURE: ["POD-1"]}
    assert data["never_red"] == ["x::test_data"]
    page = (tmp_path / "proof.md").read_text()
    assert "2 faults tried, 2 not tried" in page
    assert "| a | POD-1 | yes | test_pings | policy | the same |" in page
    assert "| policy | NONE |  | POD-4 |" in page
    assert "- `x::test_data`" in page
    assert page.index(f"## {AWS}") < page.index("| a |") < page.index(f"## {AZURE}") < page.index("| b |")


def test_a_waived_violation_does_not_place_a_fault(tmp_path):
    violations = [Finding(subject, "2", "fewer") for subject in ("single reflector of east", "cluster west")]
    (tmp_path / "verdict.json").write_text(to_json(conclude(expected="2", examined=2, violations=violations, gaps=())))
    report = {"requirements": [{"id": "NET-ROUTE-004", "evidence": [{"path": "./verdict.json"}]}]}
    waiver = Waiver("NET-ROUTE-004", "single *", "accepted", "network team", date.max)
    assert prove.SuiteRun(tmp_path, report, [waiver]).places("NET-ROUTE-004") == ["cluster west"]


def test_trial_pass_conditions():
    assert trial("a", detected=True).passed
    assert not trial("a").passed
    assert not trial("a", detected=True, unexpected=["POD-4"]).passed
    assert not trial("a", detected=True, error="the lab did not heal").passed


def test_resume_keeps_passed_trials_and_earlier_attempts(tmp_path):
    selected = [(AWS, name) for name in "abcd"]
    interrupted, record = ProofRecord(tmp_path, selected), ProofRecord(tmp_path, selected)
    interrupted.resume(narrow=False)
    for result in (trial("a", detected=True), trial("b", error="no healing")):
        interrupted.add(result)
    record.resume(narrow=False)
    assert record.pending == selected[1:]
    record.add(trial("b", detected=True))
    assert f"- b ({AWS}): MISSED, no healing; then detected" in (tmp_path / "proof.md").read_text()


def test_resuming_with_another_scope_loses_nothing(tmp_path, capsys):
    ProofRecord(tmp_path, []).add(trial("a", detected=True, narrow=True))
    before = (tmp_path / "proof.json").read_text()
    assert prove.main(["--resume", "--reports", str(tmp_path)]) == 4
    assert "has narrow trials" in capsys.readouterr().err
    assert (tmp_path / "proof.json").read_text() == before


def test_rejects_malformed_results(tmp_path):
    (tmp_path / "proof.json").write_text('{"faults": [{}]}')
    with pytest.raises(ValueError, match=r"proof\.json is malformed"):
        ProofRecord(tmp_path, []).resume(narrow=False)


def test_replaces_a_damaged_lab_and_skips_an_unhealthy_kind(tmp_path, monkeypatch):
    events = []

    @contextmanager
    def temporary_lab(kind, slowdown):
        events.append(kind[0])
        yield kind[0]

    class Lab:
        def __init__(self, name, *_, **__):
            self.profile, self.reusable = name, True

        def run_baseline(self):
            events.append("baseline")
            if self.profile == AZURE:
                raise FaultError("unhealthy")
            return {}

        def run_batch(self, faults):
            [fault] = faults
            events.append(fault.name)
            self.reusable = fault.name != "b"
            return [trial(fault.name, detected=True)]

    monkeypatch.setattr(prove, "temporary_lab", temporary_lab)
    monkeypatch.setattr(prove, "TrialLab", Lab)
    monkeypatch.setattr(prove.state, "all_labs", list)
    keys = [(AZURE, "z"), *((AWS, name) for name in "abc")]
    record = ProofRecord(tmp_path, keys)
    prove.prove(
        {key: SimpleNamespace(name=key[1], database=False, left_out=None) for key in keys},
        record,
        tmp_path,
        narrow=False,
    )
    assert events == [AZURE, "baseline", AWS, "baseline", "a", "b", AWS, "c"]
    assert record.pending == [(AZURE, "z")]
