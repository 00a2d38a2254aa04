"""Benchmark the working tree side by side with a baseline commit; write `reports/bench.json` and `reports/bench.md`.

Budgets are reported but not asserted, because results depend on host load. See docs/internals/performance.md.

    python -m meshproof.lab.tools.bench [--only BENCHMARK ...] [--runs N] [--profile PROFILE] [--baseline COMMIT]

Exit code: 0 if everything requested was measured, 1 otherwise, 4 for a usage error.
"""

import argparse
import json
import os
import platform
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from statistics import median
from typing import Any, NoReturn

from meshproof.lab.tools.bench_checkout import (
    BASELINE,
    CURRENT,
    BenchError,
    Checkout,
    Timing,
    export_baseline,
    pods_created,
)
from meshproof.lab.tools.bench_relay import delayed_environment
from meshproof.lab.tools.bench_tenants import ApiDouble, add_tenants, tenant_objects
from meshproof.provision.lab_options import AWS_CALICO, MESH_PROFILES


@dataclass(frozen=True)
class Metric:
    """A reported metric with its budget: the minimum `speedup` over the baseline, or the maximum value `limit`."""

    description: str
    speedup: float | None = None
    limit: float | None = None


SCAN_SAMPLES = 5
SCALE_NODES = 500
SCALE_PROFILES = {"calico": "aws-calico", "cilium": "azure-cilium"}
NETWORK_AREAS = ("NET-ADDR", "NET-UNDR", "NET-ROUTE", "NET-POD", "NET-MTU", "NET-DNS", "MESH-CP")

METRICS = {
    "suites_s": Metric("`meshproof run` without disruption, on a running lab", speedup=1.5),
    "suites_cpu_s": Metric("CPU time of the runner: pytest and its child processes", speedup=2),
    "suites_machine_cpu_s": Metric("CPU time of the machine, the lab included"),
    "suites_traffic_mb": Metric("probe traffic"),
    "suites_pods": Metric("pods created, as counted by the API servers", speedup=2),
    "remote_s": Metric("the same with an 80 ms round trip to the API servers"),
    "remote_cpu_s": Metric("CPU time of the runner"),
    "remote_machine_cpu_s": Metric("CPU time of the machine"),
    "remote_traffic_mb": Metric("probe traffic"),
    "remote_pods": Metric("pods created"),
    **{
        f"scale_{cni}_{unit}": metric
        for cni in SCALE_PROFILES
        for unit, metric in {
            "s": Metric(f"3 regions of {SCALE_NODES} nodes, synthetic facts: planned, written and evaluated", limit=60),
            "mb": Metric("peak memory in that time", limit=2000),
            "probes": Metric("probes between those nodes"),
            "growth": Metric("their number divided by that for half the nodes; 2 is linear", limit=2.05),
        }.items()
    },
    **{
        f"gather_{cni}_{unit}": metric
        for cni in SCALE_PROFILES
        for unit, metric in {
            "s": Metric(f"routing tables of 3 x {SCALE_NODES} nodes, replayed with an 80 ms round trip", limit=300),
            "mb": Metric("peak memory in that time", limit=1000),
            "requests": Metric("API and exec requests"),
            "requests_growth": Metric("their number divided by that for half the nodes; 2 is linear", limit=2.05),
            "sent_mb": Metric("their size, with the responses"),
            "sent_growth": Metric("that size divided by that for half the nodes; 4 is quadratic", limit=2.05),
        }.items()
    },
    "tenants_mb": Metric("peak memory for the inventory and the policies among 3 x 15,000 unrelated pods", speedup=8),
    "tenants_requests": Metric("API requests in that time, without watches"),
    "tenants_received_mb": Metric("the size of their responses"),
    "tenants_30000_mb": Metric("peak memory among 3 x 30,000 unrelated pods", limit=1000),
    "policy_cpu_s": Metric("CPU time of a replay of the policy checks among 3 x 3,750 unrelated pods"),
    "policy_cpu_growth": Metric("that time divided by the time without them", limit=1.5),
    "ranges_cpu_s": Metric("CPU time for the placement of 100,000 ranges, of which one moves during two listings"),
    "ranges_rows": Metric("rows that the server returns", limit=100_000),
    "ranges_facts_mb": Metric("size of those facts"),
    "polling_logins": Metric("SQL logins in 15 s of waiting for an under-replicated database", limit=1),
    "polling_scrapes": Metric("scrapes of the metrics of its nine nodes in that time", limit=18),
    "polling_health_requests": Metric("requests to their health endpoints", limit=18),
    "scan_s": Metric("the agent's scan of all TCP ports"),
    "scan_cpu_s": Metric("its CPU time"),
    "scan_syns": Metric("its SYNs: one for each port, and the controls", limit=66_000),
    "scan_nmap_s": Metric("`nmap -sT` at the same rate"),
    "scan_nmap_cpu_s": Metric("its CPU time"),
    "scan_nmap_syns": Metric("its SYNs"),
    "scan_cpu_share": Metric("the agent's CPU time divided by nmap's in the same sample", limit=0.5),
    "verify_s": Metric("`make verify`"),
    "test_s": Metric("`make test`", speedup=4),
    "kubeadm_up_s": Metric("`meshproof lab up lab:kubeadm`", limit=90),
}

RECORDING = "tests/recordings/real-calico"

WARM_UP = ("DB-FORM-001",)
"""An untimed run of this waits for the new database, and caches the bytecode."""

FAILED = ("violated", "inconclusive")

# Read VmHWM in the child, because ru_maxrss includes the parent's memory from before the exec.
_WITH_PEAK = (
    "import atexit, runpy, sys; atexit.register(lambda: print(open('/proc/self/status').read()));"
    "runpy.run_module(sys.argv.pop(1), run_name='__main__')"
)

Samples = dict[str, list[float]]
Measurements = Iterator[tuple[Samples, Mapping[str, float]]]
"""For each tree, its samples so far and the values to add to them."""


@dataclass
class Bench:
    """The benchmarks and their results. Each call of a benchmark measures the baseline, then the working tree.

    Attributes:
        verdict_changes: by requirement, the verdicts of the baseline and the working tree; see `changed_verdicts`.
        baseline: the commit or checkout to compare with.
        commit: its abbreviated hash, once it has been measured.
    """

    profile: str
    before: Samples = field(default_factory=dict)
    after: Samples = field(default_factory=dict)
    verdict_changes: dict[str, tuple[str, str]] = field(default_factory=dict)
    baseline: str = BASELINE
    commit: str = ""

    def _trees(self) -> Iterator[tuple[Checkout, Samples]]:
        checkout = export_baseline(self.baseline)
        self.commit = checkout.commit
        yield checkout, self.before
        yield CURRENT, self.after

    def suites(self, name: str) -> Measurements:
        """Time the non-disruptive checks. Only one lab runs at a time, so that it alone adds to the CPU time."""
        connect = delayed_environment if name == "remote" else nullcontext
        verdicts = []
        for checkout, samples in self._trees():
            with checkout.lab(self.profile, "--database") as (lab, _), connect(lab) as environment:
                checkout.run_suites(lab, WARM_UP)
                admin_kubeconfig = lab.with_name("kubeconfig")
                earlier_pods = pods_created(admin_kubeconfig)
                timing, report = checkout.run_suites(environment)
                pods = pods_created(admin_kubeconfig) - earlier_pods
            verdicts.append({row["id"]: row["verdict"] for row in report["requirements"]})
            sample = {
                "s": timing.wall_s,
                "cpu_s": timing.cpu_s,
                "machine_cpu_s": timing.machine_cpu_s,
                "traffic_mb": report["run"]["probe_bytes"] / 1e6,
                "pods": pods,
            }
            yield samples, {f"{name}_{unit}": value for unit, value in sample.items()}
        self.verdict_changes |= changed_verdicts(*verdicts)

    def scale(self) -> Measurements:
        """Write a synthetic recording of a large mesh and replay it in one process. The replay must pass."""
        for cni, profile in SCALE_PROFILES.items():
            areas = (*NETWORK_AREAS, "NET-POL") if profile == AWS_CALICO else NETWORK_AREAS
            with tempfile.TemporaryDirectory(prefix="meshproof-bench-") as scratch:
                run = partial(CURRENT.run, CURRENT.python, "-c", _WITH_PEAK)
                half, whole = (
                    run("tests.unit.analysis.large_world", profile, str(nodes), f"{scratch}/{nodes}")
                    for nodes in (SCALE_NODES // 2, SCALE_NODES)
                )
                replay = run(
                    *("pytest", "suites/", "-m", "not disruptive", "-n", "0", "-q"),
                    *("--replay", f"{scratch}/{SCALE_NODES}", "--reports", f"{scratch}/reports"),
                    *(f"--requirement={area}" for area in areas),
                    accept=(0, 11),  # 11: some requirements need a live run
                )
                counts = json.loads(Path(scratch, "reports/latest/compliance.json").read_text())["counts"]
            if counts["inconclusive"]:
                raise BenchError(f"the synthetic facts of {profile} are incomplete:\n{replay.output[-4000:]}")
            probes = int(whole.output.split()[0])
            sample = {
                "s": whole.wall_s + replay.wall_s,
                "mb": max(map(_peak_mb, (whole, replay))),
                "probes": probes,
                "growth": probes / int(half.output.split()[0]),
            }
            yield self.after, {f"scale_{cni}_{unit}": value for unit, value in sample.items()}

    def gather(self) -> Measurements:
        """Run the observers of the routing tables against replayed responses of a large mesh, and write the facts."""
        run = partial(CURRENT.run, CURRENT.python, "-c", _WITH_PEAK, "tests.unit.probes.replayed_mesh")
        for cni, profile in SCALE_PROFILES.items():
            timings = [run(profile, str(nodes)) for nodes in (SCALE_NODES // 2, SCALE_NODES)]
            half, whole = (json.loads(timing.output.splitlines()[0]) for timing in timings)
            sample = {
                "s": timings[1].wall_s,
                "mb": _peak_mb(timings[1]),
                "requests": whole["requests"],
                "requests_growth": whole["requests"] / half["requests"],
                "sent_mb": whole["bytes"] / 1e6,
                "sent_growth": whole["bytes"] / half["bytes"],
            }
            yield self.after, {f"gather_{cni}_{unit}": value for unit, value in sample.items()}

    def tenants(self) -> Measurements:
        """Gather the inventory and the policies of clusters that are full of other teams' workloads."""
        for checkout, samples in self._trees():
            yield samples, _gather_among_tenants(checkout, pods=15_000)
        yield self.after, {"tenants_30000_mb": _gather_among_tenants(CURRENT, pods=30_000)["tenants_mb"]}

    def policy(self) -> Measurements:
        """Replay the policy checks with and without other teams' workloads. The verdicts must be the same."""
        for checkout, samples in self._trees():
            _replay_policy_checks(checkout, pods=0)  # caches the bytecode
            alone, expected = _replay_policy_checks(checkout, pods=0)
            shared, counts = _replay_policy_checks(checkout, pods=3_750)
            if counts != expected:
                raise BenchError(f"unrelated pods changed the verdicts in {checkout.root} from {expected} to {counts}")
            yield samples, {"policy_cpu_s": shared.cpu_s, "policy_cpu_growth": shared.cpu_s / alone.cpu_s}

    def database(self) -> Measurements:
        """Read the placement of a large CockroachDB, and wait for a busy one. Both are doubles."""
        script = (CURRENT.root / "tests/unit/probes/database/cockroachdb/busy_cluster.py").read_text()
        for checkout, samples in self._trees():
            yield samples, json.loads(checkout.run(checkout.python, "-c", script).output.splitlines()[-1])

    def scan(self) -> Measurements:
        """Scan all ports of a network namespace with the agent and with nmap, in turns."""
        if not shutil.which("nmap"):
            raise BenchError("nmap is not installed; on Debian, as root: apt-get install nmap")
        unshare = ("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child")
        for _ in range(SCAN_SAMPLES):
            timing = CURRENT.run(*unshare, CURRENT.python, "-m", "meshproof.lab.tools.bench_scan")
            yield self.after, json.loads(timing.output)

    def make(self, target: str) -> Measurements:
        """Time a make target with the defaults of each tree. Its first run on a machine also installs its tools."""
        for checkout, samples in self._trees():
            yield samples, {f"{target}_s": checkout.run("make", target).wall_s}

    def kubeadm(self) -> Measurements:
        """Time the start of the kubeadm lab. The first start on a machine also builds its root file system."""
        with CURRENT.lab("kubeadm") as (_, seconds):
            pass
        yield self.after, {"kubeadm_up_s": seconds}


BENCHMARKS: dict[str, Callable[[Bench], Measurements]] = {
    "suites": partial(Bench.suites, name="suites"),
    "remote": partial(Bench.suites, name="remote"),
    "scale": Bench.scale,
    "gather": Bench.gather,
    "tenants": Bench.tenants,
    "policy": Bench.policy,
    "database": Bench.database,
    "scan": Bench.scan,
    "verify": partial(Bench.make, target="verify"),
    "test": partial(Bench.make, target="test"),
    "kubeadm": Bench.kubeadm,
}


def _gather_among_tenants(checkout: Checkout, *, pods: int) -> dict[str, float]:
    # The recording's pod CIDRs are too small. Outside them, the inventory keeps every pod, which is the worst case.
    api = ApiDouble(tenant_objects(pods, iter(IPv4Network("100.64.0.0/10"))))
    script = (CURRENT.root / "tests/unit/probes/gather_snapshot.py").read_text()
    with tempfile.TemporaryDirectory(prefix="meshproof-bench-") as scratch, api.serving(Path(scratch, "kubeconfig")):
        timing = checkout.run(checkout.python, "-c", script, RECORDING, f"{scratch}/kubeconfig")
    return {
        "tenants_mb": _peak_mb(timing),
        "tenants_requests": len(api.requests),
        "tenants_received_mb": sum(size for *_, size in api.requests) / 1e6,
    }


def _replay_policy_checks(checkout: Checkout, *, pods: int) -> tuple[Timing, dict[str, int]]:
    with tempfile.TemporaryDirectory(prefix="meshproof-bench-") as scratch:
        add_tenants(checkout.root / RECORDING, Path(scratch, "recording"), pods)
        timing = checkout.run(
            *(checkout.python, "-m", "pytest", "suites/", "-m", "policy", "-n", "0", "-q"),
            *("--replay", f"{scratch}/recording", "--reports", f"{scratch}/reports"),
            accept=(0, 11),
        )
        return timing, json.loads(Path(scratch, "reports/latest/compliance.json").read_text())["counts"]


def changed_verdicts(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, tuple[str, str]]:
    """Return both verdicts of each requirement that differs from the baseline or, in either tree, has failed."""
    pairs = {name: (before.get(name, "absent"), after.get(name, "absent")) for name in {**before, **after}}
    return {name: (old, new) for name, (old, new) in pairs.items() if (name in before and old != new) or new in FAILED}


def describe_host() -> dict[str, Any]:
    """Return the host's CPU, memory, kernel and Python version."""
    models = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    return {
        "cpu": models[0].partition(":")[2].strip() if models else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_mb": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20,
        "kernel": platform.release(),
        "python": platform.python_version(),
    }


def as_data(bench: Bench, host: Mapping[str, Any]) -> dict[str, Any]:
    """Return the content of `bench.json`. A `ratio` compares medians, and is above 1 if the working tree is better."""
    metrics = {}
    for key, samples in bench.after.items():
        metric, value = METRICS[key], median(samples)
        row: dict[str, Any] = {"median": _rounded(value), "samples": [_rounded(sample) for sample in samples]}
        if before := bench.before.get(key):
            ratio = median(before) / value
            row["baseline"] = bench.commit
            row["baseline_median"] = _rounded(median(before))
            row["baseline_samples"] = [_rounded(sample) for sample in before]
            row["ratio"] = round(ratio, 2)
            if metric.speedup:
                row |= {"budget": f"ratio ≥ {metric.speedup:g}", "met": ratio >= metric.speedup}
        if metric.limit:
            row |= {"budget": f"≤ {metric.limit:g}", "met": value <= metric.limit}
        metrics[key] = row
    return {
        "profile": bench.profile,
        "machine": host,
        "metrics": metrics,
        "verdict_changes": bench.verdict_changes,
    }


def with_earlier_results(data: dict[str, Any], path: Path) -> dict[str, Any]:
    """Add the metrics of an existing `bench.json` that were not measured again, with their own profile and CPU."""
    earlier = json.loads(path.read_text()) if path.exists() else data
    origin = {"earlier_run": f"{earlier['profile']}, {earlier['machine']['cpu']}"}
    rows = {key: origin | row for key, row in earlier["metrics"].items()} | data["metrics"]
    of_suites = data if {"suites_s", "remote_s"} & data["metrics"].keys() else earlier
    metrics = {key: rows[key] for key in METRICS if key in rows}
    return data | {"metrics": metrics, "verdict_changes": of_suites["verdict_changes"]}


def as_markdown(data: Mapping[str, Any]) -> str:
    """Render `bench.md` from the content of `bench.json`."""
    host = ", ".join(f"{name} {value}" for name, value in data["machine"].items())
    lines = [
        f"# Benchmarks\n\nProfile: {data['profile']}. Machine: {host}.\n",
        "| Metric | Description | Baseline | Its median | Median | Samples | Ratio | Budget | Met |",
        "| --- " * 9 + "|",
    ]
    for key, row in data["metrics"].items():
        origin = f" (earlier run: {row['earlier_run']})" if "earlier_run" in row else ""
        cells = [
            key,
            METRICS[key].description + origin,
            row.get("baseline", "-"),
            row.get("baseline_median", "-"),
            row["median"],
        ]
        cells += [", ".join(map(str, row["samples"])), row.get("ratio", "-"), row.get("budget", "-")]
        cells += [{True: "yes", False: "NO", None: "-"}[row.get("met")]]
        lines.append(f"| {' | '.join(map(str, cells))} |")
    if {"suites_s", "remote_s"} & data["metrics"].keys():
        changes = [f"{name} ({old}, now {new})" for name, (old, new) in data["verdict_changes"].items()]
        lines.append(f"\nVerdicts that failed or differ from the baseline: {'; '.join(changes) or 'none'}.")
    return "\n".join(lines) + "\n"


def _peak_mb(timing: Timing) -> float:
    return int(timing.output.rpartition("VmHWM:")[2].split()[0]) / 1000


def _rounded(value: float) -> float:
    return round(value, 2) if value < 100 else round(value)


class _Parser(argparse.ArgumentParser):
    """Exits with the project's usage error code, 4."""

    def error(self, message: str) -> NoReturn:
        self.exit(4, f"{self.prog}: {message}\n")


def _runs(text: str) -> int:
    if not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)


def main(arguments: Sequence[str] | None = None) -> int:
    """Parse the arguments, measure, write the reports."""
    parser = _Parser(prog="bench", description="Measure speed and memory side by side with an earlier commit.")
    parser.add_argument("--only", nargs="+", choices=BENCHMARKS, default=list(BENCHMARKS), help="default: all")
    parser.add_argument("--runs", type=_runs, default=1, metavar="N", help="samples per metric (default: 1)")
    parser.add_argument("--profile", choices=MESH_PROFILES, default=AWS_CALICO, help=f"default: {AWS_CALICO}")
    parser.add_argument("--baseline", default=BASELINE, help=f"a commit or a checkout (default: {BASELINE})")
    options = parser.parse_args(arguments)
    # Clean up on SIGTERM as on Ctrl-C.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    bench, complete = Bench(options.profile, baseline=options.baseline), True
    for name in options.only:
        try:
            for run in range(1, options.runs + 1):
                print(f"{name}: run {run} of {options.runs}", file=sys.stderr)
                for samples, sample in BENCHMARKS[name](bench):
                    for key, value in sample.items():
                        samples.setdefault(key, []).append(value)
        except BenchError as error:
            complete = False
            print(f"{name}: not measured: {error}", file=sys.stderr)
        except KeyboardInterrupt:
            return 130
    data = with_earlier_results(as_data(bench, describe_host()), CURRENT.root / "reports" / "bench.json")
    report = as_markdown(data)
    (CURRENT.root / "reports" / "bench.json").write_text(json.dumps(data, indent=2) + "\n")
    (CURRENT.root / "reports" / "bench.md").write_text(report)
    print(report, end="")
    return 0 if complete else 1


if __name__ == "__main__":
    sys.exit(main())
