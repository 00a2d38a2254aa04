"""Run the README's commands against a large, distant mesh: whole runs with real agents, and `init` at 3 x 500."""

import json
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.paths import ROOT
from tests.trials.bench_commands import GATE_EXIT_CODES, WITH_PEAK, BenchError, Timing, run_command
from tests.trials.large_mesh import network, servers
from tests.trials.large_mesh.kubelet import EXEC_LOG, FIRST_HOST
from tests.trials.large_mesh.objects import REGIONS

RUN_NODES = (20, 40)

_REGION, _NODE = REGIONS[1], 2
_ADDRESS, _BLOCK = _REGION.pod_address(_NODE, FIRST_HOST), f"{_REGION.pod_address(_NODE, 0)}/24"
FAULTS = {
    "broken": (
        f"nft add rule ip mesh faults ip daddr {_BLOCK} ip saddr != {_REGION.pod_cidr} drop",
        "nft flush chain ip mesh faults",
    ),
    "throttled": (
        f"tc qdisc add dev {network.device_of(_ADDRESS)} root tbf rate 4mbit burst 16kb latency 400ms",
        f"tc qdisc del dev {network.device_of(_ADDRESS)} root",
    ),
}
"""The commands that plant and heal each fault of one node: no packets from other regions, or 4 Mbit/s of ingress."""

# The shell is the first process of the namespace, and so reaps the agents' daemons.
_UNSHARE = ("unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c", '"$@"; exit', "sh")

Sample = dict[str, float]


@dataclass(frozen=True)
class MeshRun:
    """A whole run: its costs, its compliance.json, and the number of execs into each pod."""

    timing: Timing
    report: dict[str, Any]
    execs: Counter[str]

    @property
    def causes(self) -> list[dict[str, Any]]:
        """The root causes."""
        return [cause for cause in (self.report["root_cause"], *self.report["other_causes"]) if cause]

    def sample(self) -> Sample:
        """Return the run's time, exit code, CPU, memory and probe metrics, by short name such as "cpu_s"."""
        tests = (test for row in self.report["requirements"] for test in row["tests"])
        return {
            "s": self.timing.wall_s,
            "exit": self.report["run"]["exit"],
            "cpu_s": self.timing.cpu_s,
            "machine_cpu_s": self.timing.machine_cpu_s,
            "mb": self.timing.peak_mb,
            "traffic_mb": self.report["run"]["probe_bytes"] / 1e6,
            "examined": sum(test["examined"] or 0 for test in tests),
            "uploads": self.execs.total() / len(self.execs),
        }


@dataclass(frozen=True)
class LargeMesh:
    """A running simulated multi-region mesh for benchmarks. `pid` is a process in its router's network namespace."""

    folder: Path
    pid: int

    def command(self, *argv: str, accept: Sequence[int] = (0,)) -> Timing:
        """Run a command on the router. Raises as `run_command`."""
        return run_command("nsenter", f"--target={self.pid}", "--net", *argv, accept=accept)

    def meshproof(self, kubeconfig: str, *arguments: str, accept: Sequence[int] = (0,)) -> Timing:
        """Run `meshproof` on the router, with the named kubeconfig of the mesh's folder."""
        program = "env", f"KUBECONFIG={self.folder / kubeconfig}", sys.executable, "-c", WITH_PEAK, "-m", "meshproof"
        return self.command(*program, *arguments, accept=accept)

    def init(self) -> Timing:
        """Run `meshproof init` to write the mesh's environment file, and return its timing."""
        self._environment.unlink(missing_ok=True)
        contexts = (f"--context={region.name}" for region in REGIONS)
        return self.meshproof(servers.KUBECONFIG, "init", *contexts, "-o", str(self._environment))

    def prepare(self) -> None:
        """Write the environment file with `init`, and create the verifier's roles and kubeconfig."""
        self.init()
        verifier, environment = self.folder / "verifier.kubeconfig", str(self._environment)
        verifier.unlink(missing_ok=True)
        self.meshproof(servers.KUBECONFIG, "rbac", environment, "--apply")
        self.meshproof(servers.KUBECONFIG, "kubeconfig", environment, "-o", str(verifier))

    def run(self) -> MeshRun:
        """Run all checks, after `prepare`. Raises BenchError if there is no report."""
        reports, execs = Path(tempfile.mkdtemp(prefix="reports-", dir=self.folder)), self.folder / EXEC_LOG
        execs.write_text("")
        arguments = "run", str(self._environment), "--reports", str(reports)
        timing = self.meshproof("verifier.kubeconfig", *arguments, accept=GATE_EXIT_CODES)
        report = reports / "latest/compliance.json"
        if not report.exists():
            raise BenchError(f"the run wrote no report:\n{timing.output[-2000:]}")
        return MeshRun(timing, json.loads(report.read_text()), Counter(execs.read_text().split()))

    @contextmanager
    def fault(self, name: str) -> Iterator[None]:
        """Plant the named fault of `FAULTS` for the duration of the block."""
        plant, heal = FAULTS[name]
        self.command(*plant.split())
        try:
            yield
        finally:
            self.command(*heal.split())

    def dropped_packets(self) -> int:
        """Return how many packets the relay between the regions has dropped. Any drop invalidates the benchmark."""
        (link,) = json.loads(self.command("ip", "-json", "-stats", "link", "show", network.DEVICE).output)
        return link["stats64"]["tx"]["dropped"]

    @property
    def _environment(self) -> Path:
        return self.folder / "prod.yaml"


@contextmanager
def large_mesh(nodes: int) -> Iterator[LargeMesh]:
    """Start a mesh with that many nodes in each of three regions. Raises BenchError if it does not start."""
    argv = [*_UNSHARE, "env", f"PYTHONPATH={ROOT}", sys.executable, "-m", servers.__name__, str(nodes)]
    with (
        tempfile.TemporaryDirectory(prefix="meshproof-bench-") as folder,
        Path(folder, "servers.log").open("w+") as log,
        subprocess.Popen(argv, cwd=folder, stdout=subprocess.PIPE, stderr=log, text=True) as process,
    ):
        try:
            if process.stdout.readline().strip() != servers.READY:
                raise BenchError(f"the mesh did not start:\n{Path(log.name).read_text()[-2000:]}")
            yield LargeMesh(Path(folder), process.pid)
        finally:
            process.kill()


def measure_faults(mesh: LargeMesh) -> Sample:
    """Time one run during each fault of `FAULTS`, and return {"faults_NAME_s": seconds}.

    Raises BenchError unless each run fails and reports the faulty node as its only cause.
    """
    sample, node = {}, _REGION.node_name(_NODE)
    for name in FAULTS:
        with mesh.fault(name):
            run = mesh.run()
        places = [cause["where"] for cause in run.causes]
        if run.report["run"]["exit"] != 1 or len(places) != 1 or not all(node in place for place in places[0]):
            raise BenchError(f"the {name} node {node} is not the only cause:\n{run.timing.output[-5000:]}")
        sample[f"faults_{name}_s"] = run.timing.wall_s
    return sample
