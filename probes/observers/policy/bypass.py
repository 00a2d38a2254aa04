"""Test whether denied clients can reach database pods through a NodePort, or send with the address of one.

NodePort traffic undergoes DNAT and usually SNAT, so policy sees other addresses than for direct traffic. A NodePort
that a firewall blocks offers no bypass.

Policy identifies pods by address, so the CNI must drop spoofed packets at the sender. The target is an unrestricted
probe pod, which excludes policy as the cause of a drop. Packets with the real source address are the controls.
"""

import secrets
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import product

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import FlowTrial, Gap, PeerKind, ProbeMode, ProbeOutcome
from meshproof.model.plan import DATABASE
from meshproof.polling import poll
from meshproof.probes.observers.mtu.crafted_packets import build_udp_packet
from meshproof.probes.observers.policy.flows import TIMEOUT_S, FlowSpec, TrialBatch, probe_flows, quick_probe
from meshproof.probes.observers.policy.matrix import FlowMatrix, Peer, one_per_region
from meshproof.probes.observers.policy.pods import may_spoof
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_without_control
from meshproof.probes.runtime.clusters import Clusters

CLOSED_NODE_PORTS = "closed-node-ports"
"""The gap part for unreachable NodePorts."""

SPOOFING = "spoofing"
"""The gap part for a test that failed to run."""

SPOOFING_DISABLED = "spoofing-disabled"
"""The gap part for a test that the environment file does not permit."""

IPPROTO_RAW = 255
"""Raw sockets of this protocol send packets with a caller-supplied IP header."""

COPIES, INTERVAL_S = 3, 0.03
RECEIVE_TIMEOUT_S = 2.0
BEFORE, SPOOFED, AFTER = "before", "spoofed", "after"


@dataclass(frozen=True)
class _Bypass:
    """An undeclared flow through a NodePort.

    Attributes:
        control: a flow through the same node to a pod without a role, which shows that NodePorts are reachable.
        node: the (region, name) of the node whose NodePort is used.
    """

    flow: FlowSpec
    control: FlowSpec
    source_region: str
    node: tuple[str, str]


def probe_node_ports(clusters: Clusters, matrix: FlowMatrix) -> TrialBatch:
    """Probe undeclared flows to database test pods through NodePorts. Unreachable NodePorts become gaps."""
    bypasses = list(_bypasses(matrix))
    controls = list(dict.fromkeys(bypass.control for bypass in bypasses))
    precheck = _await_services(clusters, partial(quick_probe, clusters, matrix.endpoints, controls, timeout=TIMEOUT_S))
    results = dict(zip(controls, precheck.trials, strict=True))
    reachable = {control for control, trial in results.items() if trial.outcome is ProbeOutcome.OPEN}
    flows = [bypass.flow for bypass in bypasses if bypass.control in reachable]
    probe = partial(probe_flows, clusters, matrix.endpoints, flows)
    batch = _await_services(clusters, probe, or_open=True) if flows else TrialBatch(())
    gaps = dict.fromkeys(
        _skipped_gap(bypass, results[bypass.control], precheck.unhealthy)
        for bypass in bypasses
        if bypass.control not in reachable
    )
    return TrialBatch(batch.trials, batch.unhealthy, (*batch.gaps, *gaps))


def _await_services(clusters: Clusters, probe: Callable[[], TrialBatch], *, or_open: bool = False) -> TrialBatch:
    """Repeat `probe` until no flow is refused or, with `or_open`, any flow passes. Return the last batch of trials.

    A node refuses connections to a new NodePort until it has programmed the Service. Some packet filters refuse
    connections too, so running out of time is not an error.
    """

    def is_final(batch: TrialBatch) -> bool:
        outcomes = {trial.outcome for trial in batch.trials}
        return ProbeOutcome.REFUSED not in outcomes or (or_open and ProbeOutcome.OPEN in outcomes)

    return poll(probe, until=is_final, within=clusters.fleet.plan.budgets.convergence)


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
    """Yield the flows that try to reach an undeclared port of a database test pod through a NodePort.

    They go through the nodes of the target's region. A real database pod is never exposed through a NodePort.
    """
    sources = [*matrix.no_role(), *one_per_region(matrix.senders(DATABASE))]
    for target in matrix.select(PeerKind.ROLE, DATABASE):
        for source, node in product(sources, matrix.select(PeerKind.NODE, region=target.region)):
            control = _reachability_control(matrix, source, node)
            if source == target or control is None:
                continue
            for port, node_port in target.endpoint.node_ports:
                if port not in matrix.allowed_ports(source, target):
                    controls = (*matrix.controls(source, target), control, *_local_controls(matrix, target, node))
                    via = _via(node, node_port)
                    flow = source.flow_to(target, "tcp", port, mode=ProbeMode.NODE_PORT, controls=controls, via=via)
                    yield _Bypass(flow, control, source.region, (node.region, node.participant.node))


def _reachability_control(matrix: FlowMatrix, source: Peer, node: Peer) -> FlowSpec | None:
    """Return a control flow through a NodePort of `node` to a pod without a role; None if no pods are suitable.

    A `source` that policy may restrict is replaced by a probe pod near it.
    """
    unrestricted = [source] if source.participant.kind is PeerKind.NO_ROLE else []
    for target in matrix.no_role(node.region):
        for port, node_port in target.endpoint.node_ports:
            for client in (*unrestricted, *matrix.probes_near(source)):
                if client != target:
                    return client.flow_to(target, "tcp", port, via=_via(node, node_port))
    return None


def _local_controls(matrix: FlowMatrix, target: Peer, node: Peer) -> Iterator[FlowSpec]:
    """Yield allowed control flows from a probe pod to the target's NodePorts, if both pods are on `node`.

    Other nodes apply SNAT to NodePort traffic, so policy would deny even a declared client that connects through them.
    """
    for client in matrix.probes_near(target)[:1]:
        if node.shares_node(target) and node.shares_node(client):
            for port, node_port in target.endpoint.node_ports:
                if port in matrix.allowed_ports(client, target):
                    yield client.flow_to(target, "tcp", port, via=_via(node, node_port))


def _via(node: Peer, node_port: int) -> tuple[str, int]:
    return str(node.participant.address), node_port


@dataclass(frozen=True)
class _SpoofCase:
    """A source address spoofing test: `sender` sends packets to `target` with the address of `victim`."""

    sender: Peer
    target: Peer
    victim: Peer


def probe_spoofing(clusters: Clusters, matrix: FlowMatrix) -> TrialBatch:
    """Send spoofed datagrams from one pod without a role in each region. A failed test becomes a gap."""
    if not may_spoof(clusters.fleet):
        reason = "needs probes.capture, and test pods in the probe namespace"
        return TrialBatch((), gaps=(Gap("", "packets with a database pod's address", reason, (SPOOFING_DISABLED,)),))
    trials, gaps = [], []
    for attempt, result in clusters.each(_spoof_cases(matrix), lambda case: case.sender.region, _send_spoofed):
        if isinstance(result, ProbeError):
            sender = attempt.sender.participant
            gaps.append(Gap.of(sender.region, f"spoofed packets from {sender.name}", result, (SPOOFING,)))
        else:
            trials.append(result)
    return TrialBatch(tuple(trials), gaps=tuple(gaps))


def _spoof_cases(matrix: FlowMatrix) -> Iterator[_SpoofCase]:
    """Yield a spoofing test per region: a pod without a role sends to a probe pod from a database test pod's IP.

    The impersonated pod is preferably remote. It is a test pod, so that no packet has a real database pod's address.
    """
    victims = matrix.select(PeerKind.ROLE, DATABASE)
    for sender in one_per_region(matrix.no_role()):
        victims.sort(key=lambda victim: victim.region == sender.region)
        probes = matrix.probes_near(sender)
        if victims and probes:
            yield _SpoofCase(sender, probes[-1], victims[0])


def _send_spoofed(cluster: Cluster, attempt: _SpoofCase) -> FlowTrial:
    """Send spoofed datagrams and return whether they arrived. Raises ProbeError if sending or a control fails."""
    sender, target, victim = (peer.endpoint for peer in (attempt.sender, attempt.target, attempt.victim))
    assert sender.pod is not None
    assert target.pod is not None
    token, port = secrets.token_hex(4), target.pod.udp_port
    sources = {BEFORE: sender, SPOOFED: victim, AFTER: sender}
    packets = [
        build_udp_packet(
            source.participant.address, target.participant.address, port, f"mark {token}.{phase}".encode("ascii")
        )
        for phase, source in sources.items()
    ]
    send = ops.send(
        protocol=IPPROTO_RAW,
        source=None,
        packets=[(str(target.participant.address), 0, b64encode(packet).decode("ascii")) for packet in packets],
        copies=COPIES,
        interval=INTERVAL_S,
    )
    listen = ops.wait_marks(
        name=target.pod.listener_name, prefix=f"{token}.", count=len(packets), timeout=RECEIVE_TIMEOUT_S
    )
    if error := next(filter(None, run_without_control(cluster, sender.pod, send)["errors"]), ""):
        raise ProbeError(f"the kernel rejected the raw packets: {error}")
    marks = run_without_control(cluster, target.pod, listen)["seen"]["marked"]
    received = {mark.removeprefix(f"{token}.") for mark in marks}
    if not {BEFORE, AFTER} <= received:
        raise ProbeError(f"the control packets did not reach {target.participant.name}")
    arrived = SPOOFED in received
    return FlowTrial(
        attempt.sender.index,
        attempt.target.index,
        "UDP",
        port,
        ProbeOutcome.OPEN if arrived else ProbeOutcome.DROPPED,
        ProbeMode.SPOOFED,
        received=arrived,
        control=True,
        detail=f"with the address of {victim.participant.name}",
    )
