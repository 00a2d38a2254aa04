"""Replay trials of `make draw`, and judge them by the same properties. A folder is PROFILE/FAILURE."""

import re
from pathlib import Path
from unittest.mock import ANY

import pytest

from meshproof.reporting.model import Compliance
from tests.cases.replays import replay_in_process
from tests.trials.properties import FILE, broken_properties, read_trial

pytestmark = pytest.mark.slow

RECORDINGS = sorted(path.parent for path in Path(__file__).parent.glob(f"*/*/{FILE}"))

WITHOUT_SQL = {"drop-tcp-26257-cockroachdb-node-2": "us-east-2", "refuse-tcp-26257-cockroachdb-node-2": "us-west-1"}
"""By failure, the region whose member is live and accepts no SQL."""


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_all_properties_hold(recording, tmp_path):
    replayed = replay_in_process(recording, tmp_path, exit_code=ANY)  # one of the properties is about the exit code
    report, lines = Compliance.model_validate(replayed), replayed["screen"]

    assert broken_properties(read_trial(recording, report)) == [], "\n".join(lines)
    screen = " ".join(" ".join(lines).split())
    assert not re.search("unknown hop|after the request was seen| or in the network .* or on node", screen)
    if report.obstacles and not report.has_failing_violation:
        result = next(number for number, line in enumerate(lines) if line.startswith("FAILED: "))
        labels = [line.split("  ")[0] for line in lines[result + 1 :]]
        assert list(filter(None, labels)) == ["Database", "Not observed", "Report"]
    if region := WITHOUT_SQL.get(recording.name):
        assert f"2 of 3 members accept SQL; {region}/cockroachdb-0 is unavailable to SQL clients" in report.database
        assert "3 of 3 members" not in str(replayed)
