"""Replay a recording, and make the assertions that hold for every run.

Both functions return the content of compliance.json, with the lines of the last screen as `screen`. They write the
reports to `reports`/latest.
"""

import json
import subprocess
import sys

from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import Compliance
from meshproof.reporting.terminal import SCREEN_COLUMNS, format_summary
from meshproof.reporting.writer import write_reports
from tests.cases.broken_objects import assert_fixes_are_for_what_was_broken
from tests.cases.stored_causes import NAMES, assert_stored_causes
from tests.cases.whole_replay import WholeReplay
from tests.paths import ROOT
from tests.report_marks import assert_marks_follow_decisions
from tests.screen import assert_fits_on_screen
from tests.stored_verdicts import assert_answers_agree_with_gate


def replay_in_process(recording, reports, exit_code=1):
    """Replay all requirements without starting pytest, which would take as long as the checks and the reports."""
    replay = WholeReplay(recording, reports)
    command = f"meshproof replay {_as_argument(recording)}"
    compliance = replay.compliance(with_database_state=True, replay=replay.source.provenance, whole_run=command)
    write_reports(FinishedRun(replay.run.folder, compliance), allure=None)
    lines = format_summary(compliance, "compliance.html", "", SCREEN_COLUMNS, lambda text, **_: text)
    output = "\n".join(["[00:00] the last line of progress", *lines])
    assert compliance.run.exit == exit_code, output
    return _checked_report(recording, reports, output, is_whole=True)


def replay_with_pytest(recording, requirements, reports, exit_code=1):
    """Replay the requirements, which are separated by spaces; all of them for "". Use the fixture `fast_python`."""
    command = [sys.executable, "-m", "pytest", "suites", "-q", "--tb=no", "-p", "no:cacheprovider", "--alluredir="]
    command += [f"--replay={_as_argument(recording)}", f"--reports={reports}"]
    command += [f"--requirement={requirement}" for requirement in requirements.split()]
    process = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    assert process.returncode == exit_code, process.stdout
    return _checked_report(recording, reports, process.stdout, is_whole=not requirements)


def _as_argument(recording):
    """Return a path whose length, and so the number of rows on the screen, does not depend on where the clone is."""
    return recording.relative_to(ROOT) if recording.is_relative_to(ROOT) else recording


def _checked_report(recording, reports, output, *, is_whole):
    screen = assert_fits_on_screen(output)
    assert_marks_follow_decisions(reports / "latest")
    report = json.loads((reports / "latest/compliance.json").read_text())
    assert_answers_agree_with_gate(report)
    assert_fixes_are_for_what_was_broken(recording, report)
    stored_name = NAMES.get(recording.resolve())
    if stored_name and is_whole:
        assert_stored_causes(stored_name, Compliance.model_validate(report))
    return report | {"screen": screen}
