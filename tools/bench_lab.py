"""Start a lab with probe pods for benchmarks, and time probing and each stage of a run."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from analysis.core.fleet import Capability, Fleet
from gathering.cache import FactCache, FactFamily
from kube.cluster import Cluster
from kube.errors import ProbeError
from lab import launcher, state
from lab.runtime.stages import Stage
from lab.topology import TOPOLOGIES
from probes.observers import observe
from probes.runtime.agent_client import Operation, column, run_agent
from probes.runtime.deploy import deploy
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet
from provision.environment.file import load_environment
from provision.progress import NoProgress
from provision.providers.lab import LabProvider
from storage.facts import facts_file, write_facts
from storage.serialization import to_json

ROOT = Path(__file__).resolve().parent.parent

PORTS = (20301, 20302, 20303, 20304)
"""TCP ports on which every probe pod listens in the full-mesh benchmarks."""

PROBE_TIMEOUT_S = 3.0
PLAN_TIMEOUT = timedelta(minutes=2)
LISTENER_TTL = timedelta(minutes=30)
CONNECT_TIMEOUT = timedelta(seconds=30)
REPLAY_TIMEOUT_S = 300

# Read VmHWM in the child, because ru_maxrss includes the parent's memory from before the exec.
_PYTEST_WITH_PEAK = (
    "import sys, pytest; code = pytest.main(sys.argv[1:]); print(open('/proc/self/status').read()); sys.exit(code)"
)

CONNECT = "import socket,sys;print(socket.create_connection((sys.argv[1],int(sys.argv[2])),3).makefile().readline())"
"""One probe without the agent: connect and print the listener's banner."""

MATRIX, PERFORMANCE, NETWORKS = "reachability", "performance", "networks"
SEPARATE_FAMILIES = frozenset({MATRIX, PERFORMANCE, NETWORKS, "database"})
"""Fact families that are observed separately or not at all."""

FAMILIES = tuple(name for name, kind in vars(FactCache).items() if isinstance(kind, FactFamily))

Sample = dict[str, float]
ProgressCallback = Callable[[str], None]
Target = tuple[str, int, str]


class BenchError(Exception):
    """A measurement failed."""


@dataclass(frozen=True)
class LabSize:
    """The size of a lab.

    Attributes:
        nodes: nodes per region.
        per_node: probe pods per node.
    """

    regions: int
    nodes: int
    per_node: int

    @property
    def pods(self) -> int:
        """The number of probe pods in the pod network."""
        return self.regions * self.nodes * self.per_node


@dataclass(frozen=True)
class BenchLab:
    """A ready lab with its probe pods.

    Attributes:
        up_s: seconds until the lab was ready.
        deploy_s: seconds until its probe pods were listening.
    """

    lab: state.Lab
    fleet: Fleet
    mesh: Mesh
    probes: ProbeSet
    up_s: float
    deploy_s: float

    @property
    def pods(self) -> tuple[ProbePod, ...]:
        """The probe pods in the pod network."""
        return self.probes.on_pods()

    def memory_mb(self) -> float:
        """Return the total PSS of the lab's processes in MB."""
        pending, total_kb = [self.lab.state.process], 0
        while pending:
            process = pending.pop()
            pending += state.children_of(process)
            try:
                rollup = Path(f"/proc/{process.pid}/smaps_rollup").read_text()
            except (FileNotFoundError, ProcessLookupError):
                continue
            total_kb += sum(int(line.split()[1]) for line in rollup.splitlines() if line.startswith("Pss:"))
        return total_kb / 1024

    def listen(self) -> None:
        """Start listeners on all of PORTS in every pod."""

        def operation(pod: ProbePod) -> Operation:
            ttl = LISTENER_TTL.total_seconds()
            listener = {"name": f"{pod.listener_name}-bench", "identity": pod.identity, "address": str(pod.address)}
            return {"op": "listen", **listener, "tcp": list(PORTS), "lifetime": ttl}

        for pod, result in zip(self.pods, self.run({pod: operation(pod) for pod in self.pods}), strict=True):
            if result["ports"]["tcp"] != list(PORTS):
                raise BenchError(f"{pod.identity}: some of the ports {PORTS} are in use")

    def run(self, plans: dict[ProbePod, Operation]) -> list[dict[str, Any]]:
        """Run one agent operation per pod concurrently and return the results in the order of `plans`."""
        results = []
        for pod, run in self.mesh.each(
            plans,
            lambda pod: pod.region,
            lambda cluster, pod: run_agent(
                cluster, pod.namespace, pod.name, [plans[pod]], within=PLAN_TIMEOUT, control=pod.control
            ),
        ):
            if isinstance(run, ProbeError):
                raise run
            result = run.operations[0]
            if failure := run.control_failure or result.get("error"):
                raise BenchError(f"{pod.identity}: {failure}")
            results.append(result)
        return results

    def probe(self, targets: dict[ProbePod, list[Target]]) -> tuple[float, list[list[str]]]:
        """Probe all targets over TCP. Return the elapsed seconds and, per pod, the observed source addresses.

        Raises:
            BenchError: a probe did not connect.
        """
        started = time.perf_counter()
        results = self.run({pod: tcp_probes(pod_targets) for pod, pod_targets in targets.items()})
        seconds = time.perf_counter() - started
        batches = [result["batches"][0] for result in results]
        for pod, batch in zip(targets, batches, strict=True):
            outcomes = column(batch, "outcome")
            if failed := [index for index, outcome in enumerate(outcomes) if outcome != "open"]:
                first = failed[0]
                raise BenchError(
                    f"{len(failed)} of {len(outcomes)} probes from {pod.identity} did not connect, the first to "
                    f"{targets[pod][first]}: {outcomes[first]}, {column(batch, 'detail')[first]}"
                )
        return seconds, [column(batch, "peer") for batch in batches]

    def probe_by_exec(self, targets: dict[ProbePod, list[Target]]) -> tuple[float, list[list[str]]]:
        """Do the same as `probe` with one exec per target."""
        pairs = [(pod, target) for pod, pod_targets in targets.items() for target in pod_targets]
        started = time.perf_counter()
        results = self.mesh.each(
            pairs,
            lambda pair: pair[0].region,
            lambda cluster, pair: cluster.exec(
                pair[0].namespace,
                pair[0].name,
                ["python3", "-I", "-S", "-c", CONNECT, pair[1][0], str(pair[1][1])],
                within=CONNECT_TIMEOUT,
            ),
        )
        seconds = time.perf_counter() - started
        sources: dict[ProbePod, list[str]] = {pod: [] for pod in targets}
        for (pod, target), result in results:
            if isinstance(result, ProbeError):
                raise result
            fields = result.stdout.decode().split()
            if len(fields) != 3 or fields[0] != target[2]:
                raise BenchError(f"exec in {pod.identity}, {target}: {result.stdout!r} {result.stderr!r}")
            sources[pod].append(fields[1])
        return seconds, list(sources.values())

    def measure_stages(self, progress: ProgressCallback) -> Sample:
        """Measure the time (`*_s`), memory (`*_mb`) and request counts of the stages of a run.

        `matrix_s` covers the full, unsampled reachability matrix. `facts_s` covers the other families, except the
        database and performance, which mostly waits. `judging_s` includes loading the facts.
        """
        fleet = replace(self.fleet, full_mesh_limit=len(self.pods) ** 2)
        self.mesh.fleet = fleet
        families: dict[str, object] = {}
        with counted_execs() as execs:
            progress("facts")
            started = time.perf_counter()
            families[NETWORKS] = LabProvider().networks(fleet)
            for family in FAMILIES:
                if family not in SEPARATE_FAMILIES:
                    families[family] = observe(family, self.mesh, self.probes)
            facts = time.perf_counter() - started
            progress("matrix")
            started = time.perf_counter()
            matrix = observe(MATRIX, self.mesh, self.probes)
            probing = time.perf_counter() - started
        if failed := [agent for agent in matrix.agents if not agent.loopback_ok]:
            raise BenchError(f"the agent in {matrix.endpoints[failed[0].endpoint].name}: {failed[0].error}")
        progress("judging")
        judging, judging_mb, facts_mb = measure_replay(fleet, families | {MATRIX: matrix})
        return {
            "up_s": self.up_s,
            "deploy_s": self.deploy_s,
            "facts_s": facts,
            "matrix_s": probing,
            "judging_s": judging,
            "lab_mb": self.memory_mb(),
            "judging_mb": judging_mb,
            "facts_mb": facts_mb,
            "execs": len(execs),
            "probes": len(matrix.probes),
        }


@contextmanager
def bench_lab(
    name: str, progress: ProgressCallback, *, profile: str, size: LabSize, hosts: bool = True, listening: bool = False
) -> Iterator[BenchLab]:
    """Yield a ready lab with probe pods, and remove it on exit.

    Args:
        name: unique among the labs of this process.
        progress: called with the name of each stage.
        profile: the lab profile.
        size: the numbers of regions, nodes and pods.
        hosts: whether to add a host-network probe pod to each node.
        listening: whether the pods also listen on `PORTS`.
    """
    progress("lab")
    started = time.perf_counter()
    folder = state.claim(f"bench-{os.getpid()}-{name}")
    try:
        topology = TOPOLOGIES[profile](folder.path.name, regions=size.regions, nodes=size.nodes)
        lab = launcher.launch(topology, folder, progress=NoProgress())
    except BaseException:
        state.delete_directory(folder)
        raise
    with ExitStack() as cleanup:
        try:
            launcher.await_stage(lab, Stage.READY, progress=NoProgress())
            up = time.perf_counter() - started
            fleet = LabProvider().up(load_environment(folder.environment), folder=folder.path, progress=NoProgress())
            if not hosts:
                fleet = replace(fleet, capabilities=fleet.capabilities - {Capability.NODE_PROBES})
            mesh = Mesh(fleet, folder.path.name)
            cleanup.callback(mesh.close)
            progress("probe pods")
            started = time.perf_counter()
            probes = deploy(mesh, size.per_node)
            if probes.gaps:
                raise BenchError(f"a probe pod did not start: {probes.gaps[0].error}")
            bench = BenchLab(lab, fleet, mesh, probes, up, time.perf_counter() - started)
            if listening:
                progress("listeners")
                bench.listen()
            yield bench
        finally:
            # Remove the lab first: closing the mesh waits for open execs.
            state.remove(lab)


def measure_replay(fleet: Fleet, families: dict[str, object]) -> tuple[float, float, float]:
    """Judge facts with `pytest --replay`. Return the seconds in checks, peak memory (MB) and size of the facts (MB).

    Raises:
        BenchError: the replay wrote no report.
    """
    with tempfile.TemporaryDirectory(prefix="meshproof-bench-") as scratch:
        recording, reports = Path(scratch, "recording"), Path(scratch, "reports")
        (recording / "facts").mkdir(parents=True)
        handles = tuple(replace(handle, kubeconfig="", context=handle.region) for handle in fleet.clusters)
        (recording / "fleet.json").write_text(
            to_json(replace(fleet, clusters=handles, state_dir=None, vantage_points=()))
        )
        for family, facts in families.items():
            write_facts(facts_file(recording / "facts", family), facts)
        size = sum(file.stat().st_size for file in (recording / "facts").iterdir())
        argv = [sys.executable, "-c", _PYTEST_WITH_PEAK, "suites/", "-n", "0", "-q"]
        argv += ["--replay", str(recording), "--reports", str(reports)]
        result = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=REPLAY_TIMEOUT_S, check=False)
        report = reports / "latest" / "compliance.json"
        if not report.exists():
            raise BenchError(f"the replay exited with {result.returncode} and no report")
        rows = json.loads(report.read_text())["requirements"]
        peak_kb = int(result.stdout.rpartition("VmHWM:")[2].split()[0])
        return sum(test["seconds"] for row in rows for test in row["tests"]), peak_kb / 1024, size / 1e6


@contextmanager
def counted_execs() -> Iterator[list[str]]:
    """Yield a list that records the pod name of every exec."""
    execs: list[str] = []
    original = Cluster.exec

    def counting(cluster: Cluster, namespace: str, pod: str, *arguments: Any, **options: Any) -> Any:
        execs.append(pod)
        return original(cluster, namespace, pod, *arguments, **options)

    Cluster.exec = counting  # type: ignore[assignment, method-assign]
    try:
        yield execs
    finally:
        Cluster.exec = original  # type: ignore[assignment, method-assign]


def tcp_probes(targets: Sequence[Target]) -> Operation:
    """Return the agent operation for one batch of TCP probes."""
    return {"op": "probe", "batches": [{"kind": "tcp", "targets": targets, "timeout": PROBE_TIMEOUT_S}]}


def peer_targets(pod: ProbePod, pods: Sequence[ProbePod], ports: Sequence[int]) -> list[Target]:
    """Return all other pods as targets, rotated so that the agents do not all start with the same listener."""
    index = pods.index(pod)
    peers = [*pods[index + 1 :], *pods[:index]]
    return [(str(peer.address), port, peer.identity) for port in ports for peer in peers]
