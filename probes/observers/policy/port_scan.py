"""Scan TCP and UDP ports between one pair of database pods for each ordered pair of regions.

TCP needs no listener, since a closed port responds with a reset. UDP does, so only a sample of its ports is scanned,
and only where listeners may be opened.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum
from random import Random

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, PeerKind, PortSweep, ProbeOutcome
from meshproof.model.plan import DATABASE
from meshproof.probes.messages import BatchSpec
from meshproof.probes.observers.policy.endpoints import SCAN_SUFFIX
from meshproof.probes.observers.policy.flows import PASSED, FlowEndpoint
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_agent, start_port_listeners
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.ops import Operation

TIMEOUT_S = 1.2
"""Covers one SYN retransmission (after 1 s) for packets lost in the burst."""

WINDOW = 16_384
TCP_SAMPLE = 1_500
UDP_SAMPLE = 96
UDP_TRIES = 2
MAX_PORT = (1 << 16) - 1
LISTENER_TTL = timedelta(minutes=2)
EXEC_TIMEOUT = timedelta(seconds=90)
"""A full scan takes about 6 s on an idle host."""


class SweepWidth(str, Enum):
    """The value of `--port-scan`: how many TCP ports are scanned."""

    NONE = "none"
    SAMPLE = "sample"
    ALL = "all"


@dataclass(frozen=True)
class SweepResults:
    """The results of all port scans."""

    sweeps: tuple[PortSweep, ...]
    gaps: tuple[Gap, ...] = ()


def sweep_ports(clusters: Clusters, matrix: FlowMatrix, width: SweepWidth) -> SweepResults:
    """Scan all region pairs concurrently, TCP first and then UDP."""
    if width is SweepWidth.NONE:
        return SweepResults(())
    rng = Random(clusters.run_id)  # noqa: S311 - to sample ports, not to keep a secret
    all_ports = range(1, MAX_PORT + 1)
    tcp = sorted(rng.sample(all_ports, TCP_SAMPLE)) if width is SweepWidth.SAMPLE else []
    udp = sorted(rng.sample(all_ports, UDP_SAMPLE))
    pairs = list(_pairs(matrix))
    targets = {target for _, target in pairs if _may_listen(matrix.endpoints[target])}
    listeners = dict(clusters.each(targets, matrix.region, lambda c, t: _listen_udp(c, matrix.endpoints[t], udp)))
    gaps = [
        Gap.of(matrix.region(target), "UDP scan listeners", ports or "none could be opened", ("sweeps",))
        for target, ports in listeners.items()
        if not _bound_ports(ports)
    ]
    sweeps: list[PortSweep] = []

    def run(cluster: Cluster, pair: tuple[int, int]) -> list[PortSweep]:
        return list(_sweep_pair(cluster, matrix, *pair, tcp, _bound_ports(listeners.get(pair[1], ()))))

    for (source, _target), result in clusters.each(pairs, lambda pair: matrix.region(pair[0]), run):
        if isinstance(result, ProbeError):
            name = matrix.endpoints[source].participant.name
            gaps.append(Gap.of(matrix.region(source), f"port scans from {name}", result, ("sweeps",)))
        else:
            sweeps += result
    return SweepResults(tuple(sweeps), tuple(gaps))


def _pairs(matrix: FlowMatrix) -> Iterator[tuple[int, int]]:
    """Pair the first database pod of each region with the last one of every other."""
    pods: dict[str, list[int]] = {}
    for index in matrix.senders(DATABASE):
        pods.setdefault(matrix.region(index), []).append(index)
    for source_region, sources in pods.items():
        for target_region, targets in pods.items():
            if source_region != target_region:
                yield sources[0], targets[-1]


def _may_listen(endpoint: FlowEndpoint) -> bool:
    return endpoint.participant.kind is not PeerKind.MEMBER or bool(endpoint.listener_name)


def _listen_udp(cluster: Cluster, endpoint: FlowEndpoint, ports: Sequence[int]) -> tuple[int, ...]:
    """Start UDP listeners and return the bound ports. Raises ProbeError."""
    assert endpoint.pod is not None
    return tuple(
        port for _, port in start_port_listeners(cluster, endpoint.pod, SCAN_SUFFIX, {"udp": ports}, ttl=LISTENER_TTL)
    )


def _bound_ports(result: tuple[int, ...] | ProbeError) -> tuple[int, ...]:
    return () if isinstance(result, ProbeError) else result


def _sweep_pair(
    cluster: Cluster, matrix: FlowMatrix, source: int, target: int, tcp: Sequence[int], udp: Sequence[int]
) -> Iterator[PortSweep]:
    """Scan one pair. Raises ProbeError if the agent fails or no declared port, the positive control, responds."""
    pod, peer = matrix.endpoints[source].pod, matrix.endpoints[target]
    assert pod is not None
    address = str(peer.participant.ip)
    ranges = [(port, port) for port in tcp] or [(1, MAX_PORT)]
    allowed = matrix.allowed_ports(source, target)
    ranges += [(port, port) for port in sorted(allowed) if tcp and port not in tcp]
    operations: list[Operation[object]] = [
        ops.port_scan(address=address, ports=ranges, timeout=TIMEOUT_S, window=WINDOW),
        ops.probe(
            batches=[
                BatchSpec(
                    kind="udp",
                    targets=[(address, port, peer.identity) for port in udp],
                    timeout=TIMEOUT_S,
                    tries=UDP_TRIES,
                    window=len(udp) or 1,
                )
            ]
        ),
    ]
    scan, probes = run_agent(
        cluster, pod.namespace, pod.name, operations, within=EXEC_TIMEOUT, control=pod.self_check, enter=pod.enters
    ).operations
    tcp_result = ops.port_scan.result(scan)
    udp_result = ops.probe.result(probes)
    if not allowed & set(tcp_result["reached"]):
        raise ProbeError(f"no declared port of {peer.participant.name} responded")
    reached, undecided = tuple(tcp_result["reached"]), tuple(tcp_result["undecided"])
    yield PortSweep(source, target, "TCP", 1, MAX_PORT, reached, undecided, tcp_result["seconds"], tuple(tcp))
    if not udp:  # an empty `ports` would mean that all ports were scanned
        return
    outcomes = column(udp_result["batches"][0], "outcome")
    responded = tuple(port for port, outcome in zip(udp, outcomes, strict=True) if outcome in PASSED)
    unknown = tuple(port for port, outcome in zip(udp, outcomes, strict=True) if outcome == ProbeOutcome.INCONCLUSIVE)
    yield PortSweep(source, target, "UDP", 1, MAX_PORT, responded, unknown, udp_result["seconds"], tuple(udp))
