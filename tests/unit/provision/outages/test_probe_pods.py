"""Real-Calico case 18: `heal` and the next run delete the pods of a killed run, and only those."""

import json
import os
from dataclasses import asdict, replace

import pytest

from meshproof.cli.main import main
from meshproof.gathering.on_demand import journal_probes
from meshproof.provision.outages import probe_pods
from meshproof.provision.process import Process

STATUSES = "/apis/crd.projectcalico.org/v1/caliconodestatuses"


class Api:
    def __init__(self):
        self.runs = ["killed", "killed-churn-1", "alive", "of-another-machine"]
        self.deleted_jobs = []
        self.statuses = ["meshproof-0123", "of-an-administrator"]

    def get(self, path, **query):
        if path == STATUSES:
            created = "2020-01-01T00:00:00Z"
            return {"items": [{"metadata": {"name": name, "creationTimestamp": created}} for name in self.statuses]}
        assert query == {"labelSelector": "meshproof/owned=true,meshproof/probe"}
        pods = ({"name": run, "namespace": "trials", "labels": {"meshproof/run": run}} for run in self.runs)
        return {"items": [{"metadata": metadata} for metadata in pods]}

    def delete(self, path):
        if path.startswith("/apis/batch/v1/namespaces/trials/jobs/"):
            self.deleted_jobs.append(path)
        elif path.startswith(STATUSES):
            self.statuses.remove(path.removeprefix(f"{STATUSES}/"))
        else:
            self.runs.remove(path.removeprefix("/api/v1/namespaces/trials/pods/"))


@pytest.mark.parametrize(
    "clean_up", [lambda fleet: main(["heal", fleet.plan.name]), lambda fleet: journal_probes(fleet, "next")]
)
@pytest.mark.parametrize("home", [None, "labs", "environments"])
def test_only_the_pods_of_a_killed_run_are_deleted(fleet, connect, tmp_path, monkeypatch, clean_up, home):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    fleet, api = replace(fleet, state_dir=home and str(tmp_path / home / fleet.plan.name)), connect(probe_pods, Api())
    parent = asdict(Process.of(os.getppid()))
    for run, owner in (("alive", parent), ("killed", parent | {"pid": 2**22 + 1})):
        path = journal_probes(fleet, run).path
        path.write_text(json.dumps(json.loads(path.read_text()) | {"owner": owner}))
    clean_up(fleet)
    assert api.runs == ["alive", "of-another-machine"]
    assert len(api.deleted_jobs) == 1
    assert api.statuses == ["of-an-administrator"]
    assert not path.exists()
