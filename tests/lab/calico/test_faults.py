"""Samples of `make prove` and `make sweep`. cilium/test_faults.py has the faults of the other areas."""

import subprocess
import sys

import pytest

from meshproof import ROOT

pytestmark = pytest.mark.timeout(300)


@pytest.mark.parametrize(
    "name",
    [
        "overlapping-pools",
        "ssh-open-to-the-world",
        "local-service-cidr-in-fib",
        "neighbour-dropped",
        "federation-account-may-write",
        "policy-selector-matches-nothing",
        "duplicate-pod-record",
        "tls-ca-key-in-secret",
        "database-pdb-too-permissive",
    ],
)
def test_fault_is_detected(assert_detected, name):
    assert_detected(name)


@pytest.mark.changes_lab
def test_failed_requests_flip_no_verdict(lab, tmp_path):
    areas = ("NET-ADDR", "NET-ROUTE", "MESH-CP")
    faults = ("stale-peer-address", "local-service-cidr-in-fib", "second-plugin", "wrong-block-size")
    selection = [*(f"--requirement={area}" for area in areas), *(f"--fault={name}" for name in faults)]
    options = [f"--lab={lab.state.name}", "--state=broken", "--sample=40", f"--reports={tmp_path}", *selection]

    assert subprocess.run([sys.executable, "-m", "tools.sweep", *options], cwd=ROOT).returncode == 0
