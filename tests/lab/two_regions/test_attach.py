"""Runs that attach to the lab, with less access than its provider gives."""

import json
import subprocess
import sys
from contextlib import closing

import yaml

from meshproof.kube.cluster import Cluster
from meshproof.lab.calico.resources import cluster_object
from meshproof.model.fleet import ClusterHandle
from tests.lab.drafts import init
from tests.paths import ROOT

POLICIES = "/apis/crd.projectcalico.org/v1/globalnetworkpolicies"


def test_run_reports_policy_hole_that_predates_the_draft(lab, meshproof, tmp_path):
    path, region = tmp_path / "draft.yaml", next(iter(lab.state.api))
    assert init(lab, path) == 0
    healthy = path.read_text()
    rule = {"action": "Allow", "protocol": "TCP", "destination": {"ports": [4444]}}
    spec = {"order": 1, "selector": 'app == "cockroachdb"', "types": ["Ingress"], "ingress": [rule]}
    with closing(Cluster(ClusterHandle(region, str(lab.folder.admin_kubeconfig), region))) as admin:
        admin.create(POLICIES, cluster_object("GlobalNetworkPolicy", "debug-port", spec))
        try:
            assert init(lab, path, "--force") == 0
            selection = ("--requirement=NET-POL-011", "--requirement=NET-ADDR-006", "--port-scan=none")
            run = meshproof("run", str(path), "-n", "0", f"--reports={tmp_path / 'reports'}", *selection)
        finally:
            admin.delete(f"{POLICIES}/debug-port")

    assert path.read_text() == healthy
    assert run.returncode == 1, run.stdout + run.stderr
    rows = json.loads((tmp_path / "reports/latest/compliance.json").read_text())["requirements"]
    verdicts = {row["id"]: row["verdict"] for row in rows}
    assert (verdicts["NET-ADDR-006"], verdicts["NET-POL-011"]) == ("met", "violated")
    assert "debug-port" in run.stdout


def test_workloads_and_certificates_are_verified_without_login(lab, tmp_path):
    document = yaml.safe_load(lab.folder.environment.read_text())
    del document["provider"]
    (tmp_path / "prod.yaml").write_text(yaml.safe_dump(document))
    command = [sys.executable, "-m", "pytest", "suites/formation", "suites/tls", "-q", "-p", "no:cacheprovider"]
    command += [f"--env={tmp_path}/prod.yaml", f"--reports={tmp_path}"]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 11, run.stdout + run.stderr
    report = json.loads((tmp_path / "latest" / "compliance.json").read_text())
    assert [report["counts"][verdict] for verdict in ("met", "violated", "inconclusive")] == [14, 0, 0], run.stdout
    assert "needs database.access" in run.stdout
