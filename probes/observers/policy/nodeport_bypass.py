"""Test whether denied clients can reach database pods through a NodePort.

NodePort traffic undergoes DNAT and usually SNAT, so policy sees other addresses than for direct traffic. A NodePort
that a firewall blocks offers no bypass.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from analysis.core.plan import DATABASE
from analysis.facts import FlowTrial, Gap, Party, ProbeOutcome, Way
from probes.observers.policy.flows import TIMEOUT_S, Flow, Tried, knock, try_flows
from probes.observers.policy.matrix import Scene, first_of_each_region
from probes.runtime.mesh import Mesh

SHUT = "closed-node-ports"
"""The gap part for unreachable NodePorts."""


@dataclass(frozen=True)
class _Detour:
    """An undeclared flow through a NodePort.

    Attributes:
        control: a flow through the same node to a pod without a role, which shows that NodePorts are reachable.
        node: (region, name).
    """

    flow: Flow
    leads: Flow
    whence: str
    whither: tuple[str, str]


def try_node_ports(mesh: Mesh, matrix: Scene) -> Tried:
    """Probe through each reachable NodePort, and record a gap for the others."""
    bypasses = list(_detours(matrix))
    controls = list(dict.fromkeys(bypass.leads for bypass in bypasses))
    precheck = knock(mesh, matrix.sides, controls, timeout=TIMEOUT_S)
    results = dict(zip(controls, precheck.trials, strict=True))
    reachable = {control for control, trial in results.items() if trial.outcome is ProbeOutcome.OPEN}
    batch = try_flows(mesh, matrix.sides, [bypass.flow for bypass in bypasses if bypass.leads in reachable])
    gaps = dict.fromkeys(
        _untried(bypass, results[bypass.leads], precheck.unwell) for bypass in bypasses if bypass.leads not in reachable
    )
    return Tried(batch.trials, batch.unwell, (*batch.gaps, *gaps))


def _untried(bypass: _Detour, control: FlowTrial, unhealthy: frozenset[int]) -> Gap:
    region, node = bypass.whither
    if control.outcome is ProbeOutcome.INCONCLUSIVE or control.source in unhealthy:
        reason, part = f"could not be probed: {control.detail or 'the probe pod was unhealthy'}", "node-ports"
    else:
        reason, part = "are unreachable", SHUT
    return Gap(region, f"NodePorts of node {node}", f"from pods of {bypass.whence} they {reason}", (part,))


def _detours(matrix: Scene) -> Iterator[_Detour]:
    """Yield the undeclared flows to database pods through the nodes of the target's region."""
    database = matrix.places(Party.ROLE, DATABASE)
    for target in database:
        region = matrix.sides[target].participant.region
        for source in [*matrix.places(Party.STRANGER), *first_of_each_region(matrix.sides, database)]:
            for node in matrix.places(Party.NODE, region=region) if source != target else ():
                control = _lead(matrix, source, node)
                for port, node_port in matrix.sides[target].node_ports:
                    if control is None or port in matrix.must_pass(source, target):
                        continue
                    controls = (*matrix.controls(source, target), control, *_entrance(matrix, target, node))
                    flow = Flow(
                        source,
                        target,
                        "tcp",
                        port,
                        Way.NODE_PORT,
                        controls=controls,
                        through=(_address(matrix, node), node_port),
                    )
                    sender, hop = matrix.sides[source].participant, matrix.sides[node].participant
                    yield _Detour(flow, control, sender.region, (hop.region, hop.node))


def _lead(matrix: Scene, source: int, node: int) -> Flow | None:
    """Return a flow through the node to a pod without a role. A nearby client replaces a restricted source."""
    unrestricted = [source] if matrix.sides[source].participant.party is Party.STRANGER else []
    for target in matrix.places(Party.STRANGER, region=matrix.sides[node].participant.region):
        for port, node_port in matrix.sides[target].node_ports:
            for client in (*unrestricted, *matrix.clients_near(source)):
                if client != target:
                    return Flow(client, target, "tcp", port, through=(_address(matrix, node), node_port))
    return None


def _entrance(matrix: Scene, target: int, node: int) -> Iterator[Flow]:
    """Yield a control from a client through the target's own node.

    Other nodes apply SNAT, so policy denies even declared clients through them.
    """
    node_name = matrix.sides[node].participant.node
    for client in matrix.clients_near(target)[:1]:
        if node_name == matrix.sides[target].participant.node == matrix.sides[client].participant.node:
            for port, node_port in matrix.sides[target].node_ports:
                if port in matrix.must_pass(client, target):
                    yield Flow(client, target, "tcp", port, through=(_address(matrix, node), node_port))


def _address(matrix: Scene, node: int) -> str:
    return str(matrix.sides[node].participant.address)
