"""Compare the replay of a recording with its table in tests/recordings/verdicts/."""

import os
import re

import yaml

from meshproof.model.catalogue import load_catalogue
from tests.paths import ROOT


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


def assert_stored_verdicts(recording, report):
    """Assert that each requirement in compliance.json has its stored verdict. With $UPDATE_VERDICTS, store it first."""
    assert_answers_agree_with_gate(report)
    table = ROOT / f"tests/recordings/verdicts/{recording}.yaml"
    observed = {row["id"]: row["verdict"] for row in report["requirements"]}
    if os.environ.get("UPDATE_VERDICTS"):
        table.write_text(yaml.safe_dump(observed))
    stored = yaml.safe_load(table.read_text())
    reasons = {row["id"]: row["reason"] for row in report["requirements"]}
    changes = [
        f"{name}: stored {stored.get(name)}, observed {observed.get(name)}: {reasons.get(name, '')}"
        for name in sorted(stored | observed)
        if stored.get(name) != observed.get(name)
    ]
    assert not changes, "\n".join([*changes, "If these changes are intended, run `make verdicts`."])
