"""Outages and add-ons on real kubeadm clusters, attached through their API servers only."""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, redirect_stdout
from datetime import timedelta

import pytest
import yaml
from tenacity import Retrying, retry_if_not_result, stop_after_delay, wait_fixed

from meshproof.cli.main import main
from meshproof.lab.kubeadm import rootfs
from meshproof.model.fleet import OutageMode
from meshproof.provision.environment.file import load_environment
from meshproof.provision.lab_options import KUBEADM
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.components import plan_scale_down
from meshproof.provision.progress import NoProgress
from meshproof.provision.provider import allow_disruption, provider_for
from tests.guards import applied, local_guard
from tests.shared_lab import LabSpec
from tests.unit.provision.addon_recorder import KINDS, ROOT, Recorder, sample

pytestmark = pytest.mark.timeout(400)

EAST, WEST = "us-east-1", "us-east-2"
RUNNER = """
import os, signal, sys
from tests.guards import local_guard
from datetime import timedelta
from pathlib import Path
from meshproof.model.fleet import OutageMode
from meshproof.provision.environment.file import load_environment
from meshproof.provision.outages import OutageRequest
from meshproof.provision.provider import allow_disruption, provider_for
from meshproof.provision.progress import NoProgress

file, mode, region = Path(sys.argv[1]), OutageMode(sys.argv[2]), sys.argv[3]
environment = load_environment(file)
provider = provider_for(environment)
fleet = allow_disruption(provider.up(environment, folder=file.parent, progress=NoProgress()), environment.name)
provider.outages(local_guard(fleet)).begin(OutageRequest(mode, (region,), ttl=timedelta(seconds=20)))
os.kill(os.getpid(), signal.SIGKILL)
"""
SERVER = """
import socket
listener = socket.create_server(("", 0))
print(socket.gethostbyname(socket.gethostname()), listener.getsockname()[1])
connection, _ = listener.accept()
while data := connection.recv(99):
    connection.send(data)
"""
CLIENT = """
import select, socket, sys
connection = socket.create_connection(tuple(sys.argv[1:]))
for _ in sys.stdin:
    connection.send(b".")
    print(bool(select.select([connection], [], [], 2)[0] and connection.recv(99)))
"""


def eventually(condition):
    Retrying(retry=retry_if_not_result(bool), stop=stop_after_delay(120), wait=wait_fixed(1))(condition)


def kubectl(region, *arguments, stdin=None):
    result = subprocess.run(["kubectl", f"--context={region}", *arguments], input=stdin, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return result.stdout


def replicas(region):
    return kubectl(region, "get", "statefulset/cockroachdb", "-n", region, "-o=jsonpath={.spec.replicas}")


def leftovers(region):
    return kubectl(region, "get", "jobs,daemonsets,pods", "-n", "meshproof-outages", "-o=name")


def nft_tables(region):
    pods = kubectl(region, "get", "pods", "-n", "kube-system", "-l", "k8s-app=kube-proxy", "-o=name").split()
    return "".join(kubectl(region, "exec", "-n", "kube-system", pod, "--", "nft", "list", "tables") for pod in pods)


@pytest.fixture(scope="module")
def file(shared_lab, tmp_path_factory):
    """An environment file without a provider, with the disruptor's token. `kubectl` is the administrator's."""
    home, lab = tmp_path_factory.mktemp("home"), shared_lab.get(LabSpec(KUBEADM, regions=2, database=True))
    with pytest.MonkeyPatch.context() as patch:
        (home / "kubectl").symlink_to(rootfs.path() / "usr/local/bin/kubectl")
        patch.setenv("PATH", str(home), prepend=os.pathsep)
        patch.setenv("KUBECONFIG", str(lab.folder.path / "kubeconfig"))
        patch.setenv("KUBECACHEDIR", str(home / "cache"))
        data = yaml.safe_load((lab.folder.path / "environment.yaml").read_text())
        del data["provider"]
        data["name"] = "foreign"
        data["outages"] = {"partition_image": "python:3.15-slim", "shared": ["dns"]}  # the lab's image has nft
        (home / "foreign.yaml").write_text(yaml.safe_dump(data))
        with (home / "rbac.yaml").open("w") as manifest, redirect_stdout(manifest):
            assert main(["rbac", str(home / "foreign.yaml"), "--region", EAST, "--disruption"]) == 0
        kubectl(EAST, "apply", "-f", manifest.name)
        admin = f"--kubeconfig={os.environ['KUBECONFIG']}"
        assert main(["rbac", str(home / "foreign.yaml"), "--region", WEST, "--disruption", "--apply", admin]) == 0
        assert main(["rbac", str(home / "foreign.yaml"), "--apply", admin]) == 0  # revokes the lab's own outage roles
        assert main(["kubeconfig", str(home / "foreign.yaml"), "--disruption", admin, f"-o{home / 'disruptor'}"]) == 0
        (home / "foreign.yaml").write_text(yaml.safe_dump(data | {"kubeconfig": "disruptor"}))
        yield home / "foreign.yaml"
    shared_lab.stop()  # the tests do not restore its RBAC and DNS


@pytest.fixture(scope="module")
def fleet(file):
    environment = load_environment(file)
    return allow_disruption(
        provider_for(environment).up(environment, folder=file.parent, progress=NoProgress()), "foreign"
    )


@pytest.fixture
def outages(file, fleet):
    injector = provider_for(load_environment(file)).outages(local_guard(fleet))
    yield injector
    injector.heal()


@pytest.fixture
def echoes(file):
    """Whether one long-lived TCP connection between pods of the two regions carries data now."""
    with ExitStack() as cleanup:

        def start(region, *program):
            command = ["kubectl", f"--context={region}", "exec", "-i", "demo-2-1", "--", "python3", "-uc", *program]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            cleanup.callback(cleanup.enter_context(process).kill)
            return process

        client = start(WEST, CLIENT, *start(EAST, SERVER).stdout.readline().split())

        def echo():
            print(file=client.stdin, flush=True)
            return {"True\n": True, "False\n": False}[client.stdout.readline()]

        assert echo()
        yield echo


def inject_and_crash(file, mode, region, home):
    """Inject an outage from a runner that is then killed. Its journal in `home` is never replayed."""
    command = [sys.executable, "-c", RUNNER, str(file), mode, region]
    result = subprocess.run(command, cwd=ROOT, env=os.environ | {"MESHPROOF_HOME": str(home)}, capture_output=True)
    assert result.returncode == -signal.SIGKILL, result.stderr.decode()


def test_partition_expires_after_runner_is_killed(file, echoes, tmp_path):
    inject_and_crash(file, "isolation", EAST, tmp_path)
    assert not echoes()
    assert nft_tables(EAST).count("meshproof-partition") == 2
    eventually(echoes)
    eventually(lambda: not leftovers(EAST))
    assert "meshproof-partition" not in nft_tables(EAST)


def test_heal_removes_partition(outages, echoes):
    outages.begin(OutageRequest(OutageMode.ONE_WAY, (EAST,), ttl=timedelta(hours=1)))
    assert not echoes()
    outages.heal()
    assert "meshproof-partition" not in nft_tables(EAST)
    eventually(echoes)
    eventually(lambda: not leftovers(EAST))


def test_timer_restores_statefulset_after_runner_is_killed(file, tmp_path):
    before = replicas(EAST)
    inject_and_crash(file, "pods", EAST, tmp_path)
    assert replicas(EAST) == "0"
    eventually(lambda: replicas(EAST) == before)
    eventually(lambda: not leftovers(EAST))


def test_unused_timer_is_deleted(fleet):
    with applied(fleet, "no DNS", lambda: plan_scale_down(fleet, EAST, "kube-system", "coredns")):
        assert "job.batch/meshproof-timer" in leftovers(EAST)
    eventually(lambda: not leftovers(EAST))


def test_no_scale_down_if_timer_lacks_permission(outages):
    kubectl(WEST, "delete", "rolebinding/meshproof-scale-back-meshproof-outages", "-n", WEST)
    generation = ("get", "statefulset/cockroachdb", "-n", WEST, "-o=jsonpath={.metadata.generation}")
    before = kubectl(WEST, *generation)
    with pytest.raises(OutageError, match="403: Forbidden"):
        outages.begin(OutageRequest(OutageMode.PODS, (WEST,)))
    assert kubectl(WEST, *generation) == before
    eventually(lambda: not leftovers(WEST))


@pytest.mark.parametrize("kind", KINDS)
def test_api_server_accepts_addon_manifests(file, kind, tmp_path):
    """All but custom resources, whose definitions come with the vendors' charts and images."""
    recorder = Recorder(sample(kind)).install(tmp_path)
    objects = recorder.objects(recorder.environment.regions[0].name)
    items = [
        manifest for manifest in objects if not manifest["apiVersion"].startswith(("projectcalico.org", "cilium.io"))
    ]
    for manifest in (item for item in items if "namespace" in item["metadata"]):
        manifest["metadata"]["namespace"] = "default"  # a dry run creates no namespace
    document = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    output = kubectl(EAST, "apply", "--server-side", "--dry-run=server", "--validate=strict", "-f-", stdin=document)
    assert output.count("(server dry run)") == len(items)


def test_dns_addon_resolves_remote_names_via_node_port(file, tmp_path):
    corefile = json.dumps({"data": {"Corefile": ".:53 {\n health\n ready\n kubernetes cluster.local\n}\n"}})
    for region in (EAST, WEST):
        kubectl(region, "patch", "configmap/coredns", "-n", "kube-system", "-p", corefile)
    data = yaml.safe_load(file.read_text()) | {
        "kubeconfig": os.environ["KUBECONFIG"],
        "cni": {"kind": "native"},
        "addons": {"skip": ["storage", "cockroachdb", "policy"]},
    }
    (tmp_path / "addons.yaml").write_text(yaml.safe_dump(data))
    generations = set()
    for _ in range(2):
        assert main(["provision", "addons", str(tmp_path / "addons.yaml"), "--state", str(tmp_path)]) == 0
        generations.add(kubectl(EAST, "get", "deploy/coredns", "-n=kube-system", "-o=jsonpath={.metadata.generation}"))
    assert len(generations) == 1
    pods = ("get", "pods", "-n=kube-system", "-l=k8s-app=kube-dns", "-o=name")
    eventually(lambda: len(kubectl(EAST, *pods).split()) == 2)  # the old ones have the lab's own stub zones
    address = kubectl(WEST, "get", "service/cockroachdb-public", "-n", WEST, "-o=jsonpath={.spec.clusterIP}")
    assert address in kubectl(EAST, "exec", "demo-2-1", "--", "getent", "ahostsv4", f"cockroachdb-public.{WEST}")
