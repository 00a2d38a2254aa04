"""Samples of `make prove` and `make sweep`."""

import subprocess
import sys

import pytest

from tests.paths import ROOT

pytestmark = [pytest.mark.changes_lab, pytest.mark.timeout(300)]


def test_trial_kills_fault(trials, faults):
    [trial] = trials.run_batch([faults["overlapping-pools"]])

    assert trial.passed, trial.error or trial.verdicts


def test_faults_are_detected(assert_detected):
    assert_detected(
        "ssh-open-to-the-world",
        "local-service-cidr-in-fib",
        "egress-not-masqueraded",
        "federation-account-may-write",
        "policy-selector-matches-nothing",
        "duplicate-pod-record",
        "tls-ca-key-in-secret",
        "database-pdb-too-permissive",
    )


def test_components_that_stopped_following_the_api_are_named(assert_detected):
    assert_detected("dns-pod-stale", "kube-proxy-stopped")


def test_full_scan_finds_one_open_port(assert_detected):
    assert_detected("policy-port-open-in-data-plane")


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

    assert subprocess.run([sys.executable, "-m", "meshproof.lab.tools.sweep", *options], cwd=ROOT).returncode == 0
