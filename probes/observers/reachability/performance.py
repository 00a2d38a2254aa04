"""Measure latency and throughput between the pods of every node and, as a baseline, between nodes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from itertools import permutations
from statistics import median
from typing import Any

from analysis.core.plan import Budgets
from analysis.facts import (
    Gap,
    NodePair,
    PathPerformance,
    ProbeOutcome,
    RegionPairPerformance,
    RttSample,
    ThroughputSample,
)
from analysis.reachability.performance import delayed_pairs, throughput_limits
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.reachability.pairs import PACKET_BYTES, PairProber
from probes.runtime.agent_client import Operation, column, run_probe
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node

SAMPLES = 20
RTT_REPEATS = 2
"""Series of `SAMPLES` that are added if the RTT overhead of the first exceeds its budget."""
TIMEOUT_S = 1.0
MAX_FAILURES = 2
HANDSHAKES = 16
"""RTT samples for each node pair and direction."""

MAX_ROUNDS = 8
"""The maximum number of transfers for a pair that is too slow."""

MAX_PASSES = 3
"""Repeats raise the median of a pair's peers, and with it the limit that the pair has to meet."""

MAX_HOST_PAIRS = 4
"""The slow node pairs that are measured in the host network too, to tell the underlay from the pod network."""

TRANSFER_BYTES, TRANSFER_SECONDS = 4 << 20, 1.0
NODE_TRANSFER_BYTES, NODE_TRANSFER_SECONDS = 448 << 10, 0.25
OVERHEAD = 1.1
"""Bytes on the wire for each byte of a transfer."""

AGENT_TIMEOUT = timedelta(minutes=3)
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
        ceiling: the throughput without the time spent waiting for the receiver to read.
    """

    rtts: dict[str, list[float]]
    throughput: float | None
    errors: list[str]
    ceiling: float | None = None


PodPair = tuple[ProbePod, ProbePod]


def observe_performance(mesh: Mesh, probe_set: ProbeSet) -> PathPerformance:
    """Measure every ordered pair of regions, then node pairs that cover every node.

    Latency is never measured during a transfer. The sources of a region take turns with their transfers, so that they
    do not compete for bandwidth, and send only to reachable targets.
    """
    prober, budgets = PairProber(mesh, probe_set), mesh.fleet.plan.budgets
    ends = select_region_probes(probe_set)
    gaps = [
        Gap(region, "latency and throughput", probe_set.absence(region))
        for region in mesh.regions
        if region not in ends
    ]
    groups = [[end.pod for end in ends.values()], [end.host for end in ends.values() if end.host]]
    measured = {pair: result for group in groups for pair, result in _measure_all_rtts(mesh, group).items()}
    handshake_bytes = HANDSHAKES * 6 * PACKET_BYTES
    rtts = _handshakes(prober, prober.plan("latency", handshake_bytes))
    rtts += _handshakes(prober, prober.between_hosts(delayed_pairs(budgets, rtts)[:MAX_HOST_PAIRS]))
    transfers = Transfers(prober, {sample.pair: min(sample.microseconds, default=None) for sample in rtts})
    _compare_with_nodes(transfers, measured, budgets.throughput_ratio)
    samples = _measure_nodes(transfers, budgets)
    pairs = _region_pairs(ends, measured)
    if any(
        pair.pod_rtt - pair.node_rtt > budgets.rtt_overhead.total_seconds()
        for pair in pairs
        if pair.pod_rtt and pair.node_rtt
    ):
        # A series can take a few milliseconds, so one transient delay shifts its median. Later series outnumber it.
        for group in groups * RTT_REPEATS:
            for key, later in _measure_all_rtts(mesh, group).items():
                for kind, series in measured[key].rtts.items():
                    series += later.rtts.get(kind, ())
        pairs = _region_pairs(ends, measured)
    sent = len(rtts) * handshake_bytes + round(transfers.sent * OVERHEAD)
    # The region pairs do not depend on the nodes that lack a probe pod.
    gaps += (replace(gap, parts=gap.parts or ("latency", "throughput")) for gap in prober.gaps)
    return PathPerformance(tuple(pairs), tuple(gaps), tuple(rtts), tuple(samples), sent)


def _region_pairs(
    ends: Mapping[str, RegionProbes], measured: dict[PodPair, PathMeasurement]
) -> list[RegionPairPerformance]:
    return [
        combine_measurements(a, b, measured[ends[a].pod, ends[b].pod], _between(measured, ends[a].host, ends[b].host))
        for a, b in permutations(ends, 2)
    ]


def _handshakes(prober: PairProber, planned: list[NodePair]) -> list[RttSample]:
    def operations(_source: ProbePod, pairs: list[NodePair]) -> list[Operation]:
        # One at a time: simultaneous handshakes wait in the same queues, and the judges assume independent samples.
        batch = {"kind": "tcp", "timeout": 2 * TIMEOUT_S, "window": 1, "max_failures": 4}
        return [
            {"op": "probe", "batches": [batch | {"targets": [prober.target(p, "tcp")] * HANDSHAKES} for p in pairs]}
        ]

    return [
        RttSample(
            pair, tuple(rtt for rtt, n in zip(batch["rtt_us"], column(batch, "sends"), strict=True) if rtt and n == 1)
        )
        for pairs, results in prober.run("latency", planned, operations, AGENT_TIMEOUT)
        if not prober.failed("latency", pairs[0], results)
        for pair, batch in zip(pairs, results[0]["batches"], strict=True)
    ]


@dataclass
class Transfers:
    """Runs transfers, and keeps the bytes `sent` and the last error of each pair.

    `rtts` has the lowest RTT in microseconds, which extends the time limit by slow start; None skips a pair.
    """

    prober: PairProber
    rtts: dict[NodePair, int | None]
    sent: int = 0
    errors: dict[NodePair, str] = field(default_factory=dict)

    def run(
        self, purpose: str, goals: dict[NodePair, float], size: int, seconds: float
    ) -> dict[NodePair, ThroughputSample]:
        """Transfer `size` bytes for each pair, repeatedly while it is slower than its goal in bytes per second."""

        def operations(_source: ProbePod, pairs: list[NodePair]) -> list[Operation]:
            return [
                {"op": "transfer", "target": self.prober.target(pair, "sink"), "bytes": size, "goal": goals[pair]}
                | {"seconds": seconds + 8e-6 * (self.rtts.get(replace(pair, on_host=False)) or 0)}
                | {"rounds": MAX_ROUNDS if goals[pair] else 1}
                for pair in pairs
            ]

        samples = {}
        # Each region starts with the next one, so that two sources rarely send to one node at once.
        planned = sorted((p for p in goals if self.rtts.get(p, 1)), key=lambda p: (p.target < p.source, p.target))
        for pairs, results in self.prober.run(purpose, planned, operations, AGENT_TIMEOUT, in_turn=True):
            for pair, result in zip(pairs, results, strict=True):
                if "error" in result:
                    self.errors[pair] = result["error"]
                else:
                    self.sent += sum(each["bytes"] for each in result["rounds"])
                    samples[pair] = read_transfer(pair, result["rounds"])
        return samples


def read_transfer(pair: NodePair, rounds: Sequence[dict[str, Any]]) -> ThroughputSample:
    """Combine the rounds of a `transfer` operation."""
    rate, steady, ceiling, arrived = (
        max(each[key] for each in rounds) for key in ("rate", "steady", "ceiling", "bytes")
    )
    return ThroughputSample(pair, round(rate), round(steady), round(ceiling), len(rounds), stalled=arrived < 500)


def _compare_with_nodes(transfers: Transfers, measured: dict[PodPair, PathMeasurement], ratio: float) -> None:
    """Add the throughput between the nodes, and then between their pods."""
    paths = {
        NodePair((a.region, a.node), (b.region, b.node), a.on_host): path
        for (a, b), path in measured.items()
        if path.rtts
    }
    cost = max(1, len(paths)) * MAX_ROUNDS * OVERHEAD
    size = min(TRANSFER_BYTES, transfers.prober.affordable("throughput ratio", cost))
    hosts = transfers.run("pairs", {pair: 0 for pair in paths if pair.on_host}, size, TRANSFER_SECONDS)
    goals = {replace(pair, on_host=False): ratio * sample.rate for pair, sample in hosts.items()}
    pods = transfers.run("pairs", {p: goals.get(p, 0) for p in paths if not p.on_host}, size, TRANSFER_SECONDS)
    for pair, path in paths.items():
        if sample := hosts.get(pair) or pods.get(pair):
            # Both sides of the ratio include slow start, so only the time spent waiting for the receiver is taken out.
            rate, steady, ceiling = (max(1, value) for value in (sample.rate, sample.steady, sample.ceiling))
            path.throughput, path.ceiling = sample.rate, 1 / (1 / rate - 1 / steady + 1 / ceiling)
        else:
            path.errors.append(transfers.errors.get(pair, "no transfer"))


def below_raised_limit(
    samples: Iterable[ThroughputSample], goals: Mapping[NodePair, float], limits: Mapping[NodePair, float]
) -> list[NodePair]:
    """Return the pairs that met their last goal, if any, but miss their limit, slowest first. All are bytes/s."""
    slow = (each for each in samples if goals.get(each.pair, 0) <= each.steady < limits[each.pair])
    return [each.pair for each in sorted(slow, key=lambda each: each.rate)]


def _measure_nodes(transfers: Transfers, budgets: Budgets) -> list[ThroughputSample]:
    """Transfer once for each planned pair, and again where that was too slow or failed."""
    prober, cost = transfers.prober, NODE_TRANSFER_BYTES * OVERHEAD

    def run(goals: dict[NodePair, float]) -> dict[NodePair, ThroughputSample]:
        return transfers.run("throughput", goals, NODE_TRANSFER_BYTES, NODE_TRANSFER_SECONDS)

    planned = prober.plan("throughput", cost)
    samples = run(dict.fromkeys(planned, 0))
    floor, goals = budgets.throughput_mbps * 1e6 / 8, dict[NodePair, float]()
    repeated: dict[NodePair, ThroughputSample] = {}
    for _ in range(MAX_PASSES):
        limits = throughput_limits(budgets, samples.values())
        slow = below_raised_limit(samples.values(), goals, limits)
        slow += (pair for pair in planned if pair in transfers.errors and pair not in samples and pair not in goals)
        if not slow:
            break
        slow = slow[: max(0, prober.affordable("throughput repeats", cost * MAX_ROUNDS) - MAX_HOST_PAIRS)]
        goals |= {pair: limits.get(pair, floor) for pair in slow}
        for region in dict.fromkeys(pair.source[0] for pair in slow):
            # One region at a time: a full queue also delays the acknowledgements of the opposite direction.
            repeated |= run({pair: goals[pair] for pair in slow if pair.source[0] == region})
        samples |= repeated
    slow = [pair for pair, sample in repeated.items() if sample.ceiling < limits.get(pair, floor)]
    samples |= run(
        {host: limits.get(pair, floor) for pair in slow[:MAX_HOST_PAIRS] for host in prober.between_hosts([pair])}
    )
    prober.gaps += (
        Gap(pair.source[0], f"transfer from {pair.source[1]} to {pair.target[1]}", error, ("throughput",))
        for pair in planned
        if pair not in samples and (error := transfers.errors.get(pair, "no TCP connection or no result"))
    )
    return list(samples.values())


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
        pod_ceiling=pods.ceiling,
    )
