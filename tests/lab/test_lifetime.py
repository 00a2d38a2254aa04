"""A lab stops with its launcher and leaves nothing on the host."""

import itertools
import os
import signal
import subprocess
import sys
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from meshproof.lab import state
from meshproof.lab.admin import RunningLabAdmin
from meshproof.lab.kubeadm.settings import InstallStage
from meshproof.lab.launcher import await_stage, launch
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.runtime.stages import Stage
from meshproof.lab.topology import aws_calico
from meshproof.provision.process import Process
from meshproof.provision.progress import NoProgress
from meshproof.provision.provider import provider_for
from meshproof.provision.providers.lab import lab_environment
from tests.lab.polling import eventually

pytestmark = pytest.mark.usefixtures("no_shared_lab")

LAUNCH_AND_WAIT = """
import signal, sys
from meshproof.lab import state
from meshproof.lab.kubeadm.settings import InstallStage
from meshproof.lab.launcher import await_stage, launch
from meshproof.lab.runtime.stages import Stage
from meshproof.lab.topology import aws_calico
from meshproof.provision.progress import NoProgress

topology = aws_calico(sys.argv[1], regions=2, nodes=2)
lab = launch(topology, state.claim(topology.name), progress=NoProgress(), until=InstallStage.NODES)
await_stage(lab, Stage.READY, progress=NoProgress())
print("up", flush=True)
signal.pause()
"""


def start(name, stage=Stage.READY):
    topology = aws_calico(name, regions=2, nodes=2)
    lab = launch(topology, state.claim(name), progress=NoProgress(), until=InstallStage.NODES)
    await_stage(lab, stage, progress=NoProgress())
    return lab


def descendants(pid):
    """Return the PIDs of all descendants, tolerating those that exit meanwhile."""
    try:
        children = [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except FileNotFoundError, ProcessLookupError:
        return []
    return [*children, *itertools.chain.from_iterable(map(descendants, children))]


def host_network():
    show = lambda *arguments: subprocess.run(["ip", *arguments], capture_output=True, text=True).stdout  # noqa: E731
    return show("-br", "link"), show("route"), show("netns"), Path("/etc/resolv.conf").read_text()


@retry(stop=stop_after_delay(10), wait=wait_fixed(0.02), retry=retry_if_exception_type(AssertionError), reraise=True)
def assert_gone(processes):
    assert [process for process in processes if process.alive] == []


def all_processes(lab):
    outer = lab.state.process
    processes = [outer]
    for pid in descendants(outer.pid):
        with suppress(ProcessLookupError):  # short-lived process
            processes.append(Process.of(pid))
    assert len(processes) > 3
    return processes


def test_lab_stops_when_launcher_is_killed(home, meshproof, pytestconfig):
    launcher = subprocess.Popen(
        [sys.executable, "-c", LAUNCH_AND_WAIT, "orphaned"],
        cwd=pytestconfig.rootpath,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert launcher.stdout.readline() == "up\n"
        processes = all_processes(state.find_lab("orphaned"))
    finally:
        launcher.kill()
        launcher.communicate()

    assert_gone(processes)
    assert state.find_lab("orphaned").stage == "dead"
    assert meshproof("lab", "down", "orphaned").returncode == 0
    assert not (home / "labs" / "orphaned").exists()


def test_lab_stops_when_unshare_is_killed(home):
    lab = start("killed")
    processes = all_processes(lab)

    os.kill(lab.state.process.pid, signal.SIGKILL)

    assert_gone(processes)
    state.remove(lab)


def test_four_labs_run_concurrently():
    labs = [start(name, Stage.FABRIC) for name in ("north", "east", "south", "west")]
    try:
        for lab in labs:
            assert (
                RunningLabAdmin(lab.state.name).run("us-east-1/node-1", ["ping", "-c1", "-W2", "10.1.1.11"]).code == 0
            )
    finally:
        for lab in labs:
            state.remove(lab)


def test_daemon_crash_fails_lab(home):
    def find_agents():
        for process in state.children_of(lab.container):
            if b"meshproof.lab.kubeadm.agents" in Path(f"/proc/{process.pid}/cmdline").read_bytes():
                return process.pid
        return None

    lab = start("half", Stage.FABRIC)
    agents_pid = eventually(find_agents)
    processes = all_processes(lab)

    os.kill(agents_pid, signal.SIGKILL)

    assert_gone(processes)
    assert lab.stage == "failed"
    with pytest.raises(state.ProvisionError, match="agents exited with SIGKILL"):
        await_stage(lab, Stage.READY, progress=NoProgress())
    state.remove(lab)


def test_up_detaches_and_down_cleans_up(home, meshproof):
    before = host_network()
    up = meshproof("lab", "up", "lab:aws-calico", "--name", "kept", "--regions", "2", "--until", "nodes")
    assert up.returncode == 0, up.stderr
    lab = state.find_lab("kept")
    processes = all_processes(lab)

    assert lab.stage == "ready"
    assert str(lab.folder.environment) in up.stdout
    during = host_network()
    assert meshproof("lab", "down", "kept").returncode == 0
    assert_gone(processes)
    assert before == during == host_network()
    assert not lab.folder.path.exists()
    assert state.all_labs() == () or "kept" not in {lab.state.name for lab in state.all_labs()}


def test_ephemeral_lab_leaves_only_logs(tmp_path, monkeypatch):
    monkeypatch.setattr("meshproof.provision.providers.lab.launch", partial(launch, until=InstallStage.NODES))
    environment = lab_environment("aws-calico", regions=2)
    provider = provider_for(environment)

    fleet = provider.up(environment, folder=tmp_path, progress=NoProgress())
    lab = state.read_lab(LabFolder(tmp_path))
    try:
        provider.wait_ready(fleet, timedelta(seconds=60))
        assert lab.stage == Stage.READY.value
    finally:
        provider.down(fleet)
        provider.down(fleet)

    assert not lab.state.process.alive
    assert [path.name for path in tmp_path.iterdir()] == ["logs"]


def test_claimed_lab_can_be_removed_but_not_entered(home, meshproof):
    state.claim("claimed")

    entered = meshproof("lab", "exec", "claimed", "us-east-1/node-1", "--", "true")
    state.remove(state.find_lab("claimed"))

    assert (entered.returncode, entered.stderr) == (4, "claimed: the lab is still starting\n")
    assert "claimed" not in {lab.state.name for lab in state.all_labs()}


def test_truncated_state_is_ignored(home, tmp_path):
    folder = LabFolder(tmp_path)
    folder.state.write_text('{"name": "torn"')

    assert state.read_lab(folder) is None
