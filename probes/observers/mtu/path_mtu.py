"""Measure the path MTU (PMTU) between pods and between nodes of different regions, and run bulk TCP transfers."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta
from ipaddress import IPv4Address

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.changes import Dependency
from meshproof.model.database_condition import DatabaseCondition
from meshproof.model.facts import BulkTransfer, Gap, Mtu, OversizeFailure, PathMtu
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan
from meshproof.model.sampling import (
    NodeSample,
    choose_sample,
    remote_targets,
)
from meshproof.probes.messages import PathMtuResult, TransferRound
from meshproof.probes.observers.mtu.database_pods import observe_database_pods
from meshproof.probes.observers.observer import observer
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import Batch, Measurement
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node
from meshproof.probes.runtime.traffic import PACKET_BYTES

MIN_PACKET_BYTES = 512
"""Lower bound of the search, in bytes. Loss at this size is not an MTU problem."""

SMALL_PACKETS = 10
"""The small packets of a PMTU search that ends in its first round: the replies, and a TCP connection."""

TIMEOUT_S = 1.0
TRIES = 3
SEARCH_TIMEOUT = timedelta(seconds=20)
MAX_TARGETS = 24
"""Peers per node and remote region, below `probes.full_mesh_limit`."""

SHORT_TRANSFER_BYTES = 640 << 10
"""The bytes sent instead of a bulk transfer if the database is degraded for no known reason, such as a stall."""

MIN_TRANSFER_TIMEOUT = timedelta(seconds=8)
STALL_MARGIN = 1.25
"""The multiple of the stall budget after which a stalled transfer is aborted."""


@dataclass(frozen=True)
class TransferSpec:
    """The source and target pods of a planned bulk TCP transfer.

    With `is_short`, fewer bytes are sent, so a successful transfer does not rule out a fault.
    """

    source: ProbePod
    target: ProbePod
    is_short: bool = False

    def size(self, plan: Plan) -> int:
        """Return the number of bytes to send: the plan's `bulk_bytes`, at most `SHORT_TRANSFER_BYTES` if `is_short`."""
        return min(plan.bulk_bytes, SHORT_TRANSFER_BYTES) if self.is_short else plan.bulk_bytes


# It lets `loss` go first, for which the port scans wait.
@observer("mtu", after=["loss"], cross_region=True, depends_on=Dependency.DATABASE)
def observe_mtu(clusters: Clusters, probe_set: ProbeSet) -> Mtu:
    """Run the PMTU searches, and one bulk transfer per ordered pair of regions."""
    groups = (first_on_each_node(probe_set), list(probe_set.on_hosts()))
    sample = choose_sample(
        ((pod.region, pod.node) for pod in groups[0]), clusters.fleet.full_mesh_limit, clusters.run_id
    )
    pairs: list[tuple[ProbePod, ProbePod]] = []
    for group in groups:
        peers = remote_targets(group, sample or NodeSample(clusters.run_id, MAX_TARGETS))
        pairs += ((pod, peer) for pod in group for peer in peers.get(pod.node_key, ()))
    probed = {source.region for source in groups[0]}
    gaps = [Gap(region, "path MTU", "no running probe pod") for region in clusters.regions if region not in probed]
    gaps += (replace(gap, parts=("paths",)) for gap in probe_set.gaps)
    # A region's last node is usually not a route reflector.
    ends = list({pod.region: pod for pod in first_on_each_node(probe_set)}.values())
    # A transfer can teach its nodes a lower PMTU, which their searches must not find in place of the route's MTU.
    nodes = {pod.node_key for pod in ends}
    with clusters.bulk_traffic():
        paths = _search_paths(clusters, [pair for pair in pairs if pair[0].node_key in nodes], gaps)
    condition = clusters.database_condition()  # if this has to wait, the network is free for measurements
    with clusters.bulk_traffic(), ThreadPoolExecutor(max_workers=1, thread_name_prefix="mtu") as pool:
        others = pool.submit(_search_paths, clusters, [pair for pair in pairs if pair[0].node_key not in nodes], gaps)
        transfers, withheld = _transfer_between(clusters, ends, condition)
        paths += others.result()
        database_pods, unmeasured = observe_database_pods(clusters, probe_set)
    return Mtu(tuple(paths), tuple(transfers), (*gaps, *withheld, *unmeasured), database_pods)


def _transfer_between(
    clusters: Clusters, pods: Sequence[ProbePod], condition: DatabaseCondition
) -> tuple[list[BulkTransfer], list[Gap]]:
    withheld = [condition.withheld("bulk transfers", "transfers")] if condition.degraded else []
    specs = [TransferSpec(a, b, is_short=condition.degraded) for a in pods for b in pods if a.region != b.region]
    return [] if condition.explained else _run_transfers(clusters, specs), withheld


def _search_paths(clusters: Clusters, pairs: Sequence[tuple[ProbePod, ProbePod]], gaps: list[Gap]) -> list[PathMtu]:
    batch: Batch[tuple[ProbePod, ProbePod], PathMtuResult] = clusters.measurements.begin(
        pairs, describe=lambda pair: Measurement.between(*pair, "path MTU")
    )
    targets = grouped(batch.pending)
    found: dict[tuple[ProbePod, ProbePod], PathMtuResult] = {}

    def search(cluster: Cluster, source: ProbePod) -> list[PathMtuResult]:
        size = clusters.fleet.plan.underlay.path_mtu + MIN_PACKET_BYTES + SMALL_PACKETS * PACKET_BYTES
        clusters.probe_rate.wait(source.region, (target.region for target in targets[source]), size)
        return _search_pmtu(cluster, source, targets[source])

    for source, results in clusters.each_agent(targets, search):
        if isinstance(results, ProbeError):
            gaps.append(
                Gap.of(source.region, f"{source.identity} on {source.node}: path MTU", results, node=source.node)
            )
        else:
            found |= {(source, target): result for target, result in zip(targets[source], results, strict=True)}
    batch.record((pair, result) for pair, result in found.items() if result.get("largest"))
    return [read_path(*pair, result) for pair, result in (found | batch.kept).items()]


def _run_transfers(clusters: Clusters, specs: Sequence[TransferSpec]) -> list[BulkTransfer]:
    batch: Batch[TransferSpec, TransferRound] = clusters.measurements.begin(
        specs, describe=lambda spec: Measurement.between(spec.source, spec.target, ("transfer", spec.is_short))
    )
    results = clusters.each(
        batch.pending, lambda spec: spec.source.region, lambda cluster, spec: _transfer(clusters, cluster, spec)
    )
    batch.record((spec, result) for spec, result in results if not isinstance(result, ProbeError))
    return [read_transfer(clusters, spec, result) for spec, result in (*results, *batch.kept.items())]


def _search_pmtu(cluster: Cluster, source: ProbePod, targets: Sequence[ProbePod]) -> list[PathMtuResult]:
    operation = ops.mtu(
        targets=[(str(target.address), target.tcp_port, target.udp_port, target.identity) for target in targets],
        floor=MIN_PACKET_BYTES,
        timeout=TIMEOUT_S,
        tries=TRIES,
    )
    return run_operation(cluster, source, operation, within=SEARCH_TIMEOUT)["targets"]


def _transfer(clusters: Clusters, cluster: Cluster, spec: TransferSpec) -> TransferRound:
    """Run a bulk transfer, no faster than the throughput budget. Saturation would delay the database's heartbeats."""
    plan = clusters.fleet.plan
    seconds = max(MIN_TRANSFER_TIMEOUT.total_seconds(), 2 * plan.bulk_bytes / plan.budgets.throughput)
    operation = ops.transfer(
        target=(str(spec.target.address), spec.target.sink_port, spec.target.identity),
        bytes=spec.size(plan),
        max_rate=plan.budgets.throughput,
        seconds=seconds,
        rounds=1,
        stall_timeout=plan.budgets.stall.total_seconds() * STALL_MARGIN,
    )
    timeout = timedelta(seconds=seconds + 5)
    return run_operation(cluster, spec.source, operation, within=timeout)["rounds"][0]


def read_path(source: ProbePod, target: ProbePod, result: PathMtuResult) -> PathMtu:
    """Parse one target's result of the agent's `mtu` operation."""
    refusal, icmp_source = result.get("refusal"), result.get("refused_by")
    return PathMtu(
        source=source.endpoint,
        target=target.endpoint,
        interface_mtu=result["interface_mtu"],
        route_mtu=result["route_mtu"],
        largest=result["largest"],
        refused=result.get("refused"),
        refusal=OversizeFailure(refusal) if refusal else None,
        refused_by=IPv4Address(icmp_source) if icmp_source else None,
        reported=result.get("reported"),
        mss=result["segment"],
        tcp_options=result["tcp_options"],
        cached=result["cached"],
        detail=result.get("detail") or "",
    )


def read_transfer(clusters: Clusters, spec: TransferSpec, response: TransferRound | ProbeError) -> BulkTransfer:
    """Parse the result of a `transfer` operation. An error becomes a transfer of zero duration."""
    requested = spec.size(clusters.fleet.plan)
    if isinstance(response, ProbeError):
        return BulkTransfer(spec.source.endpoint, spec.target.endpoint, requested, 0, 0.0, 0.0, detail=str(response))
    return BulkTransfer(
        source=spec.source.endpoint,
        target=spec.target.endpoint,
        requested=requested,
        sent=response["bytes"],
        seconds=response["seconds"],
        longest_stall=response["stall"],
        retransmits=response["retransmits"],
        changed=response["changed"],
        detail="the receiver did not report what arrived" if response["changed"] is None else "",
    )
