"""A lab's cgroups and host settings, on directories in place of the kernel's."""

import os
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest

from meshproof.lab import state
from meshproof.lab.admin import wait_for
from meshproof.lab.runtime import cgroups


@pytest.fixture
def root(tmp_path, monkeypatch):
    """A cgroup v2 root without the cpu controller, on a host with the default inotify limit."""
    files = {"cgroup.controllers": "cpuset cpu io memory pids", "cgroup.subtree_control": "memory pids", "limit": "128"}
    for name, content in files.items():
        (tmp_path / name).write_text(content)
    monkeypatch.setattr(cgroups, "ROOT", tmp_path)
    monkeypatch.setattr(cgroups, "INOTIFY_LIMIT", tmp_path / "limit")
    monkeypatch.setattr(cgroups, "ORIGINAL_SETTINGS", tmp_path / "originals")
    return tmp_path


def test_v1_uses_caller_cgroup(tmp_path):
    mounted = [tmp_path / group for group in ("cpu,cpuacct/ci", "cpuset", "memory", "pids", "systemd/ci")]
    for directory in mounted:
        directory.mkdir(parents=True)
    membership = "6:rdma:/\n5:cpu,cpuacct:/ci\n4:cpuset:/\n3:memory:/docker/1\n2:pids:/\n1:name=systemd:/ci\n0::/\n"

    assert cgroups.parents(membership, tmp_path) == mounted

    (tmp_path / "unified").mkdir()
    assert cgroups.parents(membership, tmp_path) == [*mounted, tmp_path / "unified"]


def test_v2_requires_controllers(root):
    assert cgroups.parents("0::/user.slice", root) == [root]

    (root / "cgroup.controllers").write_text("cpuset cpu pids")
    with pytest.raises(OSError, match="lacks the controllers memory"):
        cgroups.parents("0::/user.slice", root)


def test_v2_rejects_the_cgroup_of_a_container(root):
    (root / "cgroup.type").write_text("domain")
    (root / "cgroup.procs").write_text("1\n")
    with pytest.raises(OSError, match="container's own cgroup"):
        cgroups.parents("0::/", root)


def test_last_lab_restores_the_host_settings(root):
    def settings():
        return [(root / name).read_text().strip() for name in ("cgroup.subtree_control", "limit")]

    (first,), first_lifetime = cgroups.create(6)
    assert settings() == ["+cpu", "8192"]
    (root / "cgroup.subtree_control").write_text("cpu memory pids")
    (second,), second_lifetime = cgroups.create(6)

    os.close(first_lifetime)
    wait_for(lambda: not first.exists(), timedelta(minutes=1), "the first lab's reaper")
    assert settings() == ["cpu memory pids", "8192"]

    os.close(second_lifetime)
    wait_for(lambda: not (root / "originals").read_text(), timedelta(minutes=1), "the second lab's reaper")
    assert settings() == ["-cpu", "128"]
    assert not second.exists()


@pytest.fixture
def frozen():
    """A process in a frozen cgroup, and that cgroup's parent."""
    group = Path(f"/sys/fs/cgroup/freezer/meshproof-test-{os.getpid()}")
    if not os.access(group.parent, os.W_OK):
        pytest.skip("needs root and cgroup v1")
    (container := group / "container").mkdir(parents=True)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        try:
            (container / "cgroup.procs").write_text(str(process.pid))
            (container / "freezer.state").write_text("FROZEN")
            wait_for(lambda: (container / "freezer.state").read_text() == "FROZEN\n", timedelta(minutes=1), "freezing")
            yield process, group
        finally:
            cgroups.thaw([group])
    cgroups.remove([group])


@pytest.mark.needs_root
def test_stop_ends_a_frozen_process(frozen, tmp_path):
    process, group = frozen
    running = state.LabState("frozen", "", state.Process.of(process.pid), "", {}, cgroups=[str(group)])
    state.stop(state.Lab(state.LabFolder(tmp_path), running))
    assert not group.exists()


@pytest.mark.needs_root
def test_reaper_ends_a_frozen_process(frozen, root, monkeypatch):
    process, group = frozen
    monkeypatch.setattr(cgroups, "parents", lambda *_: [group.parent])
    monkeypatch.setattr(cgroups.secrets, "token_hex", lambda _: group.name.removeprefix("meshproof-"))
    monkeypatch.setattr(cgroups, "_create", lambda *_: None)
    _, lifetime = cgroups.create(6)
    process.kill()
    os.close(lifetime)
    wait_for(lambda: not group.exists(), timedelta(minutes=1), "the reaper")
