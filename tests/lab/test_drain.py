"""The pods of a run obstruct no drain. Only a lab of three nodes per region has a worker without a database pod."""

import json
import subprocess
import sys
from contextlib import closing
from datetime import timedelta

import pytest
import yaml

from meshproof.kube.labels import OWNED
from meshproof.polling import poll
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.lab_options import AWS_CALICO
from tests.lab.calico.test_watch import wait_for, watching
from tests.paths import ROOT
from tests.shared_lab import LabSpec

EAST = "us-east-1"


@pytest.fixture(scope="module")
def lab(shared_lab):
    yield shared_lab.get(LabSpec(AWS_CALICO, regions=2, nodes=3, database=True))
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


@pytest.mark.timeout(600)  # a whole run, with repetitions
def test_a_worker_is_drained_during_a_run_and_a_watch(lab, kubectl, tmp_path):
    worker = f"{EAST}-node-3"
    on_worker = f"--field-selector=spec.nodeName={worker}"
    kubectl("delete", "pods", "-n", "default", on_worker)  # the lab's sample pods have no controller
    document = yaml.safe_load(lab.folder.environment.read_text())
    waiver = {"requirement": "DB-FORM-014", "reason": "Two regions cannot survive the loss of one.", "object": "*"}
    document["waivers"].append(document["waivers"][0] | waiver)
    (file := tmp_path / "env.yaml").write_text(yaml.safe_dump(document))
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
    assert json.loads((tmp_path / "run/latest/compliance.json").read_text())["run"]["left_behind"] == []
