"""Scan the TCP ports of every real database pod from a probe pod or a test pod without a role.

A full scan is sent only from the target's own node, and only if the `ScanBudget` allows it.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import product

from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.analysis.policy.model import Direction
from meshproof.analysis.policy.probe_policies import undeclared_port
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, PeerKind, PortScan, ProbeOutcome
from meshproof.model.facts.policy import INGRESS_SCANS, ScanWidth
from meshproof.model.formatting import grouped
from meshproof.model.plan import DATABASE
from meshproof.probes.messages import PortScanResult
from meshproof.probes.observers.policy.flows import FlowSpec, await_flows, control_passed, probe_flows, quick_probe
from meshproof.probes.observers.policy.matrix import FlowMatrix, Peer
from meshproof.probes.observers.policy.port_scan import (
    MAX_PORT,
    RATE,
    TCP_SAMPLE,
    TIMEOUT_S,
    ScanResults,
    begin_scans,
    is_conclusive,
    kept_scans,
    port_ranges,
    resume_scan,
    sample_ports,
    scan_timeout,
    tcp_scan,
)
from meshproof.probes.observers.policy.scan_budget import ScanBudget
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters

LOCAL_TIMEOUT_S = 0.8
"""Seconds to wait within a node, where controls show lost SYNs. Retransmitting would double the policy drops."""

MAX_PASSES = 3


@dataclass(frozen=True)
class _Scan:
    """A planned TCP port scan from `source` to `target`. Empty `ports` means all; `limited_by` says why not all."""

    source: Peer
    target: Peer
    ports: tuple[int, ...]
    controls: tuple[FlowSpec, ...]
    limited_by: str


def scan_ingress(clusters: Clusters, matrix: FlowMatrix, budget: ScanBudget, sources: Mapping[int, int]) -> ScanResults:
    """Scan the TCP ports of database pods, with positive controls before and after each scan. Errors become gaps.

    `sources` maps the index of each target to that of the pod that scans it. A source scans one pod at a time.
    """
    if budget.width is ScanWidth.NONE:
        return ScanResults(())
    # Querying a listener resets its counters, which the concurrent probes need.
    matrix = replace(matrix, endpoints=tuple(replace(endpoint, listener_name="") for endpoint in matrix.endpoints))
    sample = sample_ports(clusters, TCP_SAMPLE)
    batch = begin_scans(clusters, matrix, ((source, target) for target, source in sources.items()))
    scans = [
        _plan_scan(matrix, matrix.peers[source], matrix.peers[target], budget, sample)
        for source, target in batch.pending
    ]
    controls = list(dict.fromkeys(control for scan in scans for control in scan.controls))
    by_source = grouped((scan.source.index, scan) for scan in scans)
    await_flows(clusters, matrix.endpoints, controls, within=clusters.fleet.plan.budgets.pod_ready)

    def run(cluster: Cluster, source: int) -> list[PortScan]:
        with clusters.bulk_traffic():
            return [_run_scan(clusters, cluster, matrix, scan, budget) for scan in by_source[source]]

    port_scans: list[PortScan] = []
    gaps = []
    for source, result in clusters.each(by_source, matrix.region, run):
        if isinstance(result, ProbeError):
            pod = matrix.endpoints[source].participant
            gaps.append(Gap.of(pod.region, f"port scans from {pod.name}", result, (INGRESS_SCANS,), pod.node))
        else:
            port_scans += result
    batch.record(
        ((port_scan.source, port_scan.target), [port_scan])
        for port_scan in port_scans
        if is_conclusive(port_scan, budget)
    )
    return ScanResults((*kept_scans(batch), *port_scans), tuple(gaps))


def probe_pod_sources(clusters: Clusters, matrix: FlowMatrix, predictor: PolicyPredictor) -> dict[int, int]:
    """Map each real database pod's index to that of a probe pod on its node that can scan all its TCP ports.

    A probe pod may be a client. Its scan then also finds the ports that are open only to clients.
    """
    probes = [pod for pod in matrix.peers if pod.endpoint.unrestricted or pod.endpoint.scan_only]
    sources = {
        target: source
        for target, source in product(matrix.select(PeerKind.MEMBER, DATABASE), probes)
        if source.shares_node(target) and matrix.controls(source, target)
        if predictor.allows_all_ports(source.index, target.index, Direction.EGRESS)
    }
    unfiltered = _sending_to_undeclared_port(clusters, matrix, set(sources.values()))
    return {target.index: source.index for target, source in sources.items() if source.index in unfiltered}


def _sending_to_undeclared_port(clusters: Clusters, matrix: FlowMatrix, sources: Iterable[Peer]) -> set[int]:
    """Return the indexes of the sources that reach another probe pod on a port that no flow declares.

    A client's positive control uses a declared port, so it would miss an unknown filter that blocks all other ports.
    """
    flows = [
        source.flow_to(peer, "tcp", undeclared_port(matrix.policy))
        for source in sources
        for peer in [probe for probe in (*matrix.probes_near(source), *matrix.probes()) if probe != source][:1]
    ]
    trials = quick_probe(clusters, matrix.endpoints, flows, timeout=TIMEOUT_S).trials
    return {trial.source for trial in trials if trial.outcome is ProbeOutcome.OPEN}


def no_role_sources(matrix: FlowMatrix) -> dict[int, int]:
    """Map each real database pod's index to that of a pod without a role that scans it, preferably on its node.

    Database pods in a region with no such scanner are omitted: the missing test pod is already recorded as a gap.
    """
    sources = {}
    for target in matrix.select(PeerKind.MEMBER, DATABASE):
        local = [pod for pod in matrix.select(PeerKind.NO_ROLE) if pod.shares_node(target)]
        if pods := local or matrix.no_role(target.region):
            sources[target.index] = pods[-1].index
    return sources


def _plan_scan(matrix: FlowMatrix, source: Peer, target: Peer, budget: ScanBudget, sample: tuple[int, ...]) -> _Scan:
    sender, receiver = source.participant, target.participant
    if source.shares_node(target):
        limited_by = budget.reserve(sender, receiver, rate=RATE)
    else:
        objection = budget.local_objection((receiver.region, receiver.node), rate=RATE)
        limited_by = objection or "a full scan needs a probe pod on the same node"
    return _Scan(source, target, sample if limited_by else (), matrix.controls(source, target), limited_by)


def _run_scan(clusters: Clusters, cluster: Cluster, matrix: FlowMatrix, scan: _Scan, budget: ScanBudget) -> PortScan:
    """Run a TCP port scan, and repeat it while too many control probes are lost. Raises ProbeError."""
    sender, receiver = scan.source.participant, scan.target.participant
    scan_ports = partial(_scan_ports, cluster, matrix, scan)
    before = _controls_pass(clusters, matrix, scan.controls)
    passes = []
    while True:
        passes.append(resume_scan(scan_ports(scan.ports), scan_ports))
        port_scan = tcp_scan(scan.source.index, scan.target.index, scan.ports, *passes)
        repeat = before and port_scan.lossy and not port_scan.undecided and len(passes) < MAX_PASSES
        if not repeat or (not scan.ports and budget.reserve(sender, receiver, rate=RATE)):
            break
    control = before and _controls_pass(clusters, matrix, scan.controls)
    return replace(port_scan, control=control, limited_by=scan.limited_by)


def _scan_ports(cluster: Cluster, matrix: FlowMatrix, scan: _Scan, ports: Sequence[int]) -> PortScanResult:
    """Scan TCP `ports` (empty: all) once. A lost SYN is retransmitted, except in a same-node scan with a control."""
    pod = scan.source.endpoint.pod
    assert pod is not None
    own = (flow for flow in scan.controls if flow.source == scan.source.index and scan.source.shares_node(scan.target))
    control = next(((str(matrix.endpoints[flow.target].participant.ip), flow.port) for flow in own), None)
    operation = ops.port_scan(
        address=str(scan.target.participant.ip),
        ports=port_ranges(ports),
        timeout=LOCAL_TIMEOUT_S if control else TIMEOUT_S,
        rate=RATE,
        control=control,
    )
    return run_operation(cluster, pod, operation, within=scan_timeout(len(ports) or MAX_PORT, RATE))


def _controls_pass(clusters: Clusters, matrix: FlowMatrix, controls: Sequence[FlowSpec]) -> bool:
    retried = [replace(control, must_pass=True) for control in controls]
    outcomes = (trial.outcome for trial in probe_flows(clusters, matrix.endpoints, retried).trials)
    return bool(controls) and all(map(control_passed, controls, outcomes, strict=False))
