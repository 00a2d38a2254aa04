"""Replay runs on the labs during and after a change of regions or nodes. lab_runs.yaml describes the keys."""

import re
import shutil
from dataclasses import make_dataclass
from pathlib import Path

import pytest

from meshproof.probes.observers.observer import families
from meshproof.reporting.terminal import SCREEN_COLUMNS, format_summary
from meshproof.storage.facts import facts_file, read_facts, write_facts
from tests.cases.edges.edits import edited
from tests.cases.harness import read_case
from tests.cases.stored_causes import NAMES, assert_stored_causes
from tests.cases.whole_replay import WholeReplay

FOLDER = Path(__file__).parent
CASES = read_case(FOLDER / "lab_runs.yaml")


def edited_copy(recording, edits, folder):
    shutil.copytree(recording, folder, ignore=shutil.ignore_patterns("manifest.json"))
    for edit in edits:
        family = re.match(r"\w+", edit)[0]
        path, kind = facts_file(folder / "facts", family), families()[family].kind
        world = make_dataclass("World", [(family, kind)])(read_facts(path, kind))
        write_facts(path, getattr(edited(world, edit), family))
    return folder


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_lab_run(case, tmp_path):
    recording = (FOLDER / case["recording"]).resolve()
    if "edits" in case:
        recording = edited_copy(recording, case["edits"], tmp_path / "copy")
    replay = WholeReplay(recording, tmp_path / "reports")

    report = replay.compliance(with_database_state=True)

    lines = format_summary(report, "report", "", SCREEN_COLUMNS, lambda text, **_: text)
    print(*lines, sep="\n")  # noqa: T201 - shown if the test fails
    screen = " ".join(" ".join(lines).split())
    answers = {answer.question: answer.answer.value for answer in report.answers}
    advisories = {result.requirement for result in replay.results if result.violations and result.advisory}
    assert report.run.exit == case["exit"]
    assert case.get("answers", {}).items() <= answers.items()
    assert advisories.issuperset(case.get("advisories", ()))
    assert [text for text in case.get("says", ()) if text not in screen] == []
    assert [text for text in case.get("omits", ()) if text in screen] == []
    if recording in NAMES:
        assert_stored_causes(NAMES[recording], report)


def test_every_recording_is_replayed_without_edits():
    """test_causes.py leaves their stored causes to this module."""
    replayed = {FOLDER / case["recording"] for case in CASES.values() if "edits" not in case}
    assert replayed == {path.parent for path in FOLDER.rglob("fleet.json")}
