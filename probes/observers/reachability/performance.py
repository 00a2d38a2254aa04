"""Measure inter-region latency and throughput between pods and, as a baseline, between their nodes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from statistics import median
from typing import Any

from analysis.facts import Gap, PathPerformance, ProbeOutcome, RegionPairPerformance
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.runtime.agent_client import Operation, column, run_agent, run_probe
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node

SAMPLES = 20
TIMEOUT_S = 1.0
MAX_FAILURES = 2
MAX_ROUNDS = 10
"""The maximum number of transfers. They repeat until the two fastest agree, since load can only slow them down."""

TRANSFER_BYTES = 4 << 20
TRANSFER_SECONDS = 1.0
RTT_PROTOCOLS = ("icmp", "tcp")
"""In order of preference. The kernel replies to both, so process scheduling does not affect the RTT."""


@dataclass(frozen=True)
class RegionProbes:
    """The probe pod that represents a region, and the host network pod on the same node."""

    pod: ProbePod
    host: ProbePod | None


@dataclass
class PathMeasurement:
    """Measurements from one probe pod to another.

    Attributes:
        rtts: the round-trip times of successful probes in seconds, by protocol.
        throughput: bytes per second of the fastest transfer, None if not measured.
        errors: the reasons for missing values.
    """

    rtts: dict[str, list[float]]
    throughput: float | None
    errors: list[str]


PodPair = tuple[ProbePod, ProbePod]


def observe_performance(mesh: Mesh, probe_set: ProbeSet) -> PathPerformance:
    """Measure every ordered pair of regions.

    Latency is measured from all regions concurrently. Transfers run one at a time, so that they do not compete for
    bandwidth, and only to reachable targets.
    """
    ends = select_region_probes(probe_set)
    gaps = [
        Gap(region, "latency and throughput", "no probe pod is running")
        for region in mesh.regions
        if region not in ends
    ]
    groups = [[end.pod for end in ends.values()], [end.host for end in ends.values() if end.host]]
    measured = {pair: result for group in groups for pair, result in _measure_all_rtts(mesh, group).items()}
    for end in ends.values():
        for source in filter(None, (end.pod, end.host)):
            targets = [target for (start, target), result in measured.items() if start == source and result.rtts]
            results = _transfer(mesh.cluster(source.region), source, targets)
            for target, (throughput, error) in zip(targets, results, strict=True):
                measured[source, target].throughput = throughput
                measured[source, target].errors += [error] if error else []
    pairs = [
        combine_measurements(a, b, measured[ends[a].pod, ends[b].pod], _between(measured, ends[a].host, ends[b].host))
        for a in ends
        for b in ends
        if a != b
    ]
    return PathPerformance(tuple(pairs), tuple(gaps))


def select_region_probes(probe_set: ProbeSet) -> dict[str, RegionProbes]:
    """Select the probe pods on each region's last node, which is usually not a route reflector."""
    hosts = {(pod.region, pod.node): pod for pod in probe_set.on_hosts()}
    return {pod.region: RegionProbes(pod, hosts.get((pod.region, pod.node))) for pod in first_on_each_node(probe_set)}


def remote_pods(source: ProbePod, probes: Iterable[ProbePod]) -> list[ProbePod]:
    """Return the probe pods outside the source's region."""
    return [probe for probe in probes if probe.region != source.region]


def _between(
    measured: dict[PodPair, PathMeasurement], source: ProbePod | None, target: ProbePod | None
) -> PathMeasurement | None:
    return measured[source, target] if source and target else None


def _measure_all_rtts(mesh: Mesh, group: list[ProbePod]) -> dict[PodPair, PathMeasurement]:
    runs = mesh.each(
        group, lambda pod: pod.region, lambda cluster, pod: _measure_rtts(cluster, pod, remote_pods(pod, group))
    )
    return {
        (source, target): PathMeasurement({}, None, [str(result)]) if isinstance(result, ProbeError) else result[number]
        for source, result in runs
        for number, target in enumerate(remote_pods(source, group))
    }


def _measure_rtts(cluster: Cluster, source: ProbePod, targets: list[ProbePod]) -> list[PathMeasurement]:
    """Measure the RTT to each reachable target in turn. Raises ProbeError if the agent or its control fails."""
    prechecks = [_batch(kind, targets, {"tries": MAX_FAILURES}) for kind in RTT_PROTOCOLS]
    (precheck,) = _run(cluster, source, [{"op": "probe", "batches": prechecks}])
    if "error" in precheck:
        raise ProbeError(f"{source.identity}: {precheck['error']}")
    measured = [PathMeasurement({}, None, []) for _ in targets]
    reachable: list[tuple[int, str]] = []
    for kind, batch in zip(RTT_PROTOCOLS, precheck["batches"], strict=True):
        for number, (outcome, detail) in enumerate(zip(column(batch, "outcome"), column(batch, "detail"), strict=True)):
            if outcome == ProbeOutcome.OPEN.value:
                reachable.append((number, kind))
            else:
                measured[number].errors.append(f"{kind}: {detail}")
    rtt_batches = [
        _batch(kind, [targets[number]] * SAMPLES, {"window": 1, "max_failures": MAX_FAILURES})
        for number, kind in reachable
    ]
    results = _run(cluster, source, [{"op": "probe", "batches": [rtt_batch]} for rtt_batch in rtt_batches])
    for (number, kind), result in zip(reachable, results, strict=True):
        rtts = read_rtts(result)
        if isinstance(rtts, str):
            measured[number].errors.append(f"{kind}: {rtts}")
        else:
            measured[number].rtts[kind] = rtts
    return measured


def _batch(kind: str, targets: list[ProbePod], options: dict[str, int]) -> dict[str, Any]:
    addresses = [[str(target.address), target.tcp_port if kind == "tcp" else 0, target.identity] for target in targets]
    return {"kind": kind, "targets": addresses, "timeout": TIMEOUT_S, **options}


def _run(cluster: Cluster, source: ProbePod, operations: list[Operation]) -> Sequence[dict[str, Any]]:
    timeout = timedelta(seconds=5 + len(operations) * ((MAX_FAILURES + 1) * TIMEOUT_S + SAMPLES * 0.2))
    return run_probe(cluster, source, operations, within=timeout).operations


def read_rtts(result: dict[str, Any]) -> list[float] | str:
    """Return the RTTs of a probe series in seconds, or an error message."""
    if "error" in result:
        return str(result["error"])
    batch = result["batches"][0]
    rtts = [microseconds / 1e6 for microseconds in batch["rtt_us"] if microseconds is not None]
    return rtts or str(column(batch, "detail")[0])


def _transfer(cluster: Cluster, source: ProbePod, targets: list[ProbePod]) -> list[tuple[float | None, str]]:
    if not targets:
        return []
    operations: list[Operation] = [
        {
            "op": "transfer",
            "target": [str(target.address), target.sink_port, target.identity],
            "bytes": TRANSFER_BYTES,
            "seconds": TRANSFER_SECONDS,
            "rounds": MAX_ROUNDS,
        }
        for target in targets
    ]
    timeout = timedelta(seconds=len(targets) * (MAX_ROUNDS * TRANSFER_SECONDS + 4))
    try:
        run = run_agent(cluster, source.namespace, source.name, operations, within=timeout, control=source.control)
    except ProbeError as error:
        return [(None, str(error))] * len(targets)
    if run.control_failure:
        return [(None, run.control_failure)] * len(targets)
    return [read_transfer(result) for result in run.operations]


def read_transfer(result: dict[str, Any]) -> tuple[float | None, str]:
    """Return (bytes per second of the fastest transfer, ""), or (None, error message)."""
    if "error" in result:
        return None, str(result["error"])
    return max(transfer["bytes"] / transfer["seconds"] for transfer in result["rounds"]), ""


def combine_measurements(
    source: str, target: str, pods: PathMeasurement, nodes: PathMeasurement | None
) -> RegionPairPerformance:
    """Combine pod and node measurements, using the RTTs of a protocol that both have."""
    kinds = [kind for kind in RTT_PROTOCOLS if kind in pods.rtts and (nodes is None or kind in nodes.rtts)]
    pod_rtts = pods.rtts[kinds[0]] if kinds else []
    node_rtts = nodes.rtts[kinds[0]] if kinds and nodes else []
    errors = [f"pods: {error}" for error in pods.errors]
    errors += [f"nodes: {error}" for error in nodes.errors] if nodes else ["no host network probe pod"]
    return RegionPairPerformance(
        source_region=source,
        target_region=target,
        samples=len(pod_rtts),
        pod_rtt=median(pod_rtts) if pod_rtts else None,
        node_rtt=median(node_rtts) if node_rtts else None,
        pod_throughput=pods.throughput,
        node_throughput=nodes.throughput if nodes else None,
        detail="; ".join(errors),
    )
