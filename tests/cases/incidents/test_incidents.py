"""Replay the trials of `make prove ARGS=--incidents`, and judge them as that does. A folder is PROFILE/FAULT."""

import re
from functools import cache
from pathlib import Path

import pytest

from meshproof.lab.topology import TOPOLOGIES
from meshproof.reporting.database_state import TOLERATED
from tests.cases.replays import replay_in_process
from tests.trials.cause_review import review_incident
from tests.trials.faults import catalogue
from tests.trials.faults.incidents import incidents, unready_by_network
from tests.trials.faults.model import together

pytestmark = pytest.mark.slow

RECORDINGS = sorted(path.parent for path in Path(__file__).parent.glob("*/*/fleet.json"))

EXIT_CODES = {"down-api-server-": 11, "down-cilium-operator-": 0}
"""By the start of a fault's name, if it is not 1. Without Cilium's operator, all that a run measures still works."""

TOPOLOGY = {
    "down-region-off": "✕ region lost",
    "down-api-server-": "? API unreachable",
    "down-kubelet-hangs": "✕ 1 node down",
    "down-cni-plugin-missing": "✕ 1 node unusable",
}
"""By the start of a fault's name, how the report's topology marks one region."""


@cache
def faults_of(profile):
    lab = TOPOLOGIES[profile]("demo", database=True)
    return {fault.name: fault for fault in (*catalogue(lab), *incidents(lab), *unready_by_network(lab))}


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_the_causes_are_what_was_planted(recording, tmp_path):
    fault = together(*(faults_of(recording.parent.name)[name] for name in recording.name.split("+")))
    exit_code = next((code for start, code in EXIT_CODES.items() if recording.name.startswith(start)), 1)

    report = replay_in_process(recording, tmp_path, exit_code)

    assert review_incident(fault, report) == (True, []), "\n".join(report["screen"])
    assert not any(TOLERATED in answer["figure"].lower() for answer in report["answers"]), (
        "the guard refuses every outage"
    )
    page = (tmp_path / "latest/compliance.html").read_text(encoding="utf-8")
    if marks := [mark for start, mark in TOPOLOGY.items() if recording.name.startswith(start)]:
        assert re.findall(r'class="name">([✕?] .*)</text>', page) == marks
