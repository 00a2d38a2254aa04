"""An ephemeral lab stops when its pytest run is terminated or killed, and the run ends when its lab does."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from tenacity import retry, retry_if_result, stop_after_delay, wait_fixed

from meshproof.provision.providers.lab import lab_environment

PROJECT = Path(__file__).parents[2]
BARE_NODES = """
import functools, threading
from unittest.mock import patch
from meshproof.lab.kubeadm.settings import InstallStage
from meshproof.lab.launcher import launch
from meshproof.probes.runtime.probe_pods import ProbeSet

patch("meshproof.provision.providers.lab.launch", functools.partial(launch, until=InstallStage.NODES)).start()
patch("meshproof.gathering.live.LiveSource._deploy_probes").start()
patch("meshproof.gathering.live.LiveSource.probe_set", return_value=ProbeSet("run", "meshproof", "", ())).start()
patch("meshproof.probes.preflight.identify_clusters", return_value=()).start()
patch("meshproof.gathering.live.LiveSource.observe", lambda *_: cancelled.wait()).start()
patch("meshproof.gathering.live.LiveSource.cancel", lambda _: cancelled.set()).start()
cancelled = threading.Event()
"""
"""The run skips what needs Kubernetes, and waits for its first facts until it is stopped."""


@pytest.fixture
def small_run(no_shared_lab, tmp_path):
    """A pytest process that runs a copy of the suites against an ephemeral lab of bare nodes."""
    for name in ("conftest.py", "pytest.ini"):
        shutil.copy(PROJECT / name, tmp_path / name)
    with (tmp_path / "conftest.py").open("a") as conftest:
        conftest.write(BARE_NODES)
    shutil.copytree(PROJECT / "suites", tmp_path / "suites")
    environment = tmp_path / "small.yaml"
    environment.write_text(lab_environment("aws-calico", name="small", regions=2, nodes=2).to_yaml())
    with subprocess.Popen(
        [
            sys.executable,
            "-m",
            "pytest",
            "-n",
            "2",
            "-p",
            "no:cacheprovider",
            f"--env={environment}",
            "--requirement=NET-ADDR",
        ],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(PROJECT)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        yield process
        process.kill()


@pytest.mark.parametrize(("signum", "exit_code"), [(signal.SIGTERM, 2), (signal.SIGKILL, -signal.SIGKILL)])
def test_lab_stops_with_run(small_run, tmp_path, signum, exit_code):
    for line in small_run.stdout:
        if "small is up" in line:
            break
    assert _processes_of(tmp_path / "reports")

    small_run.send_signal(signum)

    small_run.communicate()
    assert small_run.returncode == exit_code
    assert _remaining_processes(tmp_path / "reports") == []
    if signum != signal.SIGKILL:
        assert (tmp_path / "reports" / "latest" / "compliance.json").is_file()


def test_run_stops_with_lab(small_run, tmp_path):
    for line in small_run.stdout:
        if "small is up" in line:
            break
    for process in psutil.Process(small_run.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if "meshproof.lab.kubeadm.agents" in process.cmdline():
                process.kill()

    output, _ = small_run.communicate()
    assert small_run.returncode == pytest.ExitCode.USAGE_ERROR, output
    assert "the lab exited: agents exited with SIGKILL" in output
    assert _remaining_processes(tmp_path / "reports") == []


@retry(
    retry=retry_if_result(bool),
    wait=wait_fixed(0.05),
    stop=stop_after_delay(5),
    retry_error_callback=lambda state: state.outcome.result(),
)
def _remaining_processes(reports):
    return _processes_of(reports)


def _processes_of(reports):
    """Return the command lines that mention the reports directory, as those of the lab do."""
    commands = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                command = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
                if f"{reports}/" in command:
                    commands.append(command)
    return commands
