"""`meshproof replay`, with pytest and its plugins, gives the expected.txt that the other tests get in their process."""

import json
import os
import subprocess
import sys

import pytest

from tests.cases.expected import RECORDINGS, TESTS, assert_expected
from tests.paths import ROOT
from tests.report_marks import assert_marks_follow_decisions
from tests.screen import assert_fits_on_screen

NAMES = (
    "cases/day_two/azure-cilium/node-deleted",
    "cases/incidents/aws-calico/down-api-server-refuses",
    "cases/incidents/aws-calico/down-kubelet-hangs",
    "cases/incidents/azure-cilium/down-region-off",
    "cases/setup/azure-cilium/setup-mesh-ca",
    "recordings/real-calico",
)


@pytest.mark.parametrize("name", NAMES)
def test_the_command_gives_what_is_expected(name, tmp_path, fast_python):
    (tmp_path / "tests").symlink_to(TESTS)  # the paths on the screen are then as short as in the clone
    command = [sys.executable, "-m", "meshproof", "replay", f"tests/{name}", "--alluredir="]
    variables = os.environ | {"PYTHONPATH": str(ROOT)}

    process = subprocess.run(command, cwd=tmp_path, env=variables, stdout=subprocess.PIPE, text=True)

    report = json.loads((tmp_path / "reports/latest/compliance.json").read_text(encoding="utf-8"))
    assert process.returncode == report["run"]["exit"]
    assert_marks_follow_decisions(tmp_path / "reports/latest")
    assert_expected(RECORDINGS[name], report | {"screen": assert_fits_on_screen(process.stdout)})
