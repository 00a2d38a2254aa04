"""Samples of `make prove` and `make sweep`."""

import subprocess
import sys

import pytest
import yaml

from tests.paths import ROOT

pytestmark = pytest.mark.changes_lab


@pytest.mark.scheduled(covered_by=["cases/edges", "lab/calico/test_policy_probing.py"])
def test_trials_kill_faults(trials, faults):
    """The first needs the full port scan. Each would mask, or be masked by, a fault of the next test."""
    batch = trials.run_batch([faults["policy-port-open-in-data-plane"], faults["egress-not-masqueraded"]])

    assert [trial.passed for trial in batch] == [True, True], batch


def test_faults_are_detected(lab, assert_detected, tmp_path):
    document = yaml.safe_load(lab.folder.environment.read_text())
    document["budgets"]["convergence"] = "15s"  # the last two faults make the run wait for all of it
    (file := tmp_path / "env.yaml").write_text(yaml.safe_dump(document))
    assert_detected(
        "ssh-open-to-the-world",
        "local-service-cidr-in-fib",
        "federation-account-may-write",
        "policy-selector-matches-nothing",
        "duplicate-pod-record",
        "tls-ca-key-in-secret",
        "database-pdb-too-permissive",
        "overlapping-pools",
        # Last, because these components no longer see the changes of other faults.
        "dns-pod-stale",
        "kube-proxy-stopped",
        options=[f"--env={file}"],
    )


def test_failed_requests_flip_no_verdict(lab, tmp_path):
    areas = ("NET-ADDR", "NET-ROUTE", "MESH-CP")
    faults = ("stale-peer-address", "local-service-cidr-in-fib", "second-plugin", "pod-outside-its-pool")
    selection = [*(f"--requirement={area}" for area in areas), *(f"--fault={name}" for name in faults)]
    options = [
        f"--lab={lab.state.name}",
        "--state=broken",
        "--sample=40",
        f"--reports={tmp_path}",
        *selection,
    ]

    assert subprocess.run([sys.executable, "-m", "tests.trials.sweep", *options], cwd=ROOT).returncode == 0
