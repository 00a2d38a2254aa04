"""The CPU weights of a lab, a node and its containers on cgroup v2, as the lab's scripts and crun set them."""

import json
import os
import subprocess
from datetime import timedelta

import pytest

from meshproof.lab.admin import wait_for
from meshproof.lab.runtime import cgroups
from tests.programs import require_program

pytestmark = pytest.mark.needs_root

START_CONTAINERS = """
start_containers() {
    cd "$DISK"
    mkdir -p sys/fs/cgroup root
    mount_cgroups
    mount --bind sys/fs/cgroup /sys/fs/cgroup
    mount -t tmpfs tmpfs /run
    mount --bind / root
    echo >/run/readonly-paths
    for name in probe coredns etcd; do sh "$RUNTIME" create --bundle "$DISK/$name" $name; done
}
enter_cgroups "$@"
exec unshare --cgroup bash -euc "$(declare -f); start_containers"
"""


@pytest.fixture
def group():
    """The cgroup of a lab with six nodes. Its reaper must remove it."""
    if not (cgroups.ROOT / "cgroup.controllers").exists():
        pytest.skip("needs cgroup v2")
    (group,), lifetime = cgroups.create(6)
    yield group
    os.close(lifetime)
    wait_for(lambda: not group.exists(), timedelta(minutes=1), "the reaper")


def write_bundle(folder, *, shares):
    """Write what matters of containerd's configuration for a container."""
    config = {
        "ociVersion": "1.0.0",
        "process": {"args": ["/bin/true"], "cwd": "/"},
        "root": {"path": str(folder.parent / "root")},
        "mounts": [{"destination": "/proc", "type": "proc"}, {"destination": "/dev", "type": "tmpfs"}],
        "annotations": {"io.kubernetes.cri.image-name": f"lab.test/{folder.name}:1"},
        "linux": {
            "resources": {"cpu": {"shares": shares} | ({"period": 100000} if shares > 2 else {})},
            "cgroupsPath": f"/k8s.io/{folder.name}",
            "namespaces": [{"type": "mount"}],
        },
    }
    folder.mkdir()
    (folder / "config.json").write_text(json.dumps(config, separators=(",", ":")))


def test_lab_has_the_weight_of_one_process_per_node(group):
    assert (group / "cpu.weight").read_text() == "600\n"
    assert {"cpu", "memory", "pids"} <= set((group / "cgroup.subtree_control").read_text().split())


def test_etcd_has_the_weight_of_all_other_containers_together(group, tmp_path, pytestconfig):
    require_program("crun")
    for name, shares in {"probe": 2, "coredns": 256, "etcd": 102}.items():
        write_bundle(tmp_path / name, shares=shares)
    scripts = pytestconfig.rootpath / "lab/kubeadm"
    functions, _main = (scripts / "machine.sh").read_text().split("if [[ $$ == 1 ]]")
    machine = ["bash", "-c", functions + START_CONTAINERS, "machine.sh", tmp_path, "", "", group]
    environment = os.environ | {"RUNTIME": str(scripts / "node/usr/local/sbin/oci-runtime")}
    subprocess.run(["unshare", "--pid", "--kill-child", "--mount-proc", *machine], env=environment, check=True)

    (node,) = group.glob(f"{tmp_path.name}.*")
    weights = {str(file.parent.relative_to(node)): int(file.read_text()) for file in node.rglob("cpu.weight")}
    assert weights == dict.fromkeys((".", "system", "etcd", "k8s.io", "k8s.io/probe", "k8s.io/coredns"), 100)
