"""Every recording, judged whole, gives what its expected.txt has. A change to a check, a rule or a text is a diff."""

import os
from unittest.mock import ANY

import pytest

from tests.cases.day_two import test_lab_runs
from tests.cases.drawn import test_drawn
from tests.cases.expected import RECORDINGS, TESTS, assert_expected, expected_file
from tests.cases.fixes import test_fixes
from tests.cases.incidents import test_incidents
from tests.cases.real_faults import test_real_faults
from tests.cases.replays import replay_in_process
from tests.cases.setup import test_setup
from tests.fixtures import test_recordings

JUDGED_ELSEWHERE = {
    *test_drawn.RECORDINGS,
    *test_fixes.TRIALS,
    *test_incidents.RECORDINGS,
    *test_lab_runs.RECORDINGS,
    *test_real_faults.HEALTHY,
    *test_real_faults.WHOLE_FAULTS,
    *test_recordings.REAL_CNIS,
    test_recordings.LOST_REGION,
    *test_setup.RECORDINGS,
    *test_setup.UNCONNECTED,
}
"""The parameters of the tests that call `replay_in_process`, which compares the file. Judging them twice is slow."""

NAMES = [name for name, path in RECORDINGS.items() if os.environ.get("UPDATE_VERDICTS") or path not in JUDGED_ELSEWHERE]


@pytest.mark.parametrize("name", NAMES)
def test_a_recording_gives_what_is_expected(name, tmp_path):
    report = replay_in_process(RECORDINGS[name], tmp_path, exit_code=ANY)

    assert_expected(RECORDINGS[name], report)


def test_exactly_the_recordings_have_a_file():
    stored = {path for folder in ("cases", "recordings") for path in (TESTS / folder).rglob("expected.txt")}

    assert stored == set(map(expected_file, RECORDINGS.values()))


def test_a_replay_in_process_notices_a_file_that_differs(tmp_path, monkeypatch):
    """The recordings in `JUDGED_ELSEWHERE` rely on that."""
    recording = test_real_faults.HEALTHY[0]
    outdated = tmp_path / "expected.txt"
    outdated.write_text(expected_file(recording).read_text().replace("# Exit code 0", "# Exit code 1"))
    monkeypatch.setattr("tests.cases.expected.expected_file", lambda _: outdated)
    monkeypatch.delenv("UPDATE_VERDICTS", raising=False)

    with pytest.raises(AssertionError, match=r"-# Exit code 1\s+\+# Exit code 0"):
        replay_in_process(recording, tmp_path / "reports", exit_code=0)
