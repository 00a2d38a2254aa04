"""Probe pod-to-pod and node-to-node connectivity over ICMP, TCP and UDP."""

import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from ipaddress import ip_address

from meshproof.analysis.reachability.sampling import choose_pairs
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.changes import Dependency
from meshproof.model.facts import AgentHealth, Gap, Probe, ProbeOutcome, ProbeProtocol, ReachabilityMatrix, Sampling
from meshproof.model.formatting import grouped
from meshproof.model.sampling import (
    NodeSample,
    choose_sample,
)
from meshproof.probes.messages import BatchResult, BatchSpec, ColumnName
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import AgentRun, column, run_agent, start_port_listeners
from meshproof.probes.runtime.clusters import MAX_ACTIVE_AGENTS, Clusters
from meshproof.probes.runtime.deploy import POD_TTL
from meshproof.probes.runtime.measurements import Batch, Measurement
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.traffic import PACKET_BYTES

TIMEOUT_S = 3.0
"""A probe's timeout in seconds. Allows for one SYN retransmission (after 1 s) or three datagrams."""

TRIES = 3
WINDOW = 256
PAIR_BYTES = 10 * PACKET_BYTES
"""The bytes that one pair of pods exchanges: an echo, a datagram and a TCP connection, with their replies."""

POD_PROTOCOLS = (ProbeProtocol.ICMP, ProbeProtocol.TCP, ProbeProtocol.UDP)
NODE_PROTOCOLS = (ProbeProtocol.ICMP, ProbeProtocol.TCP)


@observer("reachability", phase=Phase.IMMEDIATE, depends_on=Dependency.NETWORK)
def observe_reachability(clusters: Clusters, probe_set: ProbeSet) -> ReachabilityMatrix:
    """Run the agent in all probe pods concurrently and return the connectivity matrix.

    Pod and node pairs are sampled above `probes.full_mesh_limit`. An agent failure makes its probes inconclusive.
    """
    matrix = _probe_matrix(clusters, probe_set)
    if clusters.fleet.plan.dual_stack:
        return replace(matrix, ipv6=_probe_matrix(clusters, _listen_on_ipv6(clusters, probe_set)))
    return matrix


def _listen_on_ipv6(clusters: Clusters, probe_set: ProbeSet) -> ProbeSet:
    """Start IPv6 listeners in the pod-network probe pods; return a set of those pods, with a gap for each failure."""

    def listen(cluster: Cluster, pod: ProbePod) -> ProbePod:
        pod, ports = pod.over_ipv6(clusters.fleet.plan), {"tcp": [pod.tcp_port], "udp": [pod.udp_port]}
        if len(start_port_listeners(cluster, pod, "matrix", ports, ttl=POD_TTL)) < len(ports):
            raise ProbeError(f"UDP port {pod.udp_port} could not be bound")
        return pod

    results = clusters.each_agent(probe_set.on_pods(), listen)
    gaps = (
        Gap.of(pod.region, f"listeners of {pod.name}", result)
        for pod, result in results
        if isinstance(result, ProbeError)
    )
    pods = tuple(result for _, result in results if isinstance(result, ProbePod))
    return replace(probe_set, pods=pods, gaps=(*probe_set.gaps, *gaps))


def _probe_matrix(clusters: Clusters, probe_set: ProbeSet) -> ReachabilityMatrix:
    pods = [pod for pod in probe_set.pods if not pod.client_only]  # their namespace may have any policy
    sample = choose_sample(((pod.region, pod.node) for pod in pods), clusters.fleet.full_mesh_limit, clusters.run_id)
    targets, sampling = choose_targets(pods, clusters.fleet.full_mesh_limit, clusters.run_id, sample)
    if not clusters.fleet.plan.underlay.admits_probes:  # the drops would be diagnosed as a partition
        targets = {a: tuple(b for b in chosen if pods[a].region == pods[b].region) for a, chosen in targets.items()}
    pairs: Batch[tuple[int, int], list[Probe]] = clusters.measurements.begin(
        ((source, target) for source, chosen in targets.items() for target in chosen),
        describe=lambda pair: Measurement.between(pods[pair[0]], pods[pair[1]], "reachability"),
    )
    targets = {a: tuple(b for b in chosen if (a, b) not in pairs.kept) for a, chosen in targets.items()}

    def run(cluster: Cluster, source: int) -> AgentRun:
        pod, peers = pods[source], [pods[target] for target in targets[source]]
        clusters.probe_rate.wait(pod.region, (peer.region for peer in peers), PAIR_BYTES)
        return _run(cluster, pod, peers)

    started = time.monotonic()
    runs = clusters.each(range(len(pods)), lambda source: pods[source].region, run, limit=MAX_ACTIVE_AGENTS)
    seconds = time.monotonic() - started
    probes: list[Probe] = []
    for source, result in runs:
        for number, protocol in enumerate(protocols_of(pods[source])):
            ports = [port_of(pods[target], protocol) for target in targets[source]]
            if isinstance(result, ProbeError):
                probes += (
                    Probe(source, target, protocol, port, ProbeOutcome.INCONCLUSIVE, detail=str(result))
                    for target, port in zip(targets[source], ports, strict=True)
                )
            else:
                batch = ops.probe.result(result.operations[0])["batches"][number]
                probes += read_batch(source, targets[source], ports, protocol, batch)
    agents = tuple(read_health(source, result) for source, result in runs)
    pairs.record(_conclusive_pairs(probes, agents))
    kept = (replace(probe, source=a, target=b) for (a, b), earlier in pairs.kept.items() for probe in earlier)
    return ReachabilityMatrix(
        endpoints=tuple(pod.endpoint for pod in pods),
        probes=(*probes, *kept),
        agents=agents,
        probes_per_second=len(probes) / seconds if probes else None,
        gaps=probe_set.gaps,
        sampling=sampling,
        node_sample=sample,
    )


def _conclusive_pairs(
    probes: Sequence[Probe], agents: Sequence[AgentHealth]
) -> Iterator[tuple[tuple[int, int], list[Probe]]]:
    for pair, results in grouped(((probe.source, probe.target), probe) for probe in probes).items():
        healthy = all(agents[end].loopback_ok for end in pair)
        if healthy and all(probe.outcome is not ProbeOutcome.INCONCLUSIVE for probe in results):
            yield pair, results


def choose_targets(
    pods: Sequence[ProbePod], limit: int, seed: str, sample: NodeSample | None = None
) -> tuple[dict[int, tuple[int, ...]], Sampling | None]:
    """Choose the pods that each pod probes. Return {pod index: target indexes}, and the sampling (None if all).

    Above `limit` pairs, a random sample is drawn with `seed`. Host network pods probe only each other and are sampled
    only with `sample`.
    """
    targets: dict[int, tuple[int, ...]] = {}
    sampling = None
    for on_host in (False, True):
        indexes = [index for index, pod in enumerate(pods) if pod.on_host == on_host]
        nodes = [(pods[index].region, pods[index].node) for index in indexes]
        node_pairs = sample.pairs(nodes, nodes) if sample else None
        selection = choose_pairs(nodes, limit=len(indexes) ** 2 if on_host else limit, seed=seed, node_pairs=node_pairs)
        for index, chosen in zip(indexes, selection.targets, strict=True):
            targets[index] = tuple(indexes[target] for target in chosen)
        sampling = sampling or selection.sampling
    return targets, sampling


def protocols_of(pod: ProbePod) -> tuple[ProbeProtocol, ...]:
    """Return the protocols to probe from a pod. Nodes skip UDP, which their firewalls need not allow."""
    return NODE_PROTOCOLS if pod.on_host else POD_PROTOCOLS


def port_of(pod: ProbePod, protocol: ProbeProtocol) -> int:
    """Return the pod's listener port for a protocol, or 0 for ICMP."""
    return {ProbeProtocol.ICMP: 0, ProbeProtocol.TCP: pod.tcp_port, ProbeProtocol.UDP: pod.udp_port}[protocol]


def _run(cluster: Cluster, pod: ProbePod, targets: list[ProbePod]) -> AgentRun:
    batches = [
        BatchSpec(
            kind=protocol.value,
            targets=[(str(target.ip), port_of(target, protocol), target.identity) for target in targets],
            timeout=TIMEOUT_S,
            tries=1 if protocol is ProbeProtocol.TCP else TRIES,
            window=WINDOW,
        )
        for protocol in protocols_of(pod)
    ]
    operation = ops.probe(batches=batches)
    # Enough even when every probe is dropped.
    timeout = timedelta(seconds=10 + TIMEOUT_S * (1 + len(targets) / WINDOW))
    run = run_agent(cluster, pod.namespace, pod.name, [operation], within=timeout, control=pod.control)
    if "error" in run.operations[0]:
        raise ProbeError(f"{pod.identity}: {run.operations[0]['error']}")
    return run


def read_health(endpoint: int, run: AgentRun | ProbeError) -> AgentHealth:
    """Return a probe agent's health: whether it ran and passed its self-check. `endpoint` is its pod's index."""
    if isinstance(run, ProbeError):
        return AgentHealth(endpoint, loopback_ok=False, error=str(run), reason=run.gap_reason)
    return AgentHealth(endpoint, not run.control_failure, run.retries, run.control_failure)


def read_batch(
    source: int, targets: Sequence[int], ports: Sequence[int], protocol: ProbeProtocol, batch: BatchResult
) -> list[Probe]:
    """Convert the agent's results for one source and protocol to one `Probe` fact per target."""
    names: tuple[ColumnName, ...] = ("outcome", "peer", "ttl", "detail")
    rows = zip(targets, ports, batch["rtt_us"], *(column(batch, name) for name in names), strict=True)
    return [
        Probe(
            source=source,
            target=target,
            protocol=protocol,
            port=port,
            outcome=ProbeOutcome(outcome),
            rtt=None if rtt is None else rtt / 1e6,
            seen_source=ip_address(seen) if seen else None,
            ttl=ttl,
            detail=detail or "",
        )
        for target, port, rtt, outcome, seen, ttl, detail in rows
    ]
