"""The attach provider produces the same verdicts as the lab provider."""

import json
import subprocess
import sys

import yaml

from tests.paths import ROOT

SUITES = ("suites/addressing", "suites/control_plane/test_datastore.py", "suites/control_plane/test_remote_clusters.py")
LAB_ONLY = "needs underlay.cloud_facts"


def verdicts(environment, reports):
    """Run `SUITES` and return {requirement: (verdict, reason)}."""
    command = [sys.executable, "-m", "pytest", *SUITES, "-q", "-p", "no:cacheprovider", "-n", "0"]
    run = subprocess.run(
        [*command, "--env", str(environment), "--reports", str(reports)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        stdin=subprocess.DEVNULL,
        timeout=120,
        check=False,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    rows = json.loads((reports / "latest" / "compliance.json").read_text())["requirements"]
    return {row["id"]: (row["verdict"], row["reason"]) for row in rows if row["tests"]}


def test_attach_gives_the_same_verdicts(lab, tmp_path):
    document = yaml.safe_load(lab.folder.environment.read_text())
    del document["provider"]
    attached = tmp_path / "attached.yaml"
    attached.write_text(yaml.safe_dump(document))

    by_attach = verdicts(attached, tmp_path / "by-attach")
    by_lab = verdicts(lab.folder.environment, tmp_path / "by-lab")

    assert by_attach.keys() == by_lab.keys()
    assert {by_lab[name][0] for name in ("NET-ADDR-005", "MESH-CP-002", "MESH-CP-004")} == {"met"}
    for requirement, (verdict, reason) in by_attach.items():
        if reason != LAB_ONLY:
            assert verdict == by_lab[requirement][0], requirement
