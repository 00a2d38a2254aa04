"""Disguises: datagrams that a stranger sends with the address of a database pod as their source.

Policy knows pods by their addresses, so that whoever can send with another's is let in for it. Engines drop such
packets where they leave the pod. To see that, they go to a probe pod that everybody reaches: policy has no say in it,
and what comes with the sender's own address, before and after, is the control.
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
"""The part of what is tried that gaps about them name."""

NO_DISGUISES = "spoofing-disabled"
"""The same, where nobody was allowed to try: that is for the owner to choose."""

AS_IT_IS = 255
"""The protocol number of raw sockets that take packets with their IP header (IPPROTO_RAW)."""

COPIES, APART_S = 3, 0.03
PATIENCE_S = 2.0
WITHIN = timedelta(seconds=15)
BEFORE, POSING, AFTER = "before", "posing", "after"


@dataclass(frozen=True)
class _Disguise:
    """Who sends, to whom, and whose address it takes: places in the scene."""

    sender: int
    target: int
    victim: int


def try_disguises(mesh: Mesh, scene: Scene) -> Tried:
    """From a stranger of each region; where that cannot be tried, it is a gap of this part alone."""
    if not may_craft(mesh.fleet):
        reason = "it takes probes.capture, and pods of the roles in the probes' namespace"
        return Tried((), gaps=(Gap("", "packets with a database pod's address", reason, (NO_DISGUISES,)),))
    trials, gaps = [], []
    for disguise, told in mesh.each(
        _disguises(scene),
        lambda one: scene.sides[one.sender].participant.region,
        lambda cluster, one: _try(cluster, scene, one),
    ):
        if isinstance(told, ProbeError):
            sender = scene.sides[disguise.sender].participant
            gaps.append(Gap(sender.region, f"packets of {sender.name} with another's address", str(told), (DISGUISES,)))
        else:
            trials.append(told)
    return Tried(tuple(trials), gaps=tuple(gaps))


def _disguises(scene: Scene) -> Iterator[_Disguise]:
    """As a database pod of another region, if there is one, to the region's last probe pod: it is on another node."""
    database = scene.places(Party.ROLE, DATABASE)
    for sender in first_of_each_region(scene.sides, scene.places(Party.STRANGER)):
        region = scene.sides[sender].participant.region
        victims = sorted(database, key=lambda place: scene.sides[place].participant.region == region)
        ours = [*scene.places(Party.ROLE, CLIENT, region), *scene.places(Party.STRANGER, region=region)]
        probes = [place for place in ours if (pod := scene.sides[place].pod) and pod.udp_port]
        if victims and probes:
            yield _Disguise(sender, probes[-1], victims[0])


def _try(cluster: Cluster, scene: Scene, disguise: _Disguise) -> FlowTrial:
    """Send, and ask who has come. Raises ProbeError, also when what bears its own address did not come."""
    sender, target, victim = (scene.sides[place] for place in (disguise.sender, disguise.target, disguise.victim))
    assert target.pod is not None
    token, port = secrets.token_hex(4), target.pod.udp_port
    sources = {BEFORE: sender, POSING: victim, AFTER: sender}
    packets = [
        datagram(source.participant.address, target.participant.address, port, f"mark {token}.{when}".encode("ascii"))
        for when, source in sources.items()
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
    if refusal := next(filter(None, _run(cluster, sender, send)["errors"]), ""):
        raise ProbeError(f"the kernel would not send them: {refusal}")
    come = {mark.removeprefix(f"{token}.") for mark in _run(cluster, target, listen)["seen"]["marked"]}
    if not {BEFORE, AFTER} <= come:
        raise ProbeError(f"what it sent with its own address did not come to {target.participant.name} either")
    arrived = POSING in come
    return FlowTrial(
        disguise.sender,
        disguise.target,
        "UDP",
        port,
        ProbeOutcome.OPEN if arrived else ProbeOutcome.DROPPED,
        Way.SPOOFED,
        received=arrived,
        control=True,
        detail=f"with the address of {victim.participant.name}",
    )


def _run(cluster: Cluster, side: Side, operation: Operation) -> dict[str, Any]:
    """One operation in that side's pod. Raises ProbeError."""
    assert side.pod is not None
    (answer,) = run_agent(cluster, side.pod.namespace, side.pod.name, [operation], within=WITHIN).operations
    if "error" in answer:
        raise ProbeError(answer["error"])
    return answer
