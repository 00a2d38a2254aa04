"""Find out whether a SYN to the BGP port reaches a peer that cannot answer it.

With TCP MD5 (RFC 2385), Linux discards an unsigned SYN from the address of a peer, and counts it as `TCPMD5NotFound`.
The state of the session is no substitute: it outlasts a filter by the hold time, and a stateful one until it restarts.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

from meshproof.analysis.underlay.nodes import UNFILTERED
from meshproof.kube.cluster import Cluster
from meshproof.model.facts import PortRole, ProbeOutcome, UnderlayPortProbe
from meshproof.model.formatting import NodeKey, grouped
from meshproof.probes.messages import BatchSpec
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_probe
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod

CONNECT_TIMEOUT_S = 1.5
"""A connection's timeout in seconds: enough for two SYNs."""
AGENT_TIMEOUT = timedelta(seconds=20)


def mark_undelivered(
    clusters: Clusters, hosts: Sequence[ProbePod], probes: Sequence[UnderlayPortProbe]
) -> list[UnderlayPortProbe]:
    """Repeat timed-out BGP port probes, and return all probes, with `undelivered` set where no SYN arrived.

    A probe is repeated only if its target answered no node of the source's region. The target's TCPMD5NotFound counter
    shows that SYNs arrived, but not from where, so one source region sends at a time. If an agent fails, its probes
    are returned unchanged.
    """
    bgp = [probe for probe in probes if probe.role is PortRole.BGP]
    answered = {(probe.source.region, probe.target) for probe in bgp if probe.outcome in UNFILTERED}
    silent = (
        probe
        for probe in bgp
        if probe.outcome is ProbeOutcome.DROPPED and (probe.source.region, probe.target) not in answered
    )
    undelivered: set[UnderlayPortProbe] = set()
    for group in grouped((probe.source.region, probe) for probe in silent).values():
        nodes = {(probe.target.region, probe.target.node) for probe in group}
        targets = [pod for pod in hosts if (pod.region, pod.node) in nodes]
        before = _read_counters(clusters, targets)
        unanswered = _repeat(clusters, hosts, group)
        unchanged = dict(before.items() & _read_counters(clusters, targets).items())
        undelivered.update(probe for probe in unanswered if (probe.target.region, probe.target.node) in unchanged)
    return [replace(probe, undelivered=True) if probe in undelivered else probe for probe in probes]


def parse_counter(netstat: str) -> int | None:
    """Return `TCPMD5NotFound` from the text of /proc/net/netstat; None if it is not there."""
    rows = (line.split() for line in netstat.splitlines() if line.startswith("TcpExt:"))
    value = dict(zip(next(rows, []), next(rows, []), strict=False)).get("TCPMD5NotFound")
    return int(value) if value else None


def _read_counters(clusters: Clusters, pods: Sequence[ProbePod]) -> dict[NodeKey, int]:
    def read(cluster: Cluster, pod: ProbePod) -> int | None:
        (response,) = run_probe(cluster, pod, [ops.read(files=["/proc/net/netstat"])], within=AGENT_TIMEOUT).operations
        return None if "error" in response else parse_counter(ops.read.result(response)["contents"][0] or "")

    counts = clusters.each_agent(pods, read)
    return {(pod.region, pod.node): count for pod, count in counts if isinstance(count, int)}


def _repeat(
    clusters: Clusters, hosts: Sequence[ProbePod], probes: Sequence[UnderlayPortProbe]
) -> list[UnderlayPortProbe]:
    """Send the probes again, and return those that time out."""
    by_source = grouped(((probe.source.region, probe.source.node), probe) for probe in probes)

    def send(cluster: Cluster, pod: ProbePod) -> list[UnderlayPortProbe]:
        own = by_source[pod.region, pod.node]
        targets = [(str(probe.target.address), probe.port, "") for probe in own]
        batch = BatchSpec(kind="connect", targets=targets, timeout=CONNECT_TIMEOUT_S)
        (response,) = run_probe(cluster, pod, [ops.probe(batches=[batch])], within=AGENT_TIMEOUT).operations
        if "error" in response:
            return []
        outcomes = map(ProbeOutcome, column(ops.probe.result(response)["batches"][0], "outcome"))
        return [probe for probe, outcome in zip(own, outcomes, strict=True) if outcome is ProbeOutcome.DROPPED]

    results = clusters.each([pod for pod in hosts if (pod.region, pod.node) in by_source], lambda pod: pod.region, send)
    return [probe for _, result in results if isinstance(result, list) for probe in result]
