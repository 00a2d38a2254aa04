"""Replay a recording, and make the assertions that hold for every run.

Both `replay_` functions return the content of compliance.json, with the lines of the last screen as `screen`.
They write the reports to `reports`/latest.
"""

import json
import subprocess
import sys
from contextlib import chdir
from dataclasses import replace
from datetime import UTC, datetime

from meshproof.gathering.replay import Recording
from meshproof.judge.replay import judge_recording
from meshproof.judge.run import Request
from meshproof.reporting.compliance import Report, build_compliance
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.terminal import SCREEN_COLUMNS, format_summary
from meshproof.reporting.writer import write_reports
from meshproof.storage.run_folder import begin_run
from tests.cases.broken_objects import assert_fixes_are_for_what_was_broken
from tests.cases.expected import NAMES, assert_expected
from tests.paths import ROOT
from tests.report_marks import assert_marks_follow_decisions
from tests.screen import assert_fits_on_screen
from tests.stored_verdicts import assert_answers_agree_with_gate

STARTED = datetime(2027, 1, 9, tzinfo=UTC)
"""When a replay in this process starts. It is fixed because the waivers of some recordings expire in 2027."""


def judge_in_process(recording, reports, requirements=""):
    """Return the `FinishedRun` of a replay of the requirements, which are separated by spaces; all of them for ""."""
    source, names = Recording(recording), tuple(requirements.split())
    run = replace(begin_run(reports, source.environment), started=STARTED)
    command = f"meshproof replay {_as_argument(recording)}"
    filters = tuple(f"--requirement {name}" for name in names)
    request = Request(requirements=names, filters=filters, repeat=lambda name: f"{command} --requirement {name}")
    report = Report.of(run, source.environment, *judge_recording(source, run, request))
    report = replace(report, replay=source.provenance, whole_run=command)
    return FinishedRun(run.folder, build_compliance(report))


def replay_in_process(recording, reports, exit_code=1, requirements=""):
    """Replay without starting pytest, which would take as long as the checks and the reports."""
    with chdir(ROOT):
        finished = judge_in_process(_as_argument(recording), reports, requirements)
    write_reports(finished, allure=None)
    lines = format_summary(finished.compliance, "compliance.html", "", SCREEN_COLUMNS, lambda text, **_: text)
    output = "\n".join(["[00:00] the last line of progress", *lines])
    assert finished.compliance.run.exit == exit_code, output
    return _checked_report(recording, reports, output, is_whole=not requirements)


def replay_with_pytest(recording, reports, exit_code=1):
    """Replay a whole recording, for a test of what only the plugin does. Use the fixture `fast_python`."""
    command = [sys.executable, "-m", "pytest", "suites", "-q", "--tb=no", "-p", "no:cacheprovider", "--alluredir="]
    command += [f"--replay={_as_argument(recording)}", f"--reports={reports}"]
    process = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    assert process.returncode == exit_code, process.stdout
    return _checked_report(recording, reports, process.stdout, is_whole=True)


def _as_argument(recording):
    """Return a path whose length, and so the number of rows on the screen, does not depend on where the clone is."""
    return recording.relative_to(ROOT) if recording.is_relative_to(ROOT) else recording


def _checked_report(recording, reports, output, *, is_whole):
    screen = assert_fits_on_screen(output)
    assert_marks_follow_decisions(reports / "latest")
    report = json.loads((reports / "latest/compliance.json").read_text())
    assert_answers_agree_with_gate(report)
    assert_fixes_are_for_what_was_broken(recording, report)
    report["screen"] = screen
    if is_whole and recording.resolve() in NAMES:
        assert_expected(recording, report)
    return report
