"""Faults in what sets lab:kubeadm-operator apart, each verified by a run of the requirement that it violates."""

import json
import subprocess
import sys
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path

import pytest

from meshproof.lab.admin import RunningLabAdmin, wait_for
from meshproof.lab.kubeadm.operator import CLIENT_TLS, NODE_TLS
from meshproof.lab.topology import OPERATOR, OPERATOR_NAMESPACE
from meshproof.provision.lab_options import KUBEADM_OPERATOR
from tests.shared_lab import LabSpec
from tests.trials.faults.model import Patch, RunCommand

pytestmark = pytest.mark.timeout(600)

EAST, OHIO, WEST = "us-east-1", "us-east-2", "us-west-1"
NAMESPACE = f"/api/v1/namespaces/{OPERATOR_NAMESPACE}"
NODE_SECRET = f"{NAMESPACE}/secrets/{NODE_TLS}"
TIMEOUT = timedelta(minutes=2)


@pytest.fixture(scope="module")
def lab(shared_lab):
    return RunningLabAdmin(shared_lab.get(LabSpec(KUBEADM_OPERATOR, database=True)).state.name)


@pytest.fixture
def plant(lab):
    with ExitStack() as cleanup:
        yield lambda step: cleanup.callback(step.heal, lab, step.apply(lab))
    lab.wait_healthy(TIMEOUT)


@pytest.fixture
def run(lab, tmp_path):
    def run(*requirements, exit_code):
        options = [f"--env={lab.folder.environment}", f"--reports={tmp_path}", "--gate=all"]
        command = [sys.executable, "-m", "pytest", "suites", *options, *(f"--requirement={r}" for r in requirements)]
        assert subprocess.run(command, cwd=Path(__file__).parents[2]).returncode == exit_code
        report = json.loads((tmp_path / "latest/compliance.json").read_text())
        return [entry for entry in report["requirements"] if entry["id"] in requirements]

    return run


def violation(run, requirement):
    """Return the values of the requirement's only finding."""
    [entry] = run(requirement, exit_code=1)
    assert entry["verdict"] == "violated"
    [finding] = [finding for check in entry["tests"] for finding in check["findings"]]
    return " ".join(finding[key] for key in ("subject", "expected", "observed"))


def pods(lab, selector):
    return [pod["metadata"]["name"] for pod in lab.get(WEST, f"{NAMESPACE}/pods?labelSelector={selector}")["items"]]


def test_met_without_fault(run):
    entries = run("NET-UNDR-004", "DB-FORM-004", "SEC-TLS-004", "SEC-TLS-009", "NET-DNS-005", exit_code=0)

    assert [entry["verdict"] for entry in entries] == ["met"] * 5


def test_third_subnet_routed_to_wrong_peering(lab, plant, run):
    subnet = str(lab.plan.region(EAST).node_cidrs[2])  # has no node yet, so no probe would fail
    plant(RunCommand(f"{WEST}/vpc", ("ip", "route", "add", subnet, "dev", OHIO), ("ip", "route", "del", subnet)))

    assert subnet in violation(run, "NET-UNDR-004")


def test_pod_lost_while_operator_is_down(lab, plant, run):
    deployment = f"/apis/apps/v1/namespaces/{OPERATOR_NAMESPACE}/deployments/{OPERATOR}"
    plant(Patch(WEST, deployment, {"spec": {"replicas": 0}}))
    wait_for(lambda: not pods(lab, f"meshproof/addon={OPERATOR}"), TIMEOUT, "the operator to stop")
    lab.delete(WEST, f"{NAMESPACE}/pods/{pods(lab, 'app=cockroachdb')[0]}")

    assert WEST in violation(run, "DB-FORM-004")


def test_node_secret_copied_from_same_namespace_of_another_region(lab, plant, run):
    plant(Patch(WEST, NODE_SECRET, {"data": lab.get(EAST, NODE_SECRET)["data"]}))

    assert f".cockroachdb.{OPERATOR_NAMESPACE}.svc.cluster.{WEST}" in violation(run, "SEC-TLS-004")


def test_tls_secret_with_key_of_another_certificate(lab, plant, run):
    key = lab.get(WEST, NODE_SECRET)["data"]["tls.key"]
    plant(Patch(WEST, f"{NAMESPACE}/secrets/{CLIENT_TLS}", {"data": {"tls.key": key}}))

    assert CLIENT_TLS in violation(run, "SEC-TLS-009")


def test_cluster_domain_forwarded_to_wrong_cluster(lab, plant, run):
    path = "/api/v1/namespaces/kube-system/configmaps/coredns"
    right, wrong = (str(lab.plan.region(name).dns_address) for name in (WEST, OHIO))
    plant(Patch(EAST, path, {"data": {"Corefile": lab.get(EAST, path)["data"]["Corefile"].replace(right, wrong)}}))

    assert wrong in violation(run, "NET-DNS-005")
