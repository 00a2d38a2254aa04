"""Test whether denied clients can reach database pods through a NodePort.

NodePort traffic undergoes DNAT and usually SNAT, so policy sees other addresses than for direct traffic. A NodePort
that a firewall blocks offers no bypass.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from meshproof.model.facts import FlowTrial, Gap, PeerKind, ProbeMode, ProbeOutcome
from meshproof.model.plan import DATABASE
from meshproof.probes.observers.policy.flows import TIMEOUT_S, FlowSpec, TrialBatch, probe_flows, quick_probe
from meshproof.probes.observers.policy.matrix import FlowMatrix, first_of_each_region
from meshproof.probes.runtime.mesh import Mesh

CLOSED_NODE_PORTS = "closed-node-ports"
"""The gap part for unreachable NodePorts."""


@dataclass(frozen=True)
class _Bypass:
    """An undeclared flow through a NodePort.

    Attributes:
        control: a flow through the same node to a pod without a role, which shows that NodePorts are reachable.
        node: (region, name).
    """

    flow: FlowSpec
    control: FlowSpec
    source_region: str
    node: tuple[str, str]


def probe_node_ports(mesh: Mesh, matrix: FlowMatrix) -> TrialBatch:
    """Probe through each reachable NodePort, and record a gap for the others."""
    bypasses = list(_bypasses(matrix))
    controls = list(dict.fromkeys(bypass.control for bypass in bypasses))
    precheck = quick_probe(mesh, matrix.endpoints, controls, timeout=TIMEOUT_S)
    results = dict(zip(controls, precheck.trials, strict=True))
    reachable = {control for control, trial in results.items() if trial.outcome is ProbeOutcome.OPEN}
    batch = probe_flows(mesh, matrix.endpoints, [bypass.flow for bypass in bypasses if bypass.control in reachable])
    gaps = dict.fromkeys(
        _skipped_gap(bypass, results[bypass.control], precheck.unhealthy)
        for bypass in bypasses
        if bypass.control not in reachable
    )
    return TrialBatch(batch.trials, batch.unhealthy, (*batch.gaps, *gaps))


def _skipped_gap(bypass: _Bypass, control: FlowTrial, unhealthy: frozenset[int]) -> Gap:
    region, node = bypass.node
    if control.outcome is ProbeOutcome.INCONCLUSIVE or control.source in unhealthy:
        reason, part = f"could not be probed: {control.detail or 'the probe pod was unhealthy'}", "node-ports"
    else:
        reason, part = "are unreachable", CLOSED_NODE_PORTS
    return Gap(
        region, f"NodePorts of node {node}", f"from pods of {bypass.source_region} they {reason}", (part,), node=node
    )


def _bypasses(matrix: FlowMatrix) -> Iterator[_Bypass]:
    """Yield the undeclared flows to database test pods through the nodes of the target's region.

    A real database pod is never exposed through a NodePort.
    """
    for target in matrix.select(PeerKind.ROLE, DATABASE):
        region = matrix.endpoints[target].participant.region
        for source in [*matrix.no_role(), *first_of_each_region(matrix.endpoints, matrix.senders(DATABASE))]:
            for node in matrix.select(PeerKind.NODE, region=region) if source != target else ():
                control = _reachability_control(matrix, source, node)
                for port, node_port in matrix.endpoints[target].node_ports:
                    if control is None or port in matrix.allowed_ports(source, target):
                        continue
                    controls = (*matrix.controls(source, target), control, *_local_controls(matrix, target, node))
                    flow = FlowSpec(
                        source,
                        target,
                        "tcp",
                        port,
                        ProbeMode.NODE_PORT,
                        controls=controls,
                        via=(_address(matrix, node), node_port),
                    )
                    sender, hop = matrix.endpoints[source].participant, matrix.endpoints[node].participant
                    yield _Bypass(flow, control, sender.region, (hop.region, hop.node))


def _reachability_control(matrix: FlowMatrix, source: int, node: int) -> FlowSpec | None:
    """Return a flow through the node to a pod without a role. A nearby probe replaces a restricted source."""
    unrestricted = [source] if matrix.endpoints[source].participant.kind is PeerKind.NO_ROLE else []
    for target in matrix.no_role(matrix.region(node)):
        for port, node_port in matrix.endpoints[target].node_ports:
            for client in (*unrestricted, *matrix.probes_near(source)):
                if client != target:
                    return FlowSpec(client, target, "tcp", port, via=(_address(matrix, node), node_port))
    return None


def _local_controls(matrix: FlowMatrix, target: int, node: int) -> Iterator[FlowSpec]:
    """Yield a control from a client through the target's own node.

    Other nodes apply SNAT, so policy denies even declared clients through them.
    """
    node_name = matrix.endpoints[node].participant.node
    for client in matrix.probes_near(target)[:1]:
        if node_name == matrix.endpoints[target].participant.node == matrix.endpoints[client].participant.node:
            for port, node_port in matrix.endpoints[target].node_ports:
                if port in matrix.allowed_ports(client, target):
                    yield FlowSpec(client, target, "tcp", port, via=(_address(matrix, node), node_port))


def _address(matrix: FlowMatrix, node: int) -> str:
    return str(matrix.endpoints[node].participant.address)
