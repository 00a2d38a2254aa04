"""Shared labs and command-line helpers.

With --kube-assets (or KUBEBUILDER_ASSETS), tests that use `lab` also run against a real kube-apiserver.
"""

import os
import subprocess
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from ipaddress import ip_address
from pathlib import Path
from textwrap import dedent

import pytest
from kubernetes import client
from tenacity import Retrying, retry_if_result, stop_after_delay, wait_fixed

from analysis.facts import COCKROACHDB
from lab import state
from lab.kube.real.assets import API_SERVER, find_assets
from lab.launcher import await_stage, launch
from lab.runtime.host import LabUnavailableError, search_path, unshare_options
from lab.runtime.stages import Stage
from lab.topology import aws_calico, azure_cilium
from provision.lab_options import KUBE_ASSETS_OPTION
from provision.progress import NoProgress

PROJECT = Path(__file__).parents[2]
CONTAINED_PREAMBLE = """
import os, socket, subprocess
from lab.runtime import kernel, netns
from lab.boot.container import mount_private_trees
mount_private_trees()
"""


def skip_without_lab(reason):
    """Skip the test with a warning that names it. In CI, fail instead: a skip there would go unnoticed."""
    if os.environ.get("CI"):
        pytest.fail(f"CI must run the lab tests: {reason}", pytrace=False)
    warnings.warn(f"skipped, because this host cannot run a lab: {reason.what}", stacklevel=1)
    pytest.skip(str(reason))


def pytest_generate_tests(metafunc):
    if "lab" in metafunc.fixturenames:
        has_assets = find_assets(metafunc.config.getoption(KUBE_ASSETS_OPTION)) is not None
        metafunc.parametrize("lab", ["own", API_SERVER] if has_assets else ["own"], indirect=True, scope="session")


@pytest.fixture
def contained(pytestconfig):
    """Run a Python script in fresh namespaces and return its stdout."""
    try:
        options = unshare_options()
    except LabUnavailableError as reason:
        skip_without_lab(reason)

    def run(script):
        result = subprocess.run(
            ["unshare", *options, sys.executable, "-c", CONTAINED_PREAMBLE + dedent(script)],
            cwd=pytestconfig.rootpath,
            env={"PATH": search_path()},
            capture_output=True,
            text=True,
        )
        assert result.returncode == 0, result.stderr
        return result.stdout

    return run


@pytest.fixture(scope="session")
def meshproof():
    """Run the command in a subprocess: `meshproof("lab", "list", "--json")`."""

    def run(*arguments, **options):
        return subprocess.run(
            [sys.executable, "-m", "meshproof", *arguments],
            cwd=PROJECT,
            capture_output=True,
            text=True,
            timeout=90,
            **options,
        )

    return run


@pytest.fixture(scope="session")
def home(tmp_path_factory):
    """A private $MESHPROOF_HOME. Skips the test if this host cannot run labs."""
    try:
        unshare_options()
    except LabUnavailableError as reason:
        skip_without_lab(reason)
    with pytest.MonkeyPatch.context() as patch:
        folder = tmp_path_factory.mktemp("home")
        patch.setenv("MESHPROOF_HOME", str(folder))
        yield folder


@pytest.fixture(scope="session")
def lab(home, request):
    """A ready 2x2 aws-calico lab with three idle database pods per region."""
    topology = aws_calico(f"shared-{os.getpid()}", regions=2, nodes=2, engine=COCKROACHDB)
    assets = find_assets(request.config.getoption(KUBE_ASSETS_OPTION)) if request.param == API_SERVER else None
    lab = launch(topology, state.claim(topology.name), progress=NoProgress(), kube_assets=assets)
    try:
        await_stage(lab, Stage.READY, progress=NoProgress())
        yield lab
    finally:
        state.remove(lab)


@pytest.fixture(scope="session")
def at(lab, meshproof):
    """Run a command in the shared lab: `at("us-east-1/node-1", "ip", "route")`."""

    def run(location, *command, **options):
        return meshproof("lab", "exec", lab.state.name, location, "--", *command, **options)

    return run


@pytest.fixture(scope="session")
def cilium_lab(home):
    """A ready 2x2 azure-cilium lab."""
    topology = azure_cilium(f"cilium-{os.getpid()}", regions=2, nodes=2)
    lab = launch(topology, state.claim(topology.name), progress=NoProgress())
    try:
        await_stage(lab, Stage.READY, progress=NoProgress())
        yield lab
    finally:
        state.remove(lab)


@pytest.fixture(scope="session")
def at_cilium(cilium_lab, meshproof):
    """Run a command in the Cilium lab: `at_cilium("eastus/node-1", "ip", "route")`."""

    def run(location, *command, **options):
        return meshproof("lab", "exec", cilium_lab.state.name, location, "--", *command, **options)

    return run


@pytest.fixture(scope="session")
def ping_new_pod():
    """Ping a pod labelled `app: closed` during its creation; return (requested IP, assigned IP, ping output).

    `annotations(address)` returns the annotations that request the IP; `ping` runs a command at the source.
    """

    def run(api, annotations, ping):
        neighbour = api.read_namespaced_pod("demo-2-1", "default")
        address = str(ip_address(neighbour.status.pod_ip) + 40)
        spec = {
            "nodeName": neighbour.spec.node_name,
            "containers": [{"name": "pause", "image": neighbour.spec.containers[0].image}],
            "terminationGracePeriodSeconds": 0,
            "tolerations": [{"operator": "Exists"}],
        }
        metadata = {"name": "new-pod", "labels": {"app": "closed"}, "annotations": annotations(address)}
        with ThreadPoolExecutor() as pool:
            future = pool.submit(ping, "ping", "-q", "-i", "0.05", "-c", "100", "-W", "1", address)
            api.create_namespaced_pod("default", {"metadata": metadata, "spec": spec})
            try:
                result = future.result()
                return address, api.read_namespaced_pod("new-pod", "default").status.pod_ip, result.stdout
            finally:
                api.delete_namespaced_pod("new-pod", "default")

    return run


@pytest.fixture(scope="session")
def daemon_set_stopped():
    """A context manager that stops a DaemonSet's pods with a nodeSelector that matches no node."""

    @contextmanager
    def stopped(api_client, namespace, name, selector, deadline_s):
        daemon_sets, pods = client.AppsV1Api(api_client), client.CoreV1Api(api_client)

        def select_nodes(**labels):
            patch = {"spec": {"template": {"spec": {"nodeSelector": labels}}}}
            daemon_sets.patch_namespaced_daemon_set(name, namespace, patch)

        def running():
            return pods.list_namespaced_pod(namespace, label_selector=selector).items

        select_nodes(nowhere="yes")
        try:
            Retrying(retry=retry_if_result(bool), stop=stop_after_delay(deadline_s), wait=wait_fixed(0.1))(running)
            yield
        finally:
            select_nodes(nowhere=None)

    return stopped
