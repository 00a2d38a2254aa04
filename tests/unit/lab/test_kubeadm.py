"""The parts of lab:kubeadm that need no privileges."""

import json
import tarfile

import pytest

from analysis.facts import COCKROACHDB
from lab.kubeadm import images, workloads
from lab.launcher import database_engine
from lab.runtime import cgroups
from lab.topology import kubeadm
from provision.errors import ProvisionError
from provision.lab_options import IMAGES_VARIABLE


def test_cgroup_v1_uses_caller_cgroup(tmp_path):
    mounted = [tmp_path / each for each in ("cpu,cpuacct/ci", "cpuset", "memory", "pids", "systemd/ci")]
    for directory in mounted:
        directory.mkdir(parents=True)
    membership = "6:rdma:/\n5:cpu,cpuacct:/ci\n4:cpuset:/\n3:memory:/docker/1\n2:pids:/\n1:name=systemd:/ci\n0::/\n"

    assert cgroups.parents(membership, tmp_path) == mounted


def test_cgroup_v2_requires_controllers(tmp_path):
    (tmp_path / "cgroup.controllers").touch()
    (tmp_path / "cgroup.subtree_control").write_text("cpuset cpu io memory pids")
    assert cgroups.parents("0::/user.slice", tmp_path) == [tmp_path]

    (tmp_path / "cgroup.subtree_control").write_text("memory pids")
    with pytest.raises(ProvisionError, match=r"echo \+cpu \+cpuset"):
        cgroups.parents("0::/user.slice", tmp_path)


def test_workloads_use_bundled_images(tmp_path):
    (tmp_path / "lab.tar").write_bytes(images.archive())
    topology = kubeadm("x", database=True)
    objects = workloads.objects(topology, topology.regions[0], [])
    pods = [each["spec"].get("template", each) for each in objects if each["kind"] in ("Pod", "StatefulSet")]

    assert len(pods) == 4
    assert {pod["spec"]["containers"][0]["image"] for pod in pods} <= set(images.list_images(tmp_path))


def test_cockroachdb_image_selects_engine(tmp_path, monkeypatch):
    (tmp_path / "manifest.json").write_text(json.dumps([{"RepoTags": ["cockroachdb/cockroach:v25.2.0"]}]))
    with tarfile.open(tmp_path / "saved.tar", "w") as archive:
        archive.add(tmp_path / "manifest.json", "./manifest.json")
    monkeypatch.setenv(IMAGES_VARIABLE, str(tmp_path))

    assert database_engine("kubeadm") == COCKROACHDB


@pytest.mark.parametrize(("file", "message"), [("notes.txt", "no image archives"), ("a.tar", "a.tar: not an")])
def test_rejects_directory_without_images(tmp_path, file, message):
    (tmp_path / file).write_text("text")
    with pytest.raises(ProvisionError, match=message):
        images.list_images(tmp_path)
