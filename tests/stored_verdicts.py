"""Compare the replay of a recording with the verdicts in its expected.txt."""

import re

from meshproof.judge.checks import all_checks
from meshproof.model.catalogue import load_catalogue
from tests.cases.expected import RECORDINGS, expected_verdicts


def recorded_rows(report):
    """Return the requirements in compliance.json, except those that need a family newer than the recording.

    The stored verdicts detect the loss of a family that was recorded.
    """
    unrecorded = re.compile(r"the recording .+ has no \w+ facts")
    return [row for row in report["requirements"] if not unrecorded.search(row["reason"])]


def assert_answers_agree_with_gate(report):
    """Assert that no answer in compliance.json is yes while one of its essential requirements fails the gate."""
    essential = {question.name: question.essential.keys() for question in load_catalogue().questions}
    for answer in report["answers"]:
        if essential[answer["question"]] & set(report["gate"]["blocking"]):
            assert answer["answer"] != "yes", answer


def assert_stored_verdicts(name, report):
    """Assert the verdicts in compliance.json of a replay with `-m "not disruptive"`, which `meshproof demo` is too."""
    assert_answers_agree_with_gate(report)
    deselected = {check.requirement: "not-covered" for check in all_checks() if "disruptive" in check.marks}
    stored = expected_verdicts(RECORDINGS[f"recordings/{name}"]) | deselected
    observed = {row["id"]: row["verdict"] for row in report["requirements"]}
    reasons = {row["id"]: row["reason"] for row in report["requirements"]}
    changes = [
        f"{key}: stored {stored.get(key)}, observed {observed.get(key)}: {reasons.get(key, '')}"
        for key in sorted(stored | observed)
        if stored.get(key) != observed.get(key)
    ]
    assert not changes, "\n".join([*changes, "If these changes are intended, run `make verdicts`."])
