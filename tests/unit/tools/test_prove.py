"""Tests for fault injection reports, resuming, and the assignment of faults to labs."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from meshproof.lab.faults.model import Fault
from meshproof.lab.tools import proof, prove
from meshproof.lab.tools.proof import FaultTrial, PreviousResults, ProofRecord, Revision
from meshproof.model.layer import Layer


def fault(name: str, requirement: str = "NET-POD-001") -> Fault:
    return Fault(name, f"{name} is broken", Layer.POLICY, requirement, (), lambda _: True, frozenset({"NET-POD-005"}))


def test_reports_totals_and_coverage_per_profile() -> None:
    trials = [
        FaultTrial(
            fault("a"),
            "aws-calico",
            killed=True,
            verdicts={"NET-POD-001": "violated"},
            violated_checks={"suites/x.py::test_pings": "NET-POD-001", "suites/x.py::test_else": "NET-POD-005"},
            layer_named="policy",
        ),
        FaultTrial(
            fault("b", "NET-POD-002"),
            "azure-cilium",
            verdicts={"NET-POD-004": "inconclusive"},
            unexpected=("NET-POD-004",),
        ),
    ]
    baseline = {
        ("aws-calico", False): {"suites/x.py::test_pings": "NET-POD-001", "suites/x.py::test_names": "NET-POD-001"},
        ("aws-calico", True): {"suites/x.py::test_data": "NET-POD-003"},
        ("azure-cilium", False): {"suites/x.py::test_pings": "NET-POD-001", "suites/x.py::test_udp": "NET-POD-002"},
    }
    data = proof.as_data(trials, baseline, 12.34)
    assert (data["kill_rate"], data["false_alarms"], data["seconds"]) == (0.5, 1, 12.3)
    assert data["profiles"]["aws-calico"] == {
        "tried": 1,
        "kill_rate": 1.0,
        "false_alarms": 0,
        "layers_right": 1.0,
        "uncovered": ["NET-POD-003"],
    }
    assert data["profiles"]["azure-cilium"]["uncovered"] == ["NET-POD-001", "NET-POD-002"]
    assert data["uncovered"] == ["NET-POD-001", "NET-POD-002", "NET-POD-003"]
    assert data["never_red"] == ["suites/x.py::test_data", "suites/x.py::test_names", "suites/x.py::test_udp"]
    assert data["layers_right"] == 0.5
    page = proof.as_markdown(trials, data)
    assert "names the layer of 1 of 2 faults (50%)" in page
    assert "| NET-POD-001 | yes | test_pings | policy | the same |" in page
    assert "- `suites/x.py::test_names`" in page
    assert "| policy | NONE |" in page
    assert page.index("## aws-calico") < page.index("| a |") < page.index("## azure-cilium") < page.index("| b |")


def test_trial_pass_conditions() -> None:
    assert FaultTrial(fault("a"), "aws-calico", killed=True).passed
    assert not FaultTrial(fault("a"), "aws-calico").passed
    assert not FaultTrial(fault("a"), "aws-calico", killed=True, unexpected=("NET-POD-004",)).passed
    assert not FaultTrial(fault("a"), "aws-calico", killed=True, error="the lab did not heal").passed


def test_backlog_assigns_labs_by_queue_length() -> None:
    backlog = prove.Backlog({"aws-calico": [fault(f"a{n}") for n in range(6)], "azure-cilium": [fault("b")]})
    assert [backlog.assign_lab() for _ in range(3)] == [
        ("aws-calico", True),
        ("aws-calico", False),
        ("aws-calico", False),
    ]
    backlog.discard("aws-calico")
    assert backlog.assign_lab() == ("azure-cilium", True)
    assert backlog.take("azure-cilium").name == "b"
    assert backlog.take("azure-cilium") is None
    assert backlog.assign_lab() is None


REVISION = Revision("c0ffee", "this-code")


def read_entries(folder: Path) -> dict[str, dict[str, Any]]:
    data = json.loads((folder / "proof.json").read_text())
    return {entry["name"]: entry for entry in data["faults"]}


def test_trial_is_persisted_immediately(tmp_path: Path) -> None:
    record = ProofRecord(tmp_path, {"aws-calico": [fault("a"), fault("b")]}, REVISION)
    record.add(FaultTrial(fault("a"), "aws-calico", killed=True, unchecked=("NET-ROUTE-017",)))
    entries = read_entries(tmp_path)
    assert (entries["a"]["killed"], entries["a"]["tries"], entries["a"]["commit"]) == (True, 1, "c0ffee")
    assert entries["a"]["not_checked"] == ["NET-ROUTE-017"]
    assert (entries["b"]["killed"], entries["b"]["tries"]) == (False, 0)
    assert entries["b"]["error"].startswith("not tried")
    assert "1 of 2 faults were planted, 1 killed" in (tmp_path / "proof.md").read_text()
    assert {path.name for path in tmp_path.iterdir()} == {"proof.json", "proof.md"}


def test_resume_repeats_a_trial_that_named_the_wrong_place(tmp_path: Path) -> None:
    placed = replace(fault("a"), place="node-1")
    catalogues = {"aws-calico": [placed]}
    trial = FaultTrial(placed, "aws-calico", killed=False, verdicts={"NET-POD-001": "violated"})
    ProofRecord(tmp_path, catalogues, REVISION).add(trial)
    [loaded] = proof.load_results(tmp_path, catalogues, None, narrow=False).trials.values()
    assert not loaded.passed


def test_resume_keeps_previous_attempts(tmp_path: Path) -> None:
    catalogues = {"aws-calico": [fault("a"), fault("b"), fault("c")]}
    interrupted = ProofRecord(tmp_path, catalogues, REVISION)
    interrupted.add_baseline(("aws-calico", False), {"suites/x.py::test_pings": "NET-POD-001"})
    interrupted.add(FaultTrial(fault("a"), "aws-calico", killed=True, verdicts={"NET-POD-001": "violated"}))
    interrupted.add(FaultTrial(fault("b"), "aws-calico", error="the lab did not heal"))

    record = ProofRecord(
        tmp_path, catalogues, REVISION, proof.load_results(tmp_path, catalogues, REVISION.code, narrow=False)
    )
    assert [name for name in "abc" if not record.has_passed("aws-calico", fault(name))] == ["b", "c"]
    assert record.has_baseline(("aws-calico", False))
    assert not record.has_baseline(("aws-calico", True))
    record.add(FaultTrial(fault("b"), "aws-calico", killed=True, verdicts={"NET-POD-001": "violated"}))
    entries = read_entries(tmp_path)
    assert entries["a"]["tries"] == 1
    assert (entries["b"]["killed"], entries["b"]["tries"]) == (True, 2)
    assert entries["b"]["earlier"] == ["survived, the lab did not heal"]
    assert "- b (aws-calico): survived, the lab did not heal; then killed" in (tmp_path / "proof.md").read_text()


@pytest.mark.parametrize(("code", "narrow"), [("other-code", False), ("this-code", True)])
def test_resume_ignores_other_revision_or_scope(tmp_path: Path, code: str, narrow: bool) -> None:
    catalogues = {"aws-calico": [fault("a")]}
    ProofRecord(tmp_path, catalogues, REVISION).add(FaultTrial(fault("a"), "aws-calico", killed=True))
    assert not proof.load_results(tmp_path, catalogues, code, narrow=narrow).trials


def test_any_code_keeps_original_revision(tmp_path: Path) -> None:
    catalogues = {"aws-calico": [fault("a")]}
    killed = FaultTrial(fault("a"), "aws-calico", killed=True, verdicts={"NET-POD-001": "violated"})
    ProofRecord(tmp_path, catalogues, REVISION).add(killed)
    previous = proof.load_results(tmp_path, catalogues, None, narrow=False)
    ProofRecord(tmp_path, catalogues, Revision("beef", "later-code"), previous).write()
    assert read_entries(tmp_path)["a"]["commit"] == "c0ffee"
    assert read_entries(tmp_path)["a"]["killed"]


def test_missing_results_are_empty(tmp_path: Path) -> None:
    assert proof.load_results(tmp_path, {}, None, narrow=False) == PreviousResults()


def test_rejects_malformed_results(tmp_path: Path) -> None:
    (tmp_path / "proof.json").write_text('{"faults": [{}]}')
    with pytest.raises(ValueError, match=r"proof\.json is malformed"):
        proof.load_results(tmp_path, {}, None, narrow=False)


def test_uncommitted_code_changes_revision(tmp_path: Path) -> None:
    (tmp_path / "probes").mkdir()
    module = tmp_path / "probes" / "client.py"
    module.write_text("before")
    before = proof.current_revision(tmp_path)
    (tmp_path / "README.md").write_text("no code")
    assert proof.current_revision(tmp_path) == before
    module.write_text("after")
    assert proof.current_revision(tmp_path).code != before.code
