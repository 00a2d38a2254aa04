"""Sets of flows of one pod in one direction, as conditions on the peer and on the first packet."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address

from analysis.policy.additive import WITH_PORTS
from analysis.policy.calico.rules import Action
from analysis.policy.model import Endpoint, Protocol
from analysis.policy.selectors.terms import All, And, Equal, Has, Not, Or, Selector, Within, both
from analysis.policy.sets.cidrs import ALL_ADDRESSES, ALL_IPV6
from analysis.policy.sets.intervals import IntervalSet

# Numeric attributes. ADDRESS is the peer's; ICMP messages are numbered type * 256 + code.
ADDRESS, OWN_IPV6 = "address", "own IPv6 address"
PROTOCOL, PORT, SOURCE_PORT, ICMP = "protocol", "port", "source port", "ICMP message"

KIND = "kind"
"""What the peer is: one of the next four, or one of Cilium's `SPECIAL_ENTITIES`."""
POD, HOST, NODE, WORLD = "pod", "host", "remote-node", "world"

# Attributes of pods. CLUSTER is the cluster's name in the mesh. The last three are prefixes of label keys.
CLUSTER, NAMESPACE, ACCOUNT = "pod.cluster", "pod.namespace", "pod.account"
LABEL, NAMESPACE_LABEL, ACCOUNT_LABEL = "pod.label:", "pod.namespace-label:", "pod.account-label:"

HYPOTHETICAL = "pod.hypothetical"
"""Present if the peer is a pod that does not exist today."""

PORT_NAME = {PORT: "pod.port-name", SOURCE_PORT: "pod.source-port-name"}
"""The name under which a hypothetical pod declares the flow's port."""

NAME = "name"
"""What a rule calls a peer whose address only the running engine knows, such as a DNS name."""

API_SERVER = "kube-apiserver"
"""Present if the peer is a Kubernetes API server."""

UNRESOLVED = Has("unresolved")
"""Holds if references that the objects do not resolve turn out in favour of the flow."""

EVERY: Selector = All()
NONE: Selector = Or(())
IPV4, IPV6 = Within(ADDRESS, ALL_ADDRESSES), Within(ADDRESS, ALL_IPV6)

DEFAULT_ALLOW = "default-allow"
"""Stands for the rule where a flow is allowed because no policy decides it."""


@dataclass(frozen=True)
class Match:
    """A rule ("gnp/name/ingress/0"), its action and the flows that it matches."""

    rule: str
    action: Action
    flows: Selector


@dataclass(frozen=True)
class Chain:
    """Rules of which the first match acts. Unmatched flows are dropped if `drops`, else go to the next chain."""

    matches: tuple[Match, ...]
    drops: bool


def allowed_by_rule(chains: Iterable[Chain]) -> dict[str, Selector]:
    """The flows that each Allow rule, and `DEFAULT_ALLOW`, admits. Their union is exactly what the chains allow.

    An earlier Allow is not subtracted from a later one: both have to be corrected to close a flow that both match.
    """
    allowed: defaultdict[str, list[Selector]] = defaultdict(list)
    entering = EVERY
    for chain in chains:
        left, passed = EVERY, []
        for match in chain.matches:
            if match.action is Action.ALLOW:
                allowed[match.rule].append(all_of(match.flows, left, entering))
                continue
            if match.action is Action.PASS:
                passed.append(all_of(match.flows, left))
            left = all_of(left, none_of(match.flows))
        entering = all_of(entering, any_of(*passed, NONE if chain.drops else left))
    return {rule: any_of(*parts) for rule, parts in allowed.items()} | {DEFAULT_ALLOW: entering}


def all_of(*sets: Selector) -> Selector:
    """The intersection."""
    terms = [term for term in _flat(sets, And) if term != EVERY]
    return NONE if NONE in terms else both(*terms)


def any_of(*sets: Selector) -> Selector:
    """The union."""
    terms = tuple(_flat(sets, Or))
    return EVERY if EVERY in terms else terms[0] if len(terms) == 1 else Or(terms)


def none_of(*sets: Selector) -> Selector:
    """The complement of the union."""
    union = any_of(*sets)
    return constant(union == NONE) if union in (NONE, EVERY) else Not(union)


def _flat(sets: Iterable[Selector], group: type[And | Or]) -> Iterator[Selector]:
    for each in sets:
        yield from each.terms if isinstance(each, group) else (each,)


def constant(holds: object) -> Selector:
    """Every flow, or none."""
    return EVERY if holds else NONE


def within(key: str, numbers: IntervalSet) -> Selector:
    """Flows whose numeric attribute is in the set."""
    return Within(key, numbers) if numbers else NONE


def among(key: str, values: Iterable[int | IPv4Address]) -> Selector:
    """Flows whose numeric attribute is one of the values."""
    return within(key, IntervalSet.of((int(each), int(each)) for each in values))


def over(*protocols: Protocol) -> Selector:
    """Flows of these protocols."""
    return among(PROTOCOL, (each.number for each in protocols))


def labelled(labels: Mapping[str, str]) -> Selector:
    """Flows whose peer is a pod with these labels."""
    return all_of(*(Equal(LABEL + key, value) for key, value in labels.items()))


def namespace_label(key: str) -> str:
    """The attribute of a namespace label. The API server sets one of them to the namespace's name."""
    return NAMESPACE if key == "kubernetes.io/metadata.name" else NAMESPACE_LABEL + key


def unresolved(action: Action) -> Selector:
    """What a reference matches that the objects do not resolve."""
    return Not(UNRESOLVED) if action is Action.DENY else UNRESOLVED


def own_port(name: str, pod: Endpoint, key: str = PORT) -> Selector:
    """Flows at a named port of the policed pod."""
    return any_of(*(all_of(over(protocol), among(key, [port])) for own, protocol, port in pod.ports if own == name))


def peer_port(name: str, peers: Iterable[Endpoint], key: str = PORT) -> Selector:
    """Flows at a named port of the peer: as these peers declare it, or at any number of a hypothetical pod."""
    declared = ((peer.address, protocol, port) for peer in peers for own, protocol, port in peer.ports if own == name)
    return any_of(sockets(declared, key), all_of(Equal(PORT_NAME[key], name), over(*WITH_PORTS)))


def sockets(peers: Iterable[tuple[IPv4Address, Protocol, int]], key: str = PORT) -> Selector:
    """Flows with one of these combinations of peer address, protocol and port."""
    by_port: defaultdict[tuple[Protocol, int], list[IPv4Address]] = defaultdict(list)
    for address, protocol, port in peers:
        by_port[protocol, port].append(address)
    return any_of(
        *(all_of(over(protocol), among(key, [port]), among(ADDRESS, at)) for (protocol, port), at in by_port.items())
    )
