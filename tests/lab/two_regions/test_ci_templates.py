"""The scripts of the CI templates, as two consecutive nights on an unchanged lab."""

import os
import shutil
import subprocess
import sys

import yaml

from meshproof.lab.database.certificates import database_access
from meshproof.reporting.history.store import RECORD, History
from meshproof.reporting.loader import load_run
from tests.paths import ROOT

REQUIREMENTS = ("NET-ROUTE-005", "NET-ROUTE-008", "NET-ADDR-005", "NET-MTU-001", "MESH-CP-002")


def test_unchanged_mesh_has_no_drift(lab, meshproof, tmp_path):
    document = yaml.safe_load(lab.folder.environment.read_text())
    del document["provider"], document["kubeconfig"]
    login, certs = database_access(lab.folder.pki), tmp_path / "workstation"
    certs.mkdir()
    document["database"]["access"] = {"user": login.user}
    for setting, name in {"ca_file": "ca.crt", "certificate": "client.root.crt", "key": "client.root.key"}.items():
        shutil.copy(getattr(login, setting), certs / name)
        document["database"]["access"][setting] = f"~/.meshproof/certs/{name}"
    subprocess.run(["bash", "-ec", "tar -cz ca.crt client.* | base64 >../certs-secret"], cwd=certs, check=True)
    (tmp_path / "prod.yaml").write_text(yaml.safe_dump(document))
    (tmp_path / "meshproof").write_text(f'#!/bin/sh\nPYTHONPATH="{ROOT}" exec "{sys.executable}" -m meshproof "$@"')
    (tmp_path / "meshproof").chmod(0o755)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key := tmp_path / "key"], check=True)
    (tmp_path / "signers").write_text(f"ci {key.with_suffix('.pub').read_text()}")
    key.write_text(key.read_text().strip())  # as pasted into a form
    variables = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "HOME": tmp_path,
        "PYTEST_ADDOPTS": " ".join(f"--requirement={requirement}" for requirement in REQUIREMENTS),
        "RUNNER_TEMP": tmp_path,
        "GITHUB_STEP_SUMMARY": "summary",
        "GITHUB_OUTPUT": "output",
        "KUBECONFIG_DATA": lab.folder.verifier_kubeconfig.read_text(),
        "MESHPROOF_KUBECONFIG": lab.folder.verifier_kubeconfig,
        "DATABASE_CERTS_DATA": (tmp_path / "certs-secret").read_text(),
        "DATABASE_CERTS": tmp_path / "certs-secret",
        "SIGNING_KEY_DATA": key.read_text(),
        "SIGNING_KEY": key,
        "MESHPROOF_S3": "",
    }
    gitlab = yaml.safe_load((ROOT / "examples/deploy/gitlab-ci.yaml").read_text())["meshproof"]
    steps = yaml.safe_load((ROOT / "examples/deploy/github-actions.yaml").read_text())["jobs"]["verify"]["steps"]
    github = [step["run"] for step in steps if step.get("name") in ("Verify", "Summarize")]

    for script in ("\n".join(gitlab["script"]), *gitlab["after_script"], *github):
        subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=variables, check=True)

    first, second = load_run(tmp_path / "meshproof-run"), load_run(tmp_path / "reports/latest")
    assert f"No drift since {first.compliance.run.id}." in (tmp_path / "summary").read_text()
    assert (tmp_path / "output").read_text() == f"folder={second.folder}\n"
    nights = History(tmp_path / "reports", second.compliance.environment.name).ids(RECORD)
    assert nights == {first.compliance.run.id, second.compliance.run.id}
    for family in ("forwarding", "inventory", "mtu"):  # the probe pods differ
        assert len({(run.folder / f"facts/{family}.json").read_text() for run in (first, second)}) == 2
    for run in (first, second):
        assert meshproof("verify-report", run.folder, "--allowed-signers", tmp_path / "signers").returncode == 0
