"""What no expected.txt shows: failures outside the requirements, repetitions and contradictions."""

from dataclasses import replace

import pytest

from meshproof.judge.results import CheckResult
from meshproof.judge.run import Request, Session, judge_run
from meshproof.model.catalogue import load_catalogue
from meshproof.model.changes import DiscardedResult
from meshproof.model.verdict import conclude, inconclusive
from meshproof.storage.changes import ChangeLog
from meshproof.storage.run_folder import begin_run
from meshproof.storage.safety import stop_disruptions
from meshproof.storage.selection import SelectedCheck
from tests.cases.expected import RECORDINGS
from tests.cases.replays import judge_in_process

MUST, SHOULD = "NET-ADDR-001", "NET-POD-013"
MET = conclude(expected="it holds", examined=1, gaps=())
HEALTHY = Session(
    [SelectedCheck(name, name, needs_environment=False) for name in (MUST, SHOULD)],
    [CheckResult(name, name, MET) for name in (MUST, SHOULD)],
)
FAILED_TEARDOWN = CheckResult(SHOULD, SHOULD, inconclusive("a pod was left"), phase="teardown")


@pytest.fixture
def run(tmp_path):
    return begin_run(tmp_path, "prod")


def judged(run, **changes):
    return judge_run(run, load_catalogue(), None, replace(HEALTHY, **changes), Request(filters=("-k",)))


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, 0),
        ({"has_other_failures": True}, 1),
        ({"lost": {"a test without a requirement": "worker gw0 crashed"}}, 1),
        ({"lost": {SHOULD: "worker gw0 crashed"}}, 11),
        ({"results": [*HEALTHY.results, FAILED_TEARDOWN]}, 11),
        ({"has_environment_error": True}, 11),
    ],
)
def test_a_run_passes_only_if_nothing_went_wrong_beside_its_checks(run, changes, expected):
    assert judged(run, **changes).exit_code == expected


def test_a_run_that_was_stopped_does_not_pass(run):
    stop_disruptions(run, "a write was lost")

    assert judged(run).exit_code == 11


def test_a_repeated_check_says_what_it_found_before(run):
    ChangeLog(run).add_discarded(DiscardedResult(MUST, "no route", ("a node joined",)))

    remarks = judged(run).gate.results.row(MUST).remarks

    assert list(remarks) == ["observed again, because the clusters changed (a node joined); before: no route"]


def test_a_failed_run_lists_the_flows_that_policy_allows_and_probes_lose(tmp_path):
    compliance = judge_in_process(RECORDINGS["cases/advice/node-unplugged"], tmp_path).compliance

    assert "policy allows it" in compliance.contradictions[0].control
