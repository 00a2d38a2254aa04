"""Benchmark run time and memory, and write `reports/bench.json` and `reports/bench.md`.

Budgets are reported but not asserted, because results depend on host load. `tools/plots.py` plots the per-stage scaling
data.

    python tools/bench.py [--profile PROFILE ...] [--runs N] [--only METRIC ...] [--list]

Exit code: 0 if all requested metrics were measured, 1 otherwise, 4 for a usage error.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NoReturn

from rich.console import Console
from rich.status import Status

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from analysis.policy.model import Engine
from kube.errors import ProbeError
from lab import state
from lab.topology import SIMULATED
from provision.errors import ProvisionError
from provision.lab_options import AWS_CALICO
from tools import bench_policy
from tools.bench_lab import PORTS, ROOT, BenchError, LabSize, ProgressCallback, Sample, bench_lab, peer_targets

RATE_PROBES = 4400
"""Probes per agent in the rate benchmark, enough to amortize agent start-up."""

COMMAND_TIMEOUT = timedelta(minutes=10)
CLEANUP_TIMEOUT = timedelta(seconds=15)

Samples = dict[str, list[float]]


@dataclass(frozen=True)
class Metric:
    """A reported metric.

    Attributes:
        key: its name in `bench.json`.
        unit: "s", "MB", "/s" or "x".
        budget: the target value, if any.
        at_least: whether the budget is a minimum rather than a maximum.
    """

    key: str
    description: str
    unit: str
    budget: float | None = None
    at_least: bool = False

    def meets_budget(self, value: float) -> bool:
        """Return whether a value meets the budget; True if there is none."""
        if self.budget is None:
            return True
        return value >= self.budget if self.at_least else value <= self.budget


REGIONS = (2, 3, 5, 8)
"""Region counts of the scaling benchmarks."""

_METRICS = (
    Metric("lab_up_s", "`meshproof lab up`, until ready", "s", 3.0),
    Metric("lab_down_s", "`meshproof lab down`, including clean-up", "s", 0.5),
    Metric("lab_memory_mb", "memory of a lab with its 24 probe pods (PSS)", "MB", 600.0),
    Metric("probes_per_s", "TCP probes, 12 concurrent agents, pod to pod", "/s", 10_000.0, at_least=True),
    Metric("agent_vs_exec", "speed-up of the agent over one exec per probe", "x", 50.0, at_least=True),
    Metric("mesh_27_s", "27 pods, full mesh, 4 ports: 2,808 probes, probing only", "s"),
    Metric("mesh_90_s", "90 pods, full mesh, 4 ports: 32,040 probes, probing only", "s"),
    Metric("mesh_270_s", "270 pods, full mesh, 4 ports: 290,520 probes, probing only", "s", 60.0),
    *(
        Metric(f"regions_{number}_s", f"{number} regions of 3 nodes: lab start to verdicts, 3 probe pods per node", "s")
        for number in REGIONS
    ),
    Metric("suite_n0_s", "`pytest suites/ -n 0`, no disruptive checks, lab included", "s", 20.0),
    Metric("suite_auto_s", "`pytest suites/ -n auto`, no disruptive checks, lab included", "s", 20.0),
    Metric("database_up_s", "lab start until all database members are Ready", "s", 12.0),
    Metric("policies_s", "2,000 policies over 10,000 pods: dead rule analysis, CPU time", "s", 10.0),
    Metric("history_s", "history check of 1,000,000 operations, CPU time", "s", 10.0),
    Metric("history_mb", "peak memory of the history check, history included", "MB", 1_000.0),
    Metric("survival_s", "`pytest suites/ -n auto`, all checks, region outages included", "s", 150.0),
    Metric("reports_s", "the reports of that run, except Allure's: CPU time, imports included", "s", 3.0),
    Metric("html_mb", "size of its compliance.html", "MB", 2.0),
)
METRICS = {metric.key: metric for metric in _METRICS}


@dataclass(frozen=True)
class BenchmarkSpec:
    """A benchmark that yields one or more metrics.

    Attributes:
        keys: the keys of its metrics.
        runs: the default number of runs.
        measure: takes a profile, a run count and a progress callback, and yields one sample per run.
        size: the lab size, if the samples also contain per-stage data.
        all_profiles: whether it runs on every profile by default, or only on the first.
    """

    keys: tuple[str, ...]
    runs: int
    measure: Callable[[str, int, ProgressCallback], Generator[Sample, None, None]]
    size: LabSize | None = None
    all_profiles: bool = True


@dataclass
class ProfileResults:
    """The results for one profile: samples by metric, and per-stage samples by lab size."""

    metrics: Samples = field(default_factory=dict)
    growth: dict[LabSize, Samples] = field(default_factory=dict)


# --- the experiments ------------------------------------------------------------------------------------------------


def measure_lab_lifecycle(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
    """Time `meshproof lab up` and `meshproof lab down`."""
    for run in range(1, runs + 1):
        name = f"bench-{os.getpid()}-lifecycle"
        progress(f"run {run} of {runs}")
        try:
            up = time_command([sys.executable, "-m", "meshproof", "lab", "up", f"lab:{profile}", "--name", name])
            yield {"lab_up_s": up, "lab_down_s": time_command([sys.executable, "-m", "meshproof", "lab", "down", name])}
        finally:
            # A lab started by the CLI outlives its parent process.
            for lab in state.all_labs():
                if lab.state.name == name:
                    state.remove(lab)


def measure_probing(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
    """Measure the memory and TCP probe rate of a default-size lab."""
    with bench_lab("probing", progress, profile=profile, size=LabSize(3, 4, 1)) as bench:
        targets = {}
        for pod in bench.pods:
            peers = peer_targets(pod, bench.pods, [pod.tcp_port])
            targets[pod] = (peers * (RATE_PROBES // len(peers) + 1))[:RATE_PROBES]
        for run in range(1, runs + 1):
            progress(f"run {run} of {runs}")
            memory = bench.memory_mb()
            seconds, _ = bench.probe(targets)
            yield {"lab_memory_mb": memory, "probes_per_s": RATE_PROBES * len(bench.pods) / seconds}


def measure_agent_vs_exec(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
    """Compare the agent with one exec per probe, from one pod per region to the 26 others on four ports."""
    with bench_lab("exec", progress, profile=profile, size=LabSize(3, 3, 3), hosts=False, listening=True) as bench:
        sources = {pod.region: pod for pod in bench.pods}.values()
        targets = {pod: peer_targets(pod, bench.pods, PORTS) for pod in sources}
        for run in range(1, runs + 1):
            progress(f"run {run} of {runs}")
            agent_s, agent_peers = bench.probe(targets)
            exec_s, exec_peers = bench.probe_by_exec(targets)
            if agent_peers != exec_peers:
                raise BenchError("agent and exec probes reported different source addresses")
            yield {"agent_vs_exec": exec_s / agent_s}


def mesh_experiment(key: str, size: LabSize, runs: int) -> BenchmarkSpec:
    """Return a benchmark of a full pod mesh on four ports, with per-stage data."""

    def measure(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
        with bench_lab(key.replace("_", "-"), progress, profile=profile, size=size, listening=True) as bench:
            stages = bench.measure_stages(progress)
            targets = {pod: peer_targets(pod, bench.pods, PORTS) for pod in bench.pods}
            for run in range(1, runs + 1):
                progress(f"run {run} of {runs}")
                yield {key: bench.probe(targets)[0]} | stages

    return BenchmarkSpec((key,), runs, measure, size)


def regions_experiment(regions: int) -> BenchmarkSpec:
    """Return a benchmark of the time from lab start to verdicts, excluding benchmark overhead."""
    key, size = f"regions_{regions}_s", LabSize(regions, 3, 3)

    def measure(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
        for run in range(1, runs + 1):
            with bench_lab(f"regions-{regions}-{run}", progress, profile=profile, size=size) as bench:
                stages = bench.measure_stages(progress)
            yield {key: sum(seconds for name, seconds in stages.items() if name.endswith("_s"))} | stages

    return BenchmarkSpec((key,), 1, measure, size)


def measure_database(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
    """Measure the time from lab start until all database pods are Ready."""
    for run in range(1, runs + 1):
        name = f"bench-{os.getpid()}-database"
        progress(f"run {run} of {runs}")
        started = time.perf_counter()
        try:
            time_command(
                [sys.executable, "-m", "meshproof", "lab", "up", f"lab:{profile}", "--name", name, "--database"]
            )
            status = subprocess.check_output(
                [sys.executable, "-m", "meshproof", "lab", "status", name, "--json"], cwd=ROOT
            )
            lab = json.loads(status)
            kubectl = [str(Path(sys.executable).with_name("kubectl")), f"--kubeconfig={lab['kubeconfig']}"]
            for region in lab["regions"]:
                scope = [f"--context={region}", f"--namespace={region}"]
                time_command([*kubectl, *scope, "wait", "--for=condition=Ready", "pod/cockroachdb-0", "--timeout=120s"])
            yield {"database_up_s": time.perf_counter() - started}
        finally:
            for lab in state.all_labs():
                if lab.state.name == name:
                    state.remove(lab)


def measure_policies(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
    """Time the dead rule analysis for the profile's policy engine. Needs no lab."""
    for run in range(1, runs + 1):
        progress(f"run {run} of {runs}")
        yield {"policies_s": bench_policy.measure(Engine.CALICO if profile == AWS_CALICO else Engine.CILIUM)}


def measure_history(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
    """Measure the history checker, in a new process per run. Independent of the profile."""
    for run in range(1, runs + 1):
        progress(f"run {run} of {runs}")
        yield json.loads(subprocess.check_output([sys.executable, "tools/bench_history.py"], cwd=ROOT))


def suite_experiment(key: str, workers: str, *, all_profiles: bool, disruption: bool = False) -> BenchmarkSpec:
    """Return a benchmark of `pytest suites/`, including lab start-up."""

    def measure(profile: str, runs: int, progress: ProgressCallback) -> Generator[Sample, None, None]:
        for run in range(1, runs + 1):
            progress(f"run {run} of {runs}")
            with tempfile.TemporaryDirectory(prefix="meshproof-bench-") as reports:
                argv = [sys.executable, "-m", "pytest", "suites/", "-n", workers]
                markers = [] if disruption else ["-m", "not disruptive"]
                sample = {key: time_command([*argv, *markers, "--env", f"lab:{profile}", "--reports", reports])}
                if disruption:
                    command = [sys.executable, "-m", "tools.bench_reports", f"{reports}/latest"]
                    sample |= json.loads(subprocess.check_output(command, cwd=ROOT))
                yield sample

    return BenchmarkSpec((key, "reports_s", "html_mb") if disruption else (key,), 2, measure, all_profiles=all_profiles)


EXPERIMENTS = (
    BenchmarkSpec(("lab_up_s", "lab_down_s"), 5, measure_lab_lifecycle),
    BenchmarkSpec(("lab_memory_mb", "probes_per_s"), 3, measure_probing),
    BenchmarkSpec(("agent_vs_exec",), 2, measure_agent_vs_exec, all_profiles=False),
    mesh_experiment("mesh_27_s", LabSize(3, 3, 3), runs=3),
    mesh_experiment("mesh_90_s", LabSize(3, 10, 3), runs=2),
    mesh_experiment("mesh_270_s", LabSize(3, 10, 9), runs=1),
    *(regions_experiment(number) for number in REGIONS),
    suite_experiment("suite_n0_s", "0", all_profiles=False),
    suite_experiment("suite_auto_s", "auto", all_profiles=True),
    BenchmarkSpec(("database_up_s",), 3, measure_database),
    BenchmarkSpec(("policies_s",), 3, measure_policies),
    BenchmarkSpec(("history_s", "history_mb"), 3, measure_history, all_profiles=False),
    suite_experiment("survival_s", "auto", all_profiles=True, disruption=True),
)


def time_command(argv: Sequence[str]) -> float:
    """Run a command and return its wall-clock time in seconds.

    Raises:
        BenchError: the command failed or timed out.
    """
    started = time.perf_counter()
    # Use a new session, so that the child receives Ctrl-C only once, from this process.
    process = subprocess.Popen(
        argv,
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    try:
        output, _ = process.communicate(timeout=COMMAND_TIMEOUT.total_seconds())
    except subprocess.TimeoutExpired:
        raise BenchError(f"`{' '.join(argv)}` timed out after {COMMAND_TIMEOUT}") from None
    finally:
        _interrupt(process)
    seconds = time.perf_counter() - started
    if process.returncode:
        raise BenchError(f"`{' '.join(argv)}` exited with {process.returncode}:\n{output[-2000:]}")
    return seconds


def _interrupt(process: subprocess.Popen[str]) -> None:
    """Send SIGINT to a running process, and kill it if it does not exit in time."""
    if process.poll() is None:
        process.send_signal(signal.SIGINT)
        try:
            process.communicate(timeout=CLEANUP_TIMEOUT.total_seconds())
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()


# --- the results ----------------------------------------------------------------------------------------------------


def describe_host() -> dict[str, Any]:
    """Return the host's CPU, memory, kernel and Python version."""
    processor = next(
        (line.partition(":")[2].strip() for line in _lines("/proc/cpuinfo") if line.startswith("model name")),
        platform.machine(),
    )
    memory_kb = next(int(line.split()[1]) for line in _lines("/proc/meminfo") if line.startswith("MemTotal"))
    return {
        "cpu": processor,
        "cores": len(os.sched_getaffinity(0)),
        "memory_mb": memory_kb // 1024,
        "kernel": platform.release(),
        "python": platform.python_version(),
    }


def _lines(file: str) -> list[str]:
    return Path(file).read_text().splitlines()


def as_data(results: Mapping[str, ProfileResults], host: dict[str, Any], default: str = AWS_CALICO) -> dict[str, Any]:
    """Return the content of `bench.json`.

    The medians of the default profile are top-level keys; those of other profiles are under `profiles`. `growth` has
    the per-stage medians for each profile and lab size.
    """
    metrics = {profile: _medians(result.metrics) for profile, result in results.items()}
    growth = {
        profile: [_point(size, result.growth[size]) for size in result.growth] for profile, result in results.items()
    }
    return {
        **metrics.pop(default, {}),
        "profiles": metrics,
        "growth": {profile: points for profile, points in growth.items() if points},
        "machine": host,
    }


def _medians(samples: Samples) -> dict[str, float]:
    return {key: _rounded(median(values)) for key, values in samples.items()}


def _point(size: LabSize, samples: Samples) -> dict[str, float]:
    dimensions = {"regions": size.regions, "nodes": size.regions * size.nodes, "pods": size.pods}
    return dimensions | _medians(samples)


def as_table(samples: Samples) -> str:
    """Render the metrics with their spread and budgets as a Markdown table."""
    rows: list[tuple[str, ...]] = [("metric", "description", "median", "min", "max", "runs", "budget", "met")]
    for key, values in samples.items():
        metric = METRICS[key]
        budget, met = "-", "-"
        if metric.budget is not None:
            budget = f"{'≥' if metric.at_least else '≤'} {_format_value(metric.budget, metric.unit)}"
            met = "yes" if metric.meets_budget(median(values)) else "NO"
        spread = (_format_value(summary, metric.unit) for summary in (median(values), min(values), max(values)))
        rows.append((metric.key, metric.description, *spread, str(len(values)), budget, met))
    return _aligned(rows)


def _aligned(rows: list[tuple[str, ...]]) -> str:
    widths = [max(len(row[index]) for row in rows) for index in range(len(rows[0]))]
    rows.insert(1, tuple("-" * width for width in widths))
    cells = ((cell.ljust(width) for cell, width in zip(row, widths, strict=True)) for row in rows)
    return "\n".join(f"| {' | '.join(row)} |" for row in cells) + "\n"


def as_growth_table(growth: Mapping[LabSize, Samples]) -> str:
    """Render the per-stage medians by lab size as a Markdown table."""
    points = [_point(size, samples) for size, samples in growth.items()]
    names = list(dict.fromkeys(name for point in points for name in point))
    return _aligned([tuple(names), *(tuple(f"{point.get(name, '-'):,}" for name in names) for point in points)])


def as_markdown(results: Mapping[str, ProfileResults], host: dict[str, Any]) -> str:
    """Render `bench.md`."""
    host_text = ", ".join(f"{name} {value}" for name, value in host.items())
    note = "End-to-end medians. Budgets are targets, not assertions. Method: docs/internals/performance.md."
    parts = [f"# Speed and memory\n\nMachine: {host_text}.\n\n{note}\n"]
    for profile, result in results.items():
        parts.append(f"\n## {profile}\n\n{as_table(result.metrics)}")
        if result.growth:
            parts.append(f"\nStages by size (seconds, megabytes, counts):\n\n{as_growth_table(result.growth)}")
    return "".join(parts)


def _rounded(value: float) -> float:
    return round(value, 2) if value < 100 else round(value)


def _format_value(value: float, unit: str) -> str:
    return f"{_rounded(value):,} {unit}"


def run_experiments(
    experiments: Sequence[BenchmarkSpec], profile: str, runs: int | None, console: Console
) -> tuple[ProfileResults, bool]:
    """Run experiments in sequence. Return the results and whether all succeeded."""
    results, complete = ProfileResults(), True
    for experiment in experiments:
        title = f"{profile}: {', '.join(experiment.keys)}"
        samples: Samples = {}
        try:
            with console.status(title) as status:
                _collect_samples(experiment, profile, runs or experiment.runs, samples, partial(_show, status, title))
        except (BenchError, ProbeError, ProvisionError) as error:
            complete = False
            console.print(f"{title}: not measured: {error}", markup=False, highlight=False, soft_wrap=True)
            continue
        metrics = {key: samples.pop(key) for key in experiment.keys}
        results.metrics |= metrics
        if experiment.size:
            results.growth[experiment.size] = samples
        medians = (f"{key} {_format_value(median(values), METRICS[key].unit)}" for key, values in metrics.items())
        console.print(f"{profile}: {', '.join(medians)}", markup=False, highlight=False)
    return results, complete


def _collect_samples(
    experiment: BenchmarkSpec, profile: str, runs: int, samples: Samples, progress: ProgressCallback
) -> None:
    # Closing the generator removes its lab.
    with closing(experiment.measure(profile, runs, progress)) as generator:
        for sample in generator:
            for key, value in sample.items():
                samples.setdefault(key, []).append(value)


def _show(status: Status, title: str, text: str) -> None:
    status.update(f"{title}: {text}")


class _Parser(argparse.ArgumentParser):
    """Exits with the project's usage error code, 4."""

    def error(self, message: str) -> NoReturn:
        self.exit(4, f"{self.prog}: {message}\n")


def _metric_key(key: str) -> str:
    if key not in METRICS:
        raise argparse.ArgumentTypeError(f"unknown metric {key}; choose from {', '.join(METRICS)}")
    return key


def _runs(text: str) -> int:
    if not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the arguments, measure, write the reports."""
    parser = _Parser(prog="bench", description="Measure speed and memory.")
    parser.add_argument("--runs", type=_runs, metavar="N", help="measure everything N times (default: 1 to 5 times)")
    parser.add_argument("--only", nargs="+", type=_metric_key, metavar="METRIC", help="measure only these; see --list")
    parser.add_argument(
        "--profile",
        nargs="+",
        choices=SIMULATED,
        default=list(SIMULATED),
        metavar="PROFILE",
        help=f"lab profiles: {', '.join(SIMULATED)} (default: all, with fewer metrics after the first)",
    )
    parser.add_argument("--list", action="store_true", help="list the metrics and exit")
    options = parser.parse_args(arguments)
    if options.list:
        for metric in METRICS.values():
            print(f"{metric.key:16} {metric.description}")
        return 0
    # Clean up on SIGTERM as on Ctrl-C.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    console = Console(stderr=True)
    results: dict[str, ProfileResults] = {}
    complete = True
    try:
        for index, profile in enumerate(options.profile):
            results[profile], succeeded = run_experiments(
                select_experiments(options.only, first=not index), profile, options.runs, console
            )
            complete = complete and succeeded
    except KeyboardInterrupt:
        return 130
    host = describe_host()
    (ROOT / "reports" / "bench.json").write_text(json.dumps(as_data(results, host), indent=2) + "\n")
    report = as_markdown(results, host)
    (ROOT / "reports" / "bench.md").write_text(report)
    print(report, end="")
    return 0 if complete else 1


def select_experiments(only: Sequence[str] | None, *, first: bool) -> list[BenchmarkSpec]:
    """Return the experiments for the metrics in `only`, or the defaults for the first or a later profile."""
    if only:
        return [experiment for experiment in EXPERIMENTS if set(experiment.keys) & set(only)]
    return [experiment for experiment in EXPERIMENTS if first or experiment.all_profiles]


if __name__ == "__main__":
    sys.exit(main())
