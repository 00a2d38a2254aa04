"""Every kind of fix has been applied as it is printed, and the next run passed.

A folder has the recording of a run with a fault, and `trial.json`: what that run printed, and what followed.
`precondition_added_later` has the read-only lines that a script has gained since; another trial has run those.
"""

import json
import re
from pathlib import Path

import pytest

from meshproof.model.advice import FixKind
from tests.cases.replays import replay_in_process
from tests.paths import ROOT

pytestmark = pytest.mark.slow

TRIALS = {path.parent: json.loads(path.read_text()) for path in sorted(Path(__file__).parent.glob("*/trial.json"))}


@pytest.mark.parametrize("kind", FixKind)
def test_a_kind_of_fix_has_a_trial_or_cites_its_source(kind):
    is_tried = any(fix["kind"] == kind.value for trial in TRIALS.values() for fix in trial["fixes"])

    assert is_tried != bool(kind.source)


def test_the_manual_says_which_kinds_are_not_tried():
    tables = (ROOT / "docs/reference/advice.md").read_text().partition("## The fixes")[2]
    tried, untried = tables.split("**not tried**")

    assert set(re.findall(r"(?m)^\| `([a-z-]+)` \|", tried)) == {kind.value for kind in FixKind if not kind.source}
    assert set(re.findall(r"\((https://\S+)\)", untried)) == {kind.source for kind in FixKind if kind.source}


@pytest.mark.parametrize("recording", TRIALS, ids=lambda path: path.name)
def test_a_fix_is_printed_as_it_was_tried(recording, tmp_path):
    trial = TRIALS[recording]

    report = replay_in_process(recording, tmp_path)

    printed = [cause for cause in (report["root_cause"], *report["other_causes"]) if cause["fix"]]
    later = trial.get("precondition_added_later", "")
    assert [(cause["fix"], cause["changes"], cause["apply"].replace(later, "")) for cause in printed] == [
        (fix["kind"], fix["changes"], fix["script"]) for fix in trial["fixes"]
    ], "try what is printed now, and record that trial"
    assert trial["exit_code_after"] == 0
    assert [fix["kind"] for fix in trial["fixes"] if fix["confirm_showed_fault"] is False] == []
    # kubectl accepts a label or an annotation that a node has already, and changes nothing.
    repeatable = {fix["kind"] for fix in trial["fixes"] if fix["exit_code_pasted_again"] == 0}
    assert repeatable <= {"route-reflectors"}
