"""Scan TCP and UDP ports between one pair of database pods for each ordered pair of regions.

TCP needs no listener, since a closed port responds with a reset. UDP does, so only a sample of its ports is scanned,
and only where listeners may be opened.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import reduce
from itertools import permutations
from random import Random

from meshproof.analysis.policy.sets import IntervalSet
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, PeerKind, PortScan, ProbeOutcome
from meshproof.model.facts.policy import ScanWidth
from meshproof.model.plan import DATABASE
from meshproof.probes.messages import BatchSpec, PortScanResult
from meshproof.probes.observers.policy.endpoints import SCAN_SUFFIX
from meshproof.probes.observers.policy.flows import PASSED, FlowEndpoint
from meshproof.probes.observers.policy.matrix import FlowMatrix, by_region
from meshproof.probes.observers.policy.scan_budget import ScanBudget
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_agent, run_operation, start_port_listeners
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import Batch, Measurement
from meshproof.probes.runtime.ops import Operation

TIMEOUT_S = 1.2
"""A port's timeout in seconds. Covers one SYN retransmission (after 1 s) for packets lost in the burst."""

RATE = 5_000
"""Ports per second of one scan."""

TRACKED_RATE = 600
"""Ports per second of all full scans from one node to others. It may track each denied SYN for two minutes."""

MAX_RESUMPTIONS = 2
TCP_SAMPLE = 1_500
UDP_SAMPLE = 96
UDP_TRIES = 2
MAX_PORT = (1 << 16) - 1
TIMEOUT_MARGIN = timedelta(minutes=2)
"""The time added to a scan's limit, because it falls behind its rate on a busy node."""

ScanBatch = Batch[tuple[int, int], list[PortScan]]


@dataclass(frozen=True)
class ScanResults:
    """The results of all port scans."""

    port_scans: tuple[PortScan, ...]
    gaps: tuple[Gap, ...] = ()


def scan_between_members(clusters: Clusters, matrix: FlowMatrix, budget: ScanBudget) -> ScanResults:
    """Scan TCP and then UDP ports between one pair of database pods for each ordered pair of regions, concurrently."""
    if budget.width is ScanWidth.NONE:
        return ScanResults(())
    in_full = budget.width is ScanWidth.ALL
    sample = sample_ports(clusters, TCP_SAMPLE)
    udp = sample_ports(clusters, UDP_SAMPLE)
    rate = max(1, TRACKED_RATE // len(clusters.regions)) if in_full else RATE  # a source scans all regions at once
    ttl = scan_timeout(MAX_PORT if in_full else len(sample), rate)
    batch = begin_scans(clusters, matrix, _pairs(matrix))
    pairs = batch.pending
    targets = {target for _, target in pairs if _may_listen(matrix.endpoints[target])}
    listeners = dict(clusters.each(targets, matrix.region, lambda c, t: _listen_udp(c, matrix.endpoints[t], udp, ttl)))
    gaps = [
        Gap.of(matrix.region(target), "UDP scan listeners", ports or "none could be opened", ("sweeps",))
        for target, ports in listeners.items()
        if not _bound_ports(ports)
    ]
    port_scans = kept_scans(batch)

    def run(cluster: Cluster, pair: tuple[int, int]) -> list[PortScan]:
        source, target = (matrix.endpoints[index].participant for index in pair)
        limited_by = budget.reserve(source, target, rate=rate) if in_full else ""
        tcp = () if in_full and not limited_by else sample
        found = _scan_pair(cluster, matrix, *pair, tcp, _bound_ports(listeners.get(pair[1], ())), rate=rate)
        return [replace(port_scan, limited_by=limited_by) for port_scan in found]

    for (source, target), result in clusters.each(pairs, lambda pair: matrix.region(pair[0]), run):
        if isinstance(result, ProbeError):
            name = matrix.endpoints[source].participant.name
            gaps.append(Gap.of(matrix.region(source), f"port scans from {name}", result, ("sweeps",)))
        else:
            port_scans += result
            lacks_udp = target in listeners and not _bound_ports(listeners[target])
            if not lacks_udp and all(is_conclusive(port_scan, budget) for port_scan in result):
                batch.record([((source, target), result)])
    return ScanResults(tuple(port_scans), tuple(gaps))


def begin_scans(clusters: Clusters, matrix: FlowMatrix, pairs: Iterable[tuple[int, int]]) -> ScanBatch:
    """Return a batch that splits (source, target) index pairs into scans to run and earlier results to reuse.

    An earlier scan that reached exactly the declared ports counts as passed, so it is reused despite cluster changes.
    """

    def describe(pair: tuple[int, int]) -> Measurement:
        # Test pods are created anew, so the source need only be of the same kind.
        source, target = (matrix.endpoints[index].participant for index in pair)
        key = source.kind, source.role, source.namespace, target.name, target.ip
        return Measurement(key, (source.region, source.node), (target.region, target.node))

    def is_as_declared(port_scan: PortScan) -> bool:
        source, target = matrix.peers[port_scan.source], matrix.peers[port_scan.target]
        declared = matrix.allowed_ports(source, target) if port_scan.protocol == "TCP" else ()
        return set(port_scan.reached) == set(declared)

    return clusters.measurements.begin(pairs, describe, passed=lambda port_scans: all(map(is_as_declared, port_scans)))


def kept_scans(batch: ScanBatch) -> list[PortScan]:
    """Return the earlier port scans that need no repetition, with their endpoint indexes updated to current ones."""
    return [
        replace(port_scan, source=a, target=b) for (a, b), port_scans in batch.kept.items() for port_scan in port_scans
    ]


def is_conclusive(port_scan: PortScan, budget: ScanBudget) -> bool:
    """Return whether a port scan's result is final, so that the scan need not be repeated.

    It is False if the control failed, packets were lost or a port is undecided. It is also False if `budget` limited
    the scan to a sample of ports and a retry could allow more.
    """
    narrowed = port_scan.limited_by and not budget.is_known
    return port_scan.control is not False and not (port_scan.undecided or port_scan.lossy or narrowed)


def sample_ports(clusters: Clusters, count: int) -> tuple[int, ...]:
    """Return random ports in ascending order. They differ between runs, but not within one."""
    rng = Random(clusters.run_id)  # noqa: S311 - to sample ports, not to keep a secret
    return tuple(sorted(rng.sample(range(1, MAX_PORT + 1), count)))


def port_ranges(sample: Sequence[int]) -> list[tuple[int, int]]:
    """Return the (first, last) ranges of a sample or, if it is empty, of all ports."""
    return list(IntervalSet.of((port, port) for port in sample).intervals) or [(1, MAX_PORT)]


def scan_timeout(ports: int, rate: int) -> timedelta:
    """Return the time limit for a number of ports, at `rate` ports per second."""
    return timedelta(seconds=ports // rate) + TIMEOUT_MARGIN


def resume_scan(result: PortScanResult, scan: Callable[[Sequence[int]], PortScanResult]) -> PortScanResult:
    """Scan the ports that `result` left undecided, up to twice, and return the combined result. Raises ProbeError."""
    for _ in range(MAX_RESUMPTIONS):
        if result["undecided"]:
            result = combine_scans(result, scan(result["undecided"]))
    return result


def combine_scans(earlier: PortScanResult, later: PortScanResult) -> PortScanResult:
    """Merge two port scan results. The `later` scan must include the ports that the `earlier` one left undecided."""
    return {
        **later,
        "reached": sorted({*earlier["reached"], *later["reached"]}),
        "accepted": sorted({*earlier["accepted"], *later["accepted"]}),
        "controls": earlier["controls"] + later["controls"],
        "lost_controls": earlier["lost_controls"] + later["lost_controls"],
        "seconds": earlier["seconds"] + later["seconds"],
    }


def tcp_scan(source: int, target: int, sample: Sequence[int], *passes: PortScanResult) -> PortScan:
    """Merge the passes of a TCP port scan into a `PortScan` fact. `sample` is empty if all ports were scanned."""
    result = reduce(combine_scans, passes)
    return PortScan(
        source=source,
        target=target,
        protocol="TCP",
        first=1,
        last=MAX_PORT,
        reached=tuple(result["reached"]),
        undecided=tuple(result["undecided"]),
        seconds=result["seconds"],
        ports=tuple(sample),
        accepted=tuple(result["accepted"]),
        timed_out=result["timed_out"],
        loss=tuple((result["lost_controls"], result["controls"]) for result in passes if result["controls"]),
    )


def _pairs(matrix: FlowMatrix) -> Iterator[tuple[int, int]]:
    """Yield (source, target) endpoint indexes: each region's first database pod, and each other region's last."""
    for sources, targets in permutations(by_region(matrix.senders(DATABASE)), 2):
        yield sources[0].index, targets[-1].index


def _may_listen(endpoint: FlowEndpoint) -> bool:
    return endpoint.participant.kind is not PeerKind.MEMBER or bool(endpoint.listener_name)


def _listen_udp(cluster: Cluster, endpoint: FlowEndpoint, ports: Sequence[int], ttl: timedelta) -> tuple[int, ...]:
    """Start UDP listeners and return the bound ports. Raises ProbeError."""
    assert endpoint.pod is not None
    return tuple(port for _, port in start_port_listeners(cluster, endpoint.pod, SCAN_SUFFIX, {"udp": ports}, ttl=ttl))


def _bound_ports(result: tuple[int, ...] | ProbeError) -> tuple[int, ...]:
    return () if isinstance(result, ProbeError) else result


def _scan_pair(
    cluster: Cluster, matrix: FlowMatrix, source: int, target: int, tcp: Sequence[int], udp: Sequence[int], *, rate: int
) -> Iterator[PortScan]:
    """Yield the TCP and UDP scans from one pod to another. Raises ProbeError, also if no declared port responds."""
    pod, peer = matrix.endpoints[source].pod, matrix.endpoints[target]
    assert pod is not None
    address = str(peer.participant.ip)
    ranges = port_ranges(tcp)
    allowed = matrix.allowed_ports(matrix.peers[source], matrix.peers[target])
    ranges += [(port, port) for port in sorted(allowed) if tcp and port not in tcp]
    operations: list[Operation[object]] = [
        ops.port_scan(address=address, ports=ranges, timeout=TIMEOUT_S, rate=rate),
        ops.probe(
            batches=[
                BatchSpec(
                    kind="udp",
                    targets=[(address, port, peer.identity) for port in udp],
                    timeout=TIMEOUT_S,
                    tries=UDP_TRIES,
                    window=len(udp) or 1,
                    any_sender=list(range(len(udp))),
                )
            ]
        ),
    ]
    within = scan_timeout(len(tcp) or MAX_PORT, rate)
    scan, probes = run_agent(
        cluster, pod.namespace, pod.name, operations, within=within, control=pod.self_check, enter=pod.enters
    ).operations

    def scan_remainder(ports: Sequence[int]) -> PortScanResult:
        operation = ops.port_scan(address=address, ports=port_ranges(ports), timeout=TIMEOUT_S, rate=rate)
        return run_operation(cluster, pod, operation, within=scan_timeout(len(ports), rate))

    tcp_result = resume_scan(ops.port_scan.result(scan), scan_remainder)
    udp_result = ops.probe.result(probes)
    if not allowed & set(tcp_result["reached"]):
        raise ProbeError(f"no declared port of {peer.participant.name} responded")
    yield tcp_scan(source, target, tcp, tcp_result)
    if not udp:  # an empty `ports` would mean that all ports were scanned
        return
    outcomes = column(udp_result["batches"][0], "outcome")
    responded = tuple(port for port, outcome in zip(udp, outcomes, strict=True) if outcome in PASSED)
    unknown = tuple(port for port, outcome in zip(udp, outcomes, strict=True) if outcome == ProbeOutcome.INCONCLUSIVE)
    yield PortScan(
        source=source,
        target=target,
        protocol="UDP",
        first=1,
        last=MAX_PORT,
        reached=responded,
        undecided=unknown,
        seconds=udp_result["seconds"],
        ports=tuple(udp),
    )
