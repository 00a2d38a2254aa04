"""Test whether a pod can send packets with the source address of a database pod.

Policy identifies pods by address, so the CNI must drop spoofed packets at the sender. The target is an unrestricted
probe pod, which excludes policy as the cause of a drop. Packets with the real source address are the controls.
"""

from __future__ import annotations

import secrets
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from analysis.core.plan import CLIENT, DATABASE
from analysis.facts import FlowTrial, Gap, Party, ProbeOutcome, Way
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.mtu.crafted_packets import datagram
from probes.observers.policy.flows import Side, Tried
from probes.observers.policy.matrix import Scene, first_of_each_region
from probes.observers.policy.pods import may_craft
from probes.runtime.agent_client import Operation, run_agent
from probes.runtime.mesh import Mesh

DISGUISES = "spoofing"
"""The gap part for a test that failed to run."""

NO_DISGUISES = "spoofing-disabled"
"""The gap part for a test that the environment file does not permit."""

AS_IT_IS = 255
"""Raw sockets of this protocol send packets with a caller-supplied IP header."""

COPIES, APART_S = 3, 0.03
PATIENCE_S = 2.0
WITHIN = timedelta(seconds=15)
BEFORE, POSING, AFTER = "before", "spoofed", "after"


@dataclass(frozen=True)
class _Disguise:
    """Endpoint indexes of the sender, the target and the impersonated pod."""

    sender: int
    target: int
    victim: int


def try_disguises(mesh: Mesh, matrix: Scene) -> Tried:
    """Send spoofed datagrams from one pod without a role in each region. A failed test becomes a gap."""
    if not may_craft(mesh.fleet):
        reason = "needs probes.capture, and test pods in the probe namespace"
        return Tried((), gaps=(Gap("", "packets with a database pod's address", reason, (NO_DISGUISES,)),))
    trials, gaps = [], []
    for attempt, result in mesh.each(
        _disguises(matrix),
        lambda case: matrix.sides[case.sender].participant.region,
        lambda cluster, case: _try(cluster, matrix, case),
    ):
        if isinstance(result, ProbeError):
            sender = matrix.sides[attempt.sender].participant
            gaps.append(Gap(sender.region, f"spoofed packets from {sender.name}", str(result), (DISGUISES,)))
        else:
            trials.append(result)
    return Tried(tuple(trials), gaps=tuple(gaps))


def _disguises(matrix: Scene) -> Iterator[_Disguise]:
    """Prefer a victim in another region. Target the region's last probe pod, which is on another node."""
    database = matrix.places(Party.ROLE, DATABASE)
    for sender in first_of_each_region(matrix.sides, matrix.places(Party.STRANGER)):
        region = matrix.sides[sender].participant.region
        victims = sorted(database, key=lambda index: matrix.sides[index].participant.region == region)
        candidates = [*matrix.places(Party.ROLE, CLIENT, region), *matrix.places(Party.STRANGER, region=region)]
        probes = [index for index in candidates if (pod := matrix.sides[index].pod) and pod.udp_port]
        if victims and probes:
            yield _Disguise(sender, probes[-1], victims[0])


def _try(cluster: Cluster, matrix: Scene, attempt: _Disguise) -> FlowTrial:
    """Send the packets and query the target. Raises ProbeError if sending or a control fails."""
    sender, target, victim = (matrix.sides[index] for index in (attempt.sender, attempt.target, attempt.victim))
    assert target.pod is not None
    token, port = secrets.token_hex(4), target.pod.udp_port
    sources = {BEFORE: sender, POSING: victim, AFTER: sender}
    packets = [
        datagram(source.participant.address, target.participant.address, port, f"mark {token}.{phase}".encode("ascii"))
        for phase, source in sources.items()
    ]
    send: Operation = {
        "op": "send",
        "protocol": AS_IT_IS,
        "source": None,
        "packets": [[str(target.participant.address), 0, b64encode(packet).decode("ascii")] for packet in packets],
        "copies": COPIES,
        "interval": APART_S,
    }
    listen: Operation = {
        "op": "wait_marks",
        "name": target.pod.listener_name,
        "prefix": f"{token}.",
        "count": len(packets),
        "timeout": PATIENCE_S,
    }
    if error := next(filter(None, _run(cluster, sender, send)["errors"]), ""):
        raise ProbeError(f"the kernel rejected the raw packets: {error}")
    received = {mark.removeprefix(f"{token}.") for mark in _run(cluster, target, listen)["seen"]["marked"]}
    if not {BEFORE, AFTER} <= received:
        raise ProbeError(f"the control packets did not reach {target.participant.name}")
    arrived = POSING in received
    return FlowTrial(
        attempt.sender,
        attempt.target,
        "UDP",
        port,
        ProbeOutcome.OPEN if arrived else ProbeOutcome.DROPPED,
        Way.SPOOFED,
        received=arrived,
        control=True,
        detail=f"with the address of {victim.participant.name}",
    )


def _run(cluster: Cluster, endpoint: Side, operation: Operation) -> dict[str, Any]:
    assert endpoint.pod is not None
    (response,) = run_agent(cluster, endpoint.pod.namespace, endpoint.pod.name, [operation], within=WITHIN).operations
    if "error" in response:
        raise ProbeError(response["error"])
    return response
