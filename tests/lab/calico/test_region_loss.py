"""A run with the file from `init` reports a region that is powered off, and verifies the others."""

import shutil
from datetime import timedelta
from functools import partial

import pytest

from meshproof.gathering.lifecycle import is_terminating
from meshproof.kube.labels import OWNED
from meshproof.lab.admin import wait_for
from tests.lab.drafts import init
from tests.trials.faults.steps.database_client import has_failed_over
from tests.trials.faults.steps.region import PowerOff

CERTIFICATES = {"ca.pem": "ca.crt", "root.pem": "client.root.crt", "root-key.pem": "client.root.key"}


@pytest.mark.ends_lab
def test_a_lost_region_is_the_root_cause(lab, admin, admin_clients, meshproof, tmp_path):
    *others, lost = admin.topology.regions
    for source, target in CERTIFICATES.items():
        shutil.copy(admin.pki / "database" / source, tmp_path / target)
    assert init(lab, tmp_path / "prod.yaml", f"--certs-dir={tmp_path}") == 0

    def own_objects():
        paths = ("/api/v1/pods", "/apis/batch/v1/jobs")
        lists = (admin_clients[region.name].items(path, labelSelector=OWNED) for region in others for path in paths)
        return {item["metadata"]["uid"] for items in lists for item in items if not is_terminating(item)}

    before = own_objects()
    try:
        PowerOff(lost).apply(admin)
        wait_for(partial(has_failed_over(lost.name), admin), timedelta(minutes=2), "the database to fail over")
        run = meshproof("run", tmp_path / "prod.yaml", "-n0", "--port-scan=none", f"--reports={tmp_path}")
    finally:
        PowerOff(lost).heal(admin, None)

    screen = " ".join(run.stdout.rpartition("] teardown")[2].split())
    assert run.returncode == 1, run.stdout + run.stderr
    assert f"{lost.name}: the region is lost" in screen
    assert f"serves in {others[0].name} and {others[1].name}" in screen, run.stdout
    assert "Left behind" not in screen
    assert own_objects() <= before
