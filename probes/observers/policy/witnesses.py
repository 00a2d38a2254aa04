"""Probes what the policy objects allow beyond the intent, where a probe can take the peer's place.

Pods are created in the probes' namespace only, and no address outside the clusters is contacted but `egress`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from analysis.core.plan import DATABASE
from analysis.facts import Party, Policies, WitnessProbe
from analysis.policy.judges.closed_world import probe_addresses, remainder_of
from analysis.policy.judges.observed import Fate, tried_flows
from analysis.policy.judges.predicted import endpoint_of
from analysis.policy.model import Endpoint, World
from analysis.policy.remainder.probing import labels_to_probe, probe_flow
from analysis.policy.remainder.search import Excess
from kube.errors import ProbeError
from probes.observers.policy.flows import Flow, Side, try_flows
from probes.observers.policy.matrix import Scene, side_of
from probes.observers.policy.pods import ARBITRARY, DOORS_WITHIN, LIFE, Actor, enter, new_actor, nodes_of, remove
from probes.runtime.listeners import open_doors
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet

MAX_PODS = 6
"""Pods that one run creates for witnesses."""

_VANTAGE_POINTS = (Party.STRANGER, Party.ROLE, Party.NODE, Party.OUTSIDE)
_NO_VANTAGE_POINT = "no probe can take the place of both ends"


def probe_witnesses(mesh: Mesh, probe_set: ProbeSet, scene: Scene, policies: Policies) -> tuple[WitnessProbe, ...]:
    """One record for each excess in a cluster whose objects were read. Sends nothing if the policy is exact."""
    world, found = remainder_of(policies, mesh.fleet.plan, probe_addresses(scene.participants()))
    unread = {gap.region for gap in policies.gaps}
    excesses = [each for each in found.excess if each.pod.cluster not in unread]
    points = _VantagePoints(mesh, world)
    for side in scene.sides:
        if side.participant.party in _VANTAGE_POINTS:
            points.add(side)
    flows = [points.flow(each) for each in excesses]
    wanted = _new_pods(mesh, probe_set, world, [each for each, flow in zip(excesses, flows, strict=True) if not flow])
    try:
        entered, gaps = enter(mesh, probe_set, wanted, [ARBITRARY]) if wanted else ((), ())
        for actor in entered:
            points.add(side_of(actor), dict(actor.labels))
        flows = [flow or points.flow(each) for each, flow in zip(excesses, flows, strict=True)]
        results = _send(mesh, points.sides, list(dict.fromkeys(filter(None, flows))))
    finally:
        remove(mesh, [actor.pod for actor in wanted])
    unsent = None, "; ".join([_NO_VANTAGE_POINT, *(gap.error for gap in gaps[:1])])
    return tuple(
        WitnessProbe(
            each.pod.cluster, each.direction.value, each.rule, each.internal, *(results[flow] if flow else unsent)
        )
        for each, flow in zip(excesses, flows, strict=True)
    )


class _VantagePoints:
    """The ends that flows can be sent between, each also as an endpoint of the policies' world."""

    def __init__(self, mesh: Mesh, world: World) -> None:
        self._plan, self._world = mesh.fleet.plan, world
        self.sides: list[Side] = []
        self._endpoints: list[Endpoint] = []

    def add(self, side: Side, labels: Mapping[str, str] | None = None) -> None:
        endpoint = endpoint_of(self._plan, side.participant)
        self.sides.append(side)
        self._endpoints.append(replace(endpoint, labels=labels or endpoint.labels))

    def flow(self, excess: Excess) -> Flow | None:
        roles = [(side.participant.region, side.participant.role) for side in self.sides]
        if (excess.pod.cluster, DATABASE) not in roles:
            return None
        stand_in = self._endpoints[roles.index((excess.pod.cluster, DATABASE))]
        world = replace(self._world, endpoints=(*self._world.endpoints, *self._endpoints))
        nearest = sorted(self._endpoints, key=lambda each: each.cluster != excess.pod.cluster)
        flow = probe_flow(self._plan, world, excess, stand_in, nearest)
        if flow is None:
            return None
        source, target = map(self._endpoints.index, (flow.source, flow.target))
        kind = flow.protocol.value.lower()
        # A closed TCP port answers with a reset. `must_pass` gives the engines a second try to learn of a new pod.
        return Flow(source, target, "connect" if kind == "tcp" else kind, flow.port, must_pass=True)


def _new_pods(mesh: Mesh, probe_set: ProbeSet, world: World, excesses: Sequence[Excess]) -> list[Actor]:
    """Pods with the labels that these excesses ask of a peer."""
    plan = mesh.fleet.plan
    assert plan.policy is not None
    namespace = plan.policy.namespace or mesh.fleet.probe_namespace
    needed = filter(None, (labels_to_probe(plan, world, each, namespace) for each in excesses if not each.internal))
    distinct = dict.fromkeys((region, tuple(labels.items())) for region, labels in needed)
    return [
        replace(new_actor(mesh.fleet, region, node, "", party=Party.STRANGER), labels=labels)
        for region, labels in list(distinct)[:MAX_PODS]
        for node in nodes_of(probe_set, region)[:1]
    ]


def _send(mesh: Mesh, sides: Sequence[Side], flows: Sequence[Flow]) -> dict[Flow, tuple[bool | None, str]]:
    """For each flow: whether it arrived (None if it could not be sent), and the flow or the error in words."""
    results: dict[Flow, tuple[bool | None, str]] = {}
    listening = {(index, *each) for index, side in enumerate(sides) for each in side.participant.listening}
    for flow in flows:
        pod, listener = sides[flow.target].pod, (flow.target, flow.kind.upper(), flow.port)
        if pod and flow.kind in ("udp", "sctp") and listener not in listening:
            try:
                name, ports = f"{flow.kind}-{flow.port}", {flow.kind: [flow.port]}
                open_doors(mesh.cluster(pod.region), pod, name, ports, life=LIFE, within=DOORS_WITHIN)
                listening.add(listener)
            except ProbeError as error:
                results[flow] = None, str(error)
    ready = [flow for flow in flows if flow not in results]
    trials = try_flows(mesh, sides, ready).trials if ready else ()
    for flow, tried in zip(ready, tried_flows(tuple(side.participant for side in sides), trials), strict=True):
        target = tried.target.address if tried.target.party is Party.OUTSIDE else tried.target.name
        sent = tried.fate is Fate.PASSED, f"{tried.source.name} -> {target}, {tried.flow}"
        results[flow] = (None, tried.doubt) if tried.fate is Fate.UNDECIDED else sent
    return results
