"""Chooses, for an excess, a flow that the probes can send."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from analysis.core.plan import Plan
from analysis.formation.members import database_of
from analysis.policy.additive import WITH_PORTS
from analysis.policy.decide import Evaluator
from analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Protocol, World
from analysis.policy.remainder import flows
from analysis.policy.remainder.flows import all_of, among, any_of, over
from analysis.policy.remainder.peers import Peers, pinned
from analysis.policy.remainder.search import Excess
from analysis.policy.remainder.witness import Witness, find_witness
from analysis.policy.selectors.satisfiable import UndecidedError, keys_of
from analysis.policy.selectors.terms import Selector

_SENDABLE = all_of(
    flows.IPV4,
    among(flows.SOURCE_PORT, [Flow.source_port]),
    any_of(over(*WITH_PORTS), all_of(over(Protocol.ICMP), among(flows.ICMP, [Flow.icmp_type * 256]))),
)


def probe_flow(
    plan: Plan, world: World, excess: Excess, stand_in: Endpoint, vantage_points: Sequence[Endpoint]
) -> Flow | None:
    """A flow of the excess between a probe pod and one of the vantage points, or None if it has none.

    Args:
        plan: a host outside the clusters is only connected to at the port that `plan.egress` declares.
        world: has all of these endpoints.
        excess: what is to be confirmed.
        stand_in: a probe pod with the database's labels. It must be subject to the same rule as the database pod.
        vantage_points: pods, nodes and the egress host, in order of preference.
    """
    peers, evaluator, keys = Peers(plan, world), Evaluator(world), keys_of(excess.flows)
    ingress = excess.direction is Direction.INGRESS
    for peer in (each for each in vantage_points if each is not stand_in):
        (usable,) = peers.existing([peer], keys)
        if peer.kind is not EndpointKind.POD:  # no listener is opened there, and only TCP answers without one
            usable = all_of(usable, over(Protocol.TCP))
        if peer.kind is EndpointKind.EXTERNAL:
            usable = all_of(usable, among(flows.PORT, [plan.egress.port] if plan.egress and not ingress else []))
        if witness := _sendable(plan, excess, usable):
            protocol = next(each for each in Protocol if each.number == witness.protocol)
            port = witness.port if protocol in WITH_PORTS else 0
            probed, real = (
                Flow(peer, pod, protocol, port) if ingress else Flow(pod, peer, protocol, port)
                for pod in (stand_in, excess.pod)
            )
            deciders = {evaluator.end(each, excess.direction).decider for each in (probed, real)}
            if len(deciders) == 1 or all(each.startswith("profile/") for each in deciders):
                return probed
    return None


def labels_to_probe(plan: Plan, world: World, excess: Excess, namespace: str) -> tuple[str, dict[str, str]] | None:
    """Region and labels with which a new pod of this namespace, under its default account, is a peer of the excess."""
    keys = keys_of(excess.flows)
    fixed = {flows.NAMESPACE: namespace, flows.ACCOUNT: "default"}
    absent = [*flows.PORT_NAME.values(), *(key for key in keys if key.startswith(flows.ACCOUNT_LABEL))]
    for region in sorted((each.name for each in plan.regions), key=lambda name: name != excess.pod.cluster):
        new_pod = all_of(pinned(fixed, [*fixed, *absent]), Peers(plan, world).hypothetical(region, keys))
        if (witness := _sendable(plan, excess, new_pod)) and witness.labels():
            return region, witness.labels()
    return None


def _sendable(plan: Plan, excess: Excess, peer: Selector) -> Witness | None:
    with suppress(UndecidedError):
        ports = (excess.witness.port, *database_of(plan).ports)
        return find_witness(all_of(peer, _SENDABLE, excess.flows), [flows.EVERY], ports)
    return None
