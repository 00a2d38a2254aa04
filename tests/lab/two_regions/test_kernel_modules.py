"""Whole runs on a kernel that loads modules on demand. Their reports are kept in reports/kernel-modules/.

Modules stay loaded, so only the first run after a boot can show one. See "Test on Debian's kernel" in the lab's guide.
"""

import json
import shutil
import sys
from pathlib import Path

import pytest

from meshproof.lab.cluster.verifier import verifier_roles
from meshproof.probes.runtime import rbac
from tests.paths import ROOT

MODULES = Path("/proc/modules")
REPORTS = ROOT / "reports/kernel-modules"

pytestmark = pytest.mark.skipif(not MODULES.exists(), reason="this kernel has no modules")


def loaded_modules():
    return {line.split()[0] for line in MODULES.read_text().splitlines()}


def assert_healthy_and_unchanged(run, before, *also_violated):
    """DB-FORM-014 is rightly violated: two regions cannot survive the loss of one."""
    changed = loaded_modules() ^ before
    sys.stdout.write(f"{run.stdout}{run.stderr}{len(before)} modules before the run; changed: {sorted(changed)}\n")
    assert run.returncode == 1
    rows = json.loads((REPORTS / "latest/compliance.json").read_text())["requirements"]
    failed = {row["id"]: row["verdict"] for row in rows if row["verdict"] in ("violated", "inconclusive")}
    assert failed == dict.fromkeys(("DB-FORM-014", *also_violated), "violated")
    assert not changed


def test_default_tier(lab, fleet, admin_clients, meshproof, tmp_path, monkeypatch):
    before, file, kubeconfig = loaded_modules(), str(tmp_path / "prod.yaml"), str(tmp_path / "verifier")
    shutil.copy(fleet.database.ca_file, tmp_path / "ca.crt")
    shutil.copy(fleet.database.certificate, tmp_path / "client.root.crt")
    shutil.copy(fleet.database.key, tmp_path / "client.root.key")
    monkeypatch.setenv("KUBECONFIG", str(lab.folder.admin_kubeconfig))
    try:
        for command in (
            ("init", *(f"--context={region}" for region in admin_clients), f"--certs-dir={tmp_path}", "-o", file),
            ("rbac", file, "--apply"),
            ("kubeconfig", file, "-o", kubeconfig),
        ):
            result = meshproof(*command)
            assert result.returncode == 0, result.stdout + result.stderr
        monkeypatch.setenv("KUBECONFIG", kubeconfig)
        run = meshproof("run", file, f"--reports={REPORTS}")
    finally:
        for region, cluster in admin_clients.items():  # `rbac` has replaced the lab's own roles
            rbac.apply(cluster, fleet.probe_namespace, verifier_roles(fleet.plan, region))
    assert_healthy_and_unchanged(run, before, "NET-ROUTE-004")  # an advisory, which only the lab's own file waives


def test_all_access(lab, meshproof):
    before = loaded_modules()
    run = meshproof("run", lab.folder.environment, "--gate=all", "-m", "not disruptive", f"--reports={REPORTS}")
    assert_healthy_and_unchanged(run, before)
