"""An outage that would cost the lab's database its quorum is announced, and refused with nothing changed."""

import json

import pytest

from meshproof.lab.admin import RunningLabAdmin
from tests.lab.outages import leftovers


@pytest.mark.scheduled(covered_by=["unit/scenarios/survival/test_model.py", "lab/calico/test_guard.py"])
def test_plan_predicts_and_run_refuses(lab, meshproof, tmp_path):
    admin, file, option = (
        RunningLabAdmin(lab.state.name),
        str(lab.folder.environment),
        "--outage=pods-two-regions",
    )

    def database():
        regions = (region.name for region in admin.plan.regions)
        pods = (admin.get(region, f"/api/v1/namespaces/{region}/pods/cockroachdb-0") for region in regions)
        return [(pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in pods]

    before = database()
    plan = meshproof("outage", "plan", file, option)
    assert (plan.returncode, "REFUSED: to accept that, pass --accept-quorum-loss system" in plan.stdout) == (1, True), (
        plan
    )
    run = meshproof("run", file, option, "--requirement=DB-SURV-006", "-n0", f"--reports={tmp_path}")
    report = json.loads((tmp_path / "latest/compliance.json").read_text())
    (row,) = (row for row in report["requirements"] if row["id"] == "DB-SURV-006")
    assert (row["verdict"], "quorum is lost by system" in row["reason"]) == ("inconclusive", True), run.stdout
    assert (database(), report["outages"], leftovers(lab)) == (before, [], "")
