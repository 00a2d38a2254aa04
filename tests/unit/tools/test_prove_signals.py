"""Tests that an interrupted `tests/trials/prove.py` leaves no process, lab or temporary file behind."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from meshproof.lab.admin import wait_for
from meshproof.provision.process import Process
from tests.trials.prove import HEAL_TIMEOUT, ROOT

pytestmark = pytest.mark.slow

DRIVER = """
import subprocess, sys
from dataclasses import replace
from types import SimpleNamespace
from meshproof.model.layer import Layer
from meshproof.lab import launcher, state
from tests.trials.faults.model import Fault
from meshproof.lab.topology import TOPOLOGIES
from meshproof.provision.process import Process
from tests.trials import prove

def launch(topology, folder, progress):
    process = subprocess.Popen(["setpriv", "--pdeathsig=KILL", "sleep", "infinity"])
    state.write_state(folder, replace(state.read_lab(folder).state, process=Process.of(process.pid)))
    return state.read_lab(folder)

class Step:
    def apply(self, admin): pass
    def heal(self, admin, saved): print("healed")

faults = [Fault(name, "", Layer.POLICY, "NET-POD-002", (Step(),)) for name in "ab"]
topology = TOPOLOGIES["aws-calico"]("test")
launcher.launch, launcher.await_stage = launch, lambda *_, **__: None
prove.CATALOGUES, prove.supported_faults = {"aws-calico": lambda _slowdown: faults}, lambda _lab: faults
prove.speed.host_slowdown = lambda: 1.0
prove.LabAccess = lambda _lab: SimpleNamespace(topology=topology)
prove.RunningLabAdmin = lambda name: SimpleNamespace(
    topology=topology, folder=state.find_lab(name).folder, wait_healthy=lambda _timeout: None
)
# In place of pytest: leave a temporary file and a child, report both processes, and wait.
prove.PYTEST = ("bash", "-c", "mktemp; sleep infinity & echo $$ $! > /proc/$PPID/fd/1; wait")
if "--lab" in sys.argv:
    launch(topology, state.claim("mine"), None)
sys.exit(prove.main())
"""


def interrupt(directory: Path, number: int, *arguments: str) -> tuple[str, list[Process]]:
    """Send a signal once a trial is running. Return the output, and the processes that ran then."""
    temporary = directory / "tmp"
    temporary.mkdir()
    argv = [sys.executable, "-c", DRIVER, "--reports", str(directory / "reports"), "--narrow", *arguments]
    environment = os.environ | {"MESHPROOF_HOME": str(directory / "home"), "TMPDIR": str(temporary)}
    with subprocess.Popen(argv, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True) as run:
        pids = set(run.stdout.readline().split())
        pids.update(*(file.read_text().split() for file in Path(f"/proc/{run.pid}/task").glob("*/children")))
        processes = [Process.of(int(pid)) for pid in pids]
        run.send_signal(number)
        output = run.stdout.read()
    assert run.returncode == 130
    assert not list(temporary.iterdir())
    return output, processes


def labs(directory: Path) -> list[str]:
    return [path.name for path in (directory / "home/labs").iterdir() if path.is_dir()]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_removes_its_lab(tmp_path, number):
    _, processes = interrupt(tmp_path, number)

    assert len(processes) == 3
    wait_for(lambda: not any(process.alive for process in processes), HEAL_TIMEOUT, "SIGKILL to take effect")
    assert not labs(tmp_path)


def test_heals_and_keeps_a_named_lab(tmp_path):
    output, _ = interrupt(tmp_path, signal.SIGTERM, "--lab", "mine")

    assert output == "healed\n"
    assert labs(tmp_path) == ["mine"]
