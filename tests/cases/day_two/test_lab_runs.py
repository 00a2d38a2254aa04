"""Replay runs on the labs during and after a change of regions or nodes. lab_runs.yaml describes the keys."""

import re
import shutil
from dataclasses import make_dataclass
from pathlib import Path

import pytest

from meshproof.probes.observers.observer import families
from meshproof.storage.facts import facts_file, read_facts, write_facts
from tests.cases.edges.edits import edited
from tests.cases.harness import read_case
from tests.cases.replays import replay_in_process

pytestmark = pytest.mark.slow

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

    report = replay_in_process(recording, tmp_path / "reports", case["exit"])

    print(*report["screen"], sep="\n")  # noqa: T201 - shown if the test fails
    screen = " ".join(" ".join(report["screen"]).split())
    answers = {answer["question"]: answer["answer"] for answer in report["answers"]}
    advisories = {row["id"] for row in report["requirements"] if row["advisory"]}
    assert case.get("answers", {}).items() <= answers.items()
    assert advisories.issuperset(case.get("advisories", ()))
    assert [text for text in case.get("says", ()) if text not in screen] == []
    assert [text for text in case.get("omits", ()) if text in screen] == []
