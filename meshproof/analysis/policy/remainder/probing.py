"""Choose a flow that test pods can send to confirm that a rule allows undeclared traffic."""

from collections.abc import Sequence
from contextlib import suppress

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.additive import PORT_PROTOCOLS
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Protocol, World
from meshproof.analysis.policy.remainder import flows
from meshproof.analysis.policy.remainder.flows import all_of, among, any_of, with_protocol
from meshproof.analysis.policy.remainder.peers import PeerClasses, with_attributes
from meshproof.analysis.policy.remainder.search import ExcessFlows
from meshproof.analysis.policy.remainder.witness import Witness, find_witness
from meshproof.analysis.policy.selectors.satisfiable import UndecidedError, selector_keys
from meshproof.analysis.policy.selectors.terms import Selector
from meshproof.model.plan import Plan

_SENDABLE = all_of(
    flows.IPV4,
    among(flows.SOURCE_PORT, [Flow.source_port]),
    any_of(
        with_protocol(*PORT_PROTOCOLS), all_of(with_protocol(Protocol.ICMP), among(flows.ICMP, [Flow.icmp_type * 256]))
    ),
)


def choose_probe_flow(
    plan: Plan, world: World, excess: ExcessFlows, test_pod: Endpoint, vantage_points: Sequence[Endpoint]
) -> Flow | None:
    """Return a flow of the excess between a test pod and a vantage point, or None if there is none.

    Args:
        plan: external hosts are contacted only on the port in `plan.egress`.
        world: contains all these endpoints.
        excess: the flows to confirm.
        test_pod: has the database's labels, and must be subject to the same rule as the database pod.
        vantage_points: pods, nodes and the egress host, in order of preference.
    """
    peers, evaluator, keys = PeerClasses(plan, world), Evaluator(world), selector_keys(excess.flows)
    ingress = excess.direction is Direction.INGRESS
    for peer in (each for each in vantage_points if each is not test_pod):
        (usable,) = peers.existing([peer], keys)
        if peer.kind is not EndpointKind.POD:  # it has no test listener, and only TCP responds without one
            usable = all_of(usable, with_protocol(Protocol.TCP))
        if peer.kind is EndpointKind.EXTERNAL:
            usable = all_of(usable, among(flows.PORT, [plan.egress.port] if plan.egress and not ingress else []))
        if witness := _sendable(plan, excess, usable):
            protocol = next(each for each in Protocol if each.number == witness.protocol)
            port = witness.port if protocol in PORT_PROTOCOLS else 0
            probed, real = (
                Flow(peer, pod, protocol, port) if ingress else Flow(pod, peer, protocol, port)
                for pod in (test_pod, excess.pod)
            )
            deciders = {evaluator.decide_direction(each, excess.direction).decider for each in (probed, real)}
            if len(deciders) == 1 or all(each.startswith("profile/") for each in deciders):
                return probed
    return None


def labels_to_probe(plan: Plan, world: World, excess: ExcessFlows, namespace: str) -> tuple[str, dict[str, str]] | None:
    """Return the region and labels that make a new pod (default service account) a peer of the excess, or None."""
    keys = selector_keys(excess.flows)
    fixed = {flows.NAMESPACE: namespace, flows.ACCOUNT: "default"}
    absent = [*flows.PORT_NAME.values(), *(key for key in keys if key.startswith(flows.ACCOUNT_LABEL))]
    for region in sorted((each.name for each in plan.regions), key=lambda name: name != excess.pod.cluster):
        new_pod = all_of(with_attributes(fixed, [*fixed, *absent]), PeerClasses(plan, world).hypothetical(region, keys))
        if (witness := _sendable(plan, excess, new_pod)) and witness.labels():
            return region, witness.labels()
    return None


def _sendable(plan: Plan, excess: ExcessFlows, peer: Selector) -> Witness | None:
    with suppress(UndecidedError):
        ports = (excess.witness.port, *database_of(plan).ports)
        return find_witness(all_of(peer, _SENDABLE, excess.flows), [flows.ALL_FLOWS], ports)
    return None
