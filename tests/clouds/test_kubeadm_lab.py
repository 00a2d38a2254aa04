"""The bootstrap stage against the real nodes of lab:kubeadm, and what such a lab leaves on the host."""

import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from meshproof.lab import state
from meshproof.lab.access import LabAccess, environment
from meshproof.lab.admin import wait_for
from meshproof.lab.kubeadm import images, power
from meshproof.lab.outages import run_script
from meshproof.lab.runtime.paths import LabFolder

pytestmark = pytest.mark.timeout(600)

PROJECT = Path(__file__).parents[2]
CONTROL_PLANE, WORKER = "us-east-1/node-1", "us-east-1/node-2"
PREAMBLE = f"""
import pathlib, sys
sys.path.insert(0, {str(PROJECT)!r})
from meshproof.lab.runtime import paths
from meshproof.lab import topology
from meshproof.provision.progress import NoProgress
folder, lab = paths.LabFolder(pathlib.Path(sys.argv[1])), topology.kubeadm("bare", regions=2)
"""
LAUNCH = """
from meshproof.lab.launcher import Stage, InstallStage, await_stage, launch
await_stage(launch(lab, folder, progress=NoProgress(), until=InstallStage.NODES), Stage.READY, progress=NoProgress())
input("ready\\n")
"""
BOOTSTRAP = """
from meshproof.provision.bootstrap.cluster import ClusterSpec, bootstrap
from meshproof.lab.kubeadm.nodes import ssh_host
region = lab.regions[0]
hosts = tuple(ssh_host(folder, node) for node in region.nodes)
bootstrap([ClusterSpec(sys.argv[2], hosts, region.plan.pod_cidr, region.plan.service_cidr)], folder.path, NoProgress())
"""


class BareLab:
    """Nodes without Kubernetes, and the process that owns them."""

    def __init__(self, owner, folder):
        self.owner, self.lab = owner, state.read_lab(LabFolder(folder))

    def run(self, location, *argv, check=True):
        result = subprocess.run(
            LabAccess(self.lab).command(location, argv), env=environment(), capture_output=True, text=True
        )
        assert not (check and result.returncode), result.stderr
        return result

    def bootstrap(self, name="east", check=True):
        return self.run("internet", sys.executable, "-c", PREAMBLE + BOOTSTRAP, self.lab.folder.path, name, check=check)


@pytest.fixture
def bare(no_shared_lab, tmp_path, monkeypatch):
    (tmp_path / "own.tar").write_bytes(images.archive({"example.test/own:1": {}}))
    monkeypatch.setenv("MESHPROOF_IMAGES", str(tmp_path))
    command = [sys.executable, "-c", PREAMBLE + LAUNCH, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as owner:
        assert owner.stdout.readline() == "ready\n"
        started = BareLab(owner, tmp_path)
        yield started
        owner.kill()
        state.stop(started.lab)


SKIP_A_POD_CIDR = """
kubectl wait --for=create node/$(hostname) --timeout=2m
kubectl wait --for='jsonpath={.spec.podCIDR}' node/$(hostname) --timeout=2m
echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "gone"}}' | kubectl create --validate=false -f -
kubectl wait --for='jsonpath={.spec.podCIDR}' node/gone --timeout=2m
kubectl delete node gone
"""
"""kube-controller-manager then allocates the third block to the next node."""


def host_settings():
    return [Path("/proc/sys", key).read_text() for key in ("vm/overcommit_memory", "kernel/panic", "kernel/hostname")]


def test_bootstrap_resumes_and_is_idempotent(bare):
    before = host_settings()
    bare.run(CONTROL_PLANE, "sed", "-i", "1a test -e /once || { touch /once; exit 7; }", "/etc/meshproof/post-init")
    assert "step 'kubeadm init (east)' failed" in bare.bootstrap(check=False).stderr

    bare.run(CONTROL_PLANE, "sh", "-c", 'printf %s "$0" >> /etc/meshproof/post-init', SKIP_A_POD_CIDR)
    bare.bootstrap()
    kubelets = [bare.run(node, "pidof", "kubelet").stdout for node in (CONTROL_PLANE, WORKER)]
    bare.run(WORKER, "rm", "/var/lib/meshproof/joined")  # as if killed at the end of the join
    bare.bootstrap()

    assert [bare.run(node, "pidof", "kubelet").stdout for node in (CONTROL_PLANE, WORKER)] == kubelets
    cidrs = bare.run(CONTROL_PLANE, "kubectl", "get", "nodes", "--output=jsonpath={..podCIDR}").stdout
    assert cidrs == "192.168.0.0/24 192.168.1.0/24"
    bare.run(CONTROL_PLANE, "kubectl", "wait", "--for=jsonpath={.status.nodeInfo.kubeletVersion}", "nodes", "--all")
    memory = bare.run(CONTROL_PLANE, "kubectl", "get", "nodes", "--output=jsonpath={..capacity.memory}").stdout
    assert len(set(memory.split())) == 1, "the kubelet replaces the placeholder resources"
    assert "bootstrapped as 'east/" in bare.bootstrap("west", check=False).stderr
    token = bare.run(
        WORKER, "sed", "-n", r's/.*"token": .*\.\(.*\)".*/\1/p', "/var/lib/meshproof/kubeadm.yaml"
    ).stdout.strip()
    logs = "".join(log.read_text() for log in bare.lab.folder.logs.rglob("*.log"))
    assert token not in logs
    assert "client-key-data" not in logs
    assert host_settings() == before


def test_rejects_node_of_another_cluster(bare):
    bare.run(WORKER, "install", "-D", "/dev/null", "/etc/kubernetes/kubelet.conf")

    assert "a cluster that meshproof did not create" in bare.bootstrap(check=False).stderr
    bare.run(CONTROL_PLANE, "test", "!", "-e", "/var/lib/meshproof")


def test_disk_survives_power_cycle(bare):
    worker = LabAccess(bare.lab).topology.regions[0].nodes[1:]
    bare.run(WORKER, "touch", "/kept", "/run/lost")

    run_script(bare.lab, "", power.power_off(worker))
    assert "powered off" in bare.run(WORKER, "true", check=False).stderr
    run_script(bare.lab, "", power.power_on(worker))

    wait_for(lambda: bare.run(WORKER, "pidof", "sshd", check=False).returncode == 0, timedelta(minutes=2), "sshd")
    bare.run(WORKER, "test", "-e", "/kept", "-a", "!", "-e", "/run/lost")


def test_containers_exit_when_owner_is_killed(bare):
    ctr = ("ctr", "--namespace=k8s.io", "run", "--detach", "--null-io")
    bare.run(WORKER, *ctr, "example.test/own:1", "own", "sleep", "infinity")
    groups = [Path(cgroup) for cgroup in bare.lab.state.cgroups]
    assert {group.exists() for group in groups} == {True}

    bare.owner.kill()

    def cleaned_up():  # a cgroup can be removed only when it has no processes
        return not bare.lab.state.process.alive and not any(group.exists() for group in groups)

    wait_for(cleaned_up, timedelta(minutes=1), "the end of the lab")
    assert "/run/lab" not in Path("/proc/self/mountinfo").read_text()
