"""A lab on a real kube-apiserver: reported version, RBAC and failure handling."""

import json
import os
import subprocess

import pytest
from kubernetes import client, config

from lab import state
from lab.access import LabAccess, environment
from lab.cluster.profiles import profile_of
from lab.kube.real.assets import find_assets
from lab.launcher import await_stage, launch
from lab.runtime.stages import Stage, milestones
from lab.topology import aws_calico
from provision.lab_options import KUBE_ASSETS_OPTION, KUBE_ASSETS_VARIABLE
from provision.progress import NoProgress
from provision.providers.lab import stand_ins

PROFILE = profile_of(aws_calico("any"))


@pytest.fixture(scope="module")
def assets(request):
    binaries = find_assets(request.config.getoption(KUBE_ASSETS_OPTION))
    if binaries is None:
        pytest.skip(f"needs kube-apiserver and etcd: set {KUBE_ASSETS_VARIABLE} or {KUBE_ASSETS_OPTION}")
    return binaries


@pytest.fixture(scope="module")
def real(home, assets):
    """The smallest lab, on the real server."""
    topology = aws_calico(f"real-{os.getpid()}", regions=2, nodes=1)
    lab = launch(topology, state.claim(topology.name), progress=NoProgress(), kube_assets=assets)
    try:
        await_stage(lab, Stage.READY, progress=NoProgress())
        yield lab
    finally:
        state.remove(lab)


def api(kubeconfig):
    settings = client.Configuration()
    config.load_kube_config(str(kubeconfig), context="us-east-1", client_configuration=settings)
    return client.ApiClient(settings)


def test_reports_real_server_version(real, assets):
    description = dict(stand_ins(PROFILE, real.state.api_server))["kubernetes"]
    version = client.VersionApi(api(real.folder.admin_kubeconfig)).get_code().git_version
    assert description.startswith(f"kube-apiserver {version} and etcd {assets.etcd}")


def test_reports_simulated_server():
    assert "own API server" in dict(stand_ins(PROFILE, ""))["kubernetes"]


def test_verifier_cannot_list_secrets(real):
    core = client.CoreV1Api(api(real.folder.verifier_kubeconfig))
    assert core.list_node().items
    with pytest.raises(client.ApiException) as caught:
        core.list_secret_for_all_namespaces()
    assert json.loads(caught.value.body)["reason"] == "Forbidden"


def test_lab_fails_when_api_server_exits(real):
    """Must run last: it stops the module's lab."""
    kill = ["sh", "-c", "kill $(pidof -s kube-apiserver)"]
    subprocess.run(LabAccess(real).management_command(kill), check=True, env=environment())
    await_stage(real, Stage.FAILED, progress=NoProgress())
    assert "kube-apiserver-us-" in milestones(real.folder.stages)[-1].error
