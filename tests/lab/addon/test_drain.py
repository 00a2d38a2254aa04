"""The pods of a run obstruct no drain. Only a lab of three nodes per region has a worker without a database pod."""

import json
import subprocess
import sys
from contextlib import closing
from datetime import timedelta

import pytest

from meshproof.kube.labels import OWNED
from meshproof.polling import poll
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from tests.lab.calico.test_watch import wait_for, watching
from tests.lab.waivers import waive_region_survival
from tests.paths import ROOT

EAST = "us-east-1"


@pytest.fixture(scope="module")
def lab(lab, shared_lab):
    yield lab
    shared_lab.stop()  # the drain is not undone


@pytest.fixture
def kubectl(at):
    def run(*arguments):
        result = at(f"{EAST}/node-1", "kubectl", *arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    return run


def test_kubernetes_deletes_the_pods_of_a_dead_runner(fleet, kubectl):
    def remaining():
        return kubectl("get", "jobs,podtemplates,pods", "-A", f"--selector={OWNED}=true", "-o=name")

    with closing(Clusters(fleet, "abandoned")) as clusters:
        assert deploy.create_probe_pods(clusters, ttl=timedelta(seconds=5), only={(EAST, "")}).pods
    assert poll(remaining, until=lambda names: not names, within=timedelta(minutes=1)) == ""


@pytest.mark.scheduled(covered_by=["unit/probes/runtime/test_replacement.py", "lab/two_regions/test_whole_runs.py"])
def test_a_worker_is_drained_during_a_run_and_a_watch(lab, kubectl, tmp_path):
    worker = f"{EAST}-node-3"
    on_worker = f"--field-selector=spec.nodeName={worker}"
    kubectl("delete", "pods", "-n", "default", on_worker)  # the lab's sample pods have no controller
    file = waive_region_survival(lab, tmp_path)
    argv = [sys.executable, "-m", "meshproof", "run", file, "-m", "not disruptive", "-n0"]
    argv += ["--gate=all", "--port-scan=sample", f"--reports={tmp_path / 'run'}"]
    returned = set()

    def has_ended(run):
        returned.update(kubectl("get", "pods", "-A", f"--selector={OWNED}", on_worker, "-o=name").split())
        return run.poll() is not None

    with watching(lab, tmp_path / "watch") as watch:
        wait_for(watch, {EAST: "SQL up, TCP up, DNS up"})
        with subprocess.Popen(argv, cwd=ROOT) as run:
            try:
                poll(lambda: any(tmp_path.glob("run/*/facts/inventory.*")) or run.poll() is not None, wait=0.2)
                drained = kubectl("drain", worker, "--ignore-daemonsets", "--timeout=2m")
                watch.stdin.close()
                poll(lambda: has_ended(run), wait=2)
            finally:
                run.terminate()

    assert "evicting pod meshproof/probe-" in drained
    assert (run.returncode, watch.returncode, returned) == (0, 0, set())
    report = json.loads((tmp_path / "run/latest/compliance.json").read_text())
    assert report["run"]["left_behind"] == []
    verdicts = {row["id"]: row["verdict"] for row in report["requirements"]}
    assert {verdicts[requirement] for requirement in ("NET-ROUTE-004", "NET-POL-005", "NET-POL-011")} == {"met"}
