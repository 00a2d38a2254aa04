"""`meshproof demo` and its recording."""

import json
import subprocess
import sys

from tests.paths import ROOT


def test_names_the_rejected_route(tmp_path):
    command = [sys.executable, "-m", "meshproof", "demo", f"--reports={tmp_path}"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 1, result.stderr
    assert "UNVERIFIED" not in result.stdout
    assert "disagree" not in result.stdout, "the missing route also explains the probes in the other direction"
    report = json.loads((tmp_path / "latest" / "compliance.json").read_text())
    assert report["root_cause"]["requirement"] == "NET-ROUTE-008"
    stale = [
        row["id"] for row in report["requirements"] if row["verdict"] == "inconclusive" and not row["follows_from"]
    ]
    assert not stale, "run `python -m meshproof.lab.tools.record_demo`"
    assert (tmp_path / "latest" / "compliance.html").is_file()
