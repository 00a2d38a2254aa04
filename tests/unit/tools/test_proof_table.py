"""Tests that the manual's table of trials is current, and hides no failure."""

from dataclasses import replace

import pytest

from tests.paths import ROOT
from tests.trials import proof_table
from tests.trials.proof import FaultTrial
from tests.trials.proof_table import WITHOUT_FAULT, merged, published_trials, render_page, unproven

DETECTED = FaultTrial("one-way-drop", "aws-calico", "NET-POD-002", "pod", detected=True, places=["a", "b", "c"])


def test_published_trials_are_of_existing_faults():
    assert merged(published_trials()) == published_trials(), "run `make proof-table`"


def test_every_requirement_has_a_detected_fault_or_a_reason():
    assert unproven(published_trials()) == [], 'run `make prove ARGS="--fault NAME"`, then `make proof-table`'


@pytest.mark.parametrize("requirement", WITHOUT_FAULT)
def test_substitute_tests_exist(requirement):
    file, _, name = WITHOUT_FAULT[requirement][1].partition("::")
    source = (ROOT / file).read_text()
    assert f"def {name}(" in source
    assert requirement in source


def test_shows_places_and_faults_that_were_not_run():
    page = render_page([DETECTED])
    assert "| detected in its region (aws-calico, whole) | a; b; and 1 more |" in page
    assert "`tcp-blocked`, `udp-blocked` | *not run* |" in page


@pytest.mark.parametrize("failure", [{"detected": False}, {"unexpected": ["NET-DNS-001"]}, {"error": "not healed"}])
def test_later_failure_replaces_a_detection(failure):
    failed = replace(DETECTED, **failure)
    trials = merged([DETECTED, failed])
    assert "NET-POD-002" in unproven(trials)
    assert f"**{failed.summary}**" in render_page(trials)


def test_narrow_trial_does_not_replace_a_whole_one_and_removed_faults_are_dropped():
    narrow = replace(DETECTED, narrow=True)
    assert merged([DETECTED, narrow, replace(DETECTED, name="removed")]) == [DETECTED, narrow]


def test_missing_results_are_a_usage_error(tmp_path, capsys):
    assert proof_table.main([str(tmp_path / "proof.json")]) == 4
    assert "expected a proof.json" in capsys.readouterr().err
