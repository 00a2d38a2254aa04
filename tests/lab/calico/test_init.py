"""`meshproof init` recovers a lab's design with the verifier's permissions, and a run accepts the draft."""

import json
from contextlib import closing

from meshproof.kube.authorization import SELF_REVIEWS
from meshproof.kube.cluster import Cluster
from meshproof.kube.transport import Transport
from meshproof.lab.calico.resources import cluster_object
from meshproof.model.facts import POSTGRESQL
from meshproof.model.fleet import ClusterHandle
from tests.lab.drafts import assert_recovers_design, init

POLICIES = "/apis/crd.projectcalico.org/v1/globalnetworkpolicies"


def test_recovers_calico_design(lab, tmp_path):
    drafted = assert_recovers_design(lab, tmp_path / "draft.yaml", "networks")

    assert drafted.database.engine == POSTGRESQL
    assert drafted.scope.exclude == ("database.access",), "the draft has no SQL login"


def test_only_reads_and_requests_no_secret(lab, tmp_path, monkeypatch):
    requests, send = [], Transport.request

    def record(self, method, path, *arguments, **options):
        requests.append((method, path))
        return send(self, method, path, *arguments, **options)

    monkeypatch.setattr(Transport, "request", record)
    monkeypatch.delattr("meshproof.kube.cluster.ExecStream")
    assert init(lab, tmp_path / "draft.yaml") == 0
    # A review, which stores nothing, tells a missing permission from the 403 of an API server that is starting.
    assert {method for method, path in requests if path != SELF_REVIEWS} == {"GET"}
    assert not [path for _, path in requests if "secrets" in path]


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
