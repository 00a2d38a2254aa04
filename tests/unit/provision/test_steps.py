"""The step runner."""

import threading

import pytest

from meshproof.provision.errors import CompoundError
from meshproof.provision.progress import NoProgress
from meshproof.provision.steps import Step, StepError, StepRunner


@pytest.fixture
def runner(tmp_path):
    return StepRunner(tmp_path / "logs", NoProgress())


def test_scopes_run_concurrently_and_results_keep_their_order(runner):
    both = threading.Barrier(2, timeout=60)
    steps = [Step("meet", scope, lambda _, scope=scope: (both.wait(), scope)[1]) for scope in "abba"]
    assert runner.run(steps) == list("abba")


def test_failure_shows_log_tail_and_skips_only_its_scope(runner):
    ran = []
    failing = Step("install", "a", lambda step: step.run(["sh", "-c", "seq 100; exit 7"], stdin="secret"))
    with pytest.raises(StepError) as caught:
        runner.run([failing, *(Step("join", scope, lambda _, scope=scope: ran.append(scope)) for scope in "ab")])
    assert str(caught.value).startswith("step 'install (a)' failed: sh exited with status 7")
    assert str(caught.value).endswith(" 100")
    assert "secret" not in caught.value.log.read_text()
    assert ran == ["b"]


def test_programs_and_polls_time_out(runner):
    with pytest.raises(CompoundError) as caught:
        runner.run(
            [
                Step("hang", "a", lambda step: step.run(["sh", "-c", "tail -f /dev/null | cat"]), timeout=0.5),
                Step("poll", "b", lambda step: step.wait_for("nodes", lambda: None), timeout=0.5),
            ]
        )
    assert str(caught.value).count("timed out after 0.5 s") == 2
