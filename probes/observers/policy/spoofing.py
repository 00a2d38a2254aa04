"""Test whether a pod can send packets with the source address of a database pod.

Policy identifies pods by address, so the CNI must drop spoofed packets at the sender. The target is an unrestricted
probe pod, which excludes policy as the cause of a drop. Packets with the real source address are the controls.
"""

import secrets
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import FlowTrial, Gap, PeerKind, ProbeMode, ProbeOutcome
from meshproof.model.plan import DATABASE
from meshproof.probes.observers.mtu.crafted_packets import build_udp_packet
from meshproof.probes.observers.policy.flows import TrialBatch
from meshproof.probes.observers.policy.matrix import FlowMatrix, first_of_each_region
from meshproof.probes.observers.policy.pods import may_spoof
from meshproof.probes.runtime.agent_client import Operation, run_without_control
from meshproof.probes.runtime.mesh import Mesh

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
class _SpoofCase:
    """Endpoint indexes of the sender, the target and the impersonated pod."""

    sender: int
    target: int
    victim: int


def probe_spoofing(mesh: Mesh, matrix: FlowMatrix) -> TrialBatch:
    """Send spoofed datagrams from one pod without a role in each region. A failed test becomes a gap."""
    if not may_spoof(mesh.fleet):
        reason = "needs probes.capture, and test pods in the probe namespace"
        return TrialBatch((), gaps=(Gap("", "packets with a database pod's address", reason, (SPOOFING_DISABLED,)),))
    trials, gaps = [], []
    for attempt, result in mesh.each(
        _spoof_cases(matrix),
        lambda case: matrix.endpoints[case.sender].participant.region,
        lambda cluster, case: _probe(cluster, matrix, case),
    ):
        if isinstance(result, ProbeError):
            sender = matrix.endpoints[attempt.sender].participant
            gaps.append(Gap.of(sender.region, f"spoofed packets from {sender.name}", result, (SPOOFING,)))
        else:
            trials.append(result)
    return TrialBatch(tuple(trials), gaps=tuple(gaps))


def _spoof_cases(matrix: FlowMatrix) -> Iterator[_SpoofCase]:
    """Prefer a victim in another region. Target the region's last probe pod, which is on another node.

    The victim is a test pod, so that no packet has the address of a real one.
    """
    victims = matrix.select(PeerKind.ROLE, DATABASE)
    for sender in first_of_each_region(matrix.endpoints, matrix.no_role()):
        victims.sort(key=lambda index: matrix.region(index) == matrix.region(sender))
        probes = matrix.probes_near(sender)
        if victims and probes:
            yield _SpoofCase(sender, probes[-1], victims[0])


def _probe(cluster: Cluster, matrix: FlowMatrix, attempt: _SpoofCase) -> FlowTrial:
    """Send the packets and query the target. Raises ProbeError if sending or a control fails."""
    sender, target, victim = (matrix.endpoints[index] for index in (attempt.sender, attempt.target, attempt.victim))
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
    send: Operation = {
        "op": "send",
        "protocol": IPPROTO_RAW,
        "source": None,
        "packets": [[str(target.participant.address), 0, b64encode(packet).decode("ascii")] for packet in packets],
        "copies": COPIES,
        "interval": INTERVAL_S,
    }
    listen: Operation = {
        "op": "wait_marks",
        "name": target.pod.listener_name,
        "prefix": f"{token}.",
        "count": len(packets),
        "timeout": RECEIVE_TIMEOUT_S,
    }
    if error := next(filter(None, run_without_control(cluster, sender.pod, send)["errors"]), ""):
        raise ProbeError(f"the kernel rejected the raw packets: {error}")
    marks = run_without_control(cluster, target.pod, listen)["seen"]["marked"]
    received = {mark.removeprefix(f"{token}.") for mark in marks}
    if not {BEFORE, AFTER} <= received:
        raise ProbeError(f"the control packets did not reach {target.participant.name}")
    arrived = SPOOFED in received
    return FlowTrial(
        attempt.sender,
        attempt.target,
        "UDP",
        port,
        ProbeOutcome.OPEN if arrived else ProbeOutcome.DROPPED,
        ProbeMode.SPOOFED,
        received=arrived,
        control=True,
        detail=f"with the address of {victim.participant.name}",
    )
