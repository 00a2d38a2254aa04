"""Run and time the commands of the benchmarks."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from http import HTTPStatus
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families
from urllib3.exceptions import HTTPError

from meshproof.kube.config import read_kubeconfig
from meshproof.kube.transport import Transport
from tests.paths import ROOT

COUNTER = "tests/unit/probes/request_counter.py"
GATE_EXIT_CODES = (0, 1, 11)
COMMAND_TIMEOUT = timedelta(minutes=30)
CLEANUP_TIMEOUT = timedelta(seconds=30)

WITH_PEAK = (
    "import resource, subprocess, sys; code = subprocess.call([sys.executable, *sys.argv[1:]]);"
    "print('\\npeak kB:', resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss); sys.exit(code)"
)
"""Runs Python with its arguments, and prints the peak memory. That includes the parent's, so this one is small."""


class BenchError(Exception):
    """A measurement failed."""


@dataclass(frozen=True)
class Timing:
    """The output of a command and its wall-clock seconds.

    Attributes:
        cpu_s: the CPU seconds of the command and of the descendants that it waited for, such as pytest-xdist workers.
        machine_cpu_s: the CPU seconds of the whole machine in that time.
    """

    output: str
    wall_s: float
    cpu_s: float
    machine_cpu_s: float

    @property
    def peak_mb(self) -> float:
        """The peak memory of a command that ran under `WITH_PEAK`."""
        return int(self.output.rpartition("peak kB:")[2].split()[0]) / 1000


@dataclass(frozen=True)
class SuiteRun:
    """A run of the checks: its timing, its compliance.json, and its numbers of API requests and probes."""

    timing: Timing
    report: dict[str, Any]
    counts: dict[str, int]


def run_command(*argv: str, accept: Sequence[int] = (0,)) -> Timing:
    """Run a command in the clone. Raises `BenchError` if it times out or its exit code is not in `accept`."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    started, children, busy = time.perf_counter(), _children_seconds(), _busy_seconds()
    # Use a new session, so that the child receives Ctrl-C only once, from this process.
    process = subprocess.Popen(
        argv,
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    try:
        output, errors = process.communicate(timeout=COMMAND_TIMEOUT.total_seconds())
    except subprocess.TimeoutExpired:
        raise BenchError(f"`{' '.join(argv)[:200]}` timed out after {COMMAND_TIMEOUT}") from None
    finally:
        _interrupt(process)
    if process.returncode not in accept:
        detail = (output + errors)[-2000:]
        raise BenchError(f"`{' '.join(argv)[:200]}` exited with {process.returncode}:\n{detail}")
    return Timing(output, time.perf_counter() - started, _children_seconds() - children, _busy_seconds() - busy)


@contextmanager
def started_lab(profile: str, *options: str) -> Iterator[tuple[str, float]]:
    """Start a lab, yield its name and the seconds that it took to start, and take it down afterwards."""
    name, command = f"bench-{os.getpid()}", (sys.executable, "-m", "meshproof", "lab")
    try:
        up = run_command(*command, "up", f"lab:{profile}", "--name", name, *options)
        yield name, up.wall_s
    finally:
        run_command(*command, "down", name, accept=(0, 4))  # 4: the lab was never created


def environment_of(lab: str) -> Path:
    """Return the environment file of a running lab."""
    status = run_command(sys.executable, "-m", "meshproof", "lab", "status", lab, "--json")
    return Path(json.loads(status.output)["environment"])


def run_suites(environment: Path, requirements: Sequence[str] = (), *, under: Sequence[str] = ()) -> SuiteRun:
    """Run the non-disruptive checks. `under` is a command prefix that wraps the run. Raises BenchError."""
    with tempfile.TemporaryDirectory(prefix="meshproof-bench-") as scratch:
        plugin = Path(shutil.copy(ROOT / COUNTER, scratch))
        timing = run_command(
            *(*under, "env", f"PYTHONPATH={scratch}", sys.executable, "-m", "meshproof", "run", str(environment)),
            *("-m", "not disruptive", "--reports", f"{scratch}/reports", "-p", plugin.stem),
            *(f"--requirement={requirement}" for requirement in requirements),
            accept=GATE_EXIT_CODES,
        )
        if not (report := Path(scratch, "reports/latest/compliance.json")).exists():
            raise BenchError(f"the suites wrote no report:\n{timing.output[-2000:]}")
        return SuiteRun(timing, json.loads(report.read_text()), json.loads(plugin.with_suffix(".json").read_text()))


def pods_created(kubeconfig: Path) -> int:
    """Return how many pods the API servers of all contexts have created since they started. Raises `BenchError`."""
    contexts = read_kubeconfig(str(kubeconfig)).contexts
    return sum(count_pod_creations(_api_metrics(kubeconfig, context)) for context in contexts)


def count_pod_creations(metrics: str) -> int:
    """Count the pods that any client or controller has created, in the text of an API server's /metrics."""
    creation = {"verb": "POST", "resource": "pods", "subresource": "", "dry_run": "", "code": "201"}
    requests = "\n".join(line for line in metrics.splitlines() if line.startswith("apiserver_request_total{"))
    samples = (sample for family in text_string_to_metric_families(requests) for sample in family.samples)
    return sum(int(sample.value) for sample in samples if creation.items() <= sample.labels.items())


def _api_metrics(kubeconfig: Path, context: str) -> str:
    try:
        with Transport(str(kubeconfig), context) as api:
            response = api.request("GET", "/metrics", timeout=60)
    except HTTPError as error:
        raise BenchError(f"cannot read the metrics of the API server of {context}: {error}") from error
    if response.status != HTTPStatus.OK:
        raise BenchError(f"cannot read the metrics of the API server of {context}: status {response.status}")
    return response.data.decode()


def _children_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def _busy_seconds() -> float:
    """Return the CPU time of all processors since boot, from /proc/stat (proc_stat(5))."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def _interrupt(process: subprocess.Popen[str]) -> None:
    if process.poll() is None:
        process.send_signal(signal.SIGINT)
        try:
            process.communicate(timeout=CLEANUP_TIMEOUT.total_seconds())
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()
