"""Represent sets of flows symbolically, as conditions on the peer and on the first packet."""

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
"""The kind of peer: one of the next four values, or one of Cilium's `SPECIAL_ENTITIES`."""
POD, HOST, NODE, WORLD = "pod", "host", "remote-node", "world"

# Attributes of pods. CLUSTER is the cluster's name in the mesh. The last three are prefixes of label keys.
CLUSTER, NAMESPACE, ACCOUNT = "pod.cluster", "pod.namespace", "pod.account"
LABEL, NAMESPACE_LABEL, ACCOUNT_LABEL = "pod.label:", "pod.namespace-label:", "pod.account-label:"

HYPOTHETICAL = "pod.hypothetical"
"""Present if the peer is a pod that does not exist yet."""

PORT_NAME = {PORT: "pod.port-name", SOURCE_PORT: "pod.source-port-name"}
"""The name under which a hypothetical pod declares the flow's port."""

NAME = "name"
"""The name, such as an FQDN, of a peer whose address is only resolved at run time."""

API_SERVER = "kube-apiserver"
"""Present if the peer is a Kubernetes API server."""

UNRESOLVED = Has("unresolved")
"""True if unresolved references are assumed to allow the flow."""

EVERY: Selector = All()
NONE: Selector = Or(())
IPV4, IPV6 = Within(ADDRESS, ALL_ADDRESSES), Within(ADDRESS, ALL_IPV6)

DEFAULT_ALLOW = "default-allow"
"""The rule name for flows that are allowed because no policy applies."""


@dataclass(frozen=True)
class Match:
    """A rule ("gnp/name/ingress/0"), its action and the flows that it matches."""

    rule: str
    action: Action
    flows: Selector


@dataclass(frozen=True)
class Chain:
    """A first-match rule list. Unmatched flows are dropped if `drops`; otherwise they enter the next chain."""

    matches: tuple[Match, ...]
    drops: bool


def allowed_by_rule(chains: Iterable[Chain]) -> dict[str, Selector]:
    """Return the flows that each Allow rule and `DEFAULT_ALLOW` admit. Their union is the exact allowed set.

    An earlier Allow is not subtracted from a later one: both have to be corrected to close a flow that both match.
    """
    allowed: defaultdict[str, list[Selector]] = defaultdict(list)
    entering = EVERY
    for chain in chains:
        remaining, passed = EVERY, []
        for match in chain.matches:
            if match.action is Action.ALLOW:
                allowed[match.rule].append(all_of(match.flows, remaining, entering))
                continue
            if match.action is Action.PASS:
                passed.append(all_of(match.flows, remaining))
            remaining = all_of(remaining, none_of(match.flows))
        entering = all_of(entering, any_of(*passed, NONE if chain.drops else remaining))
    return {rule: any_of(*parts) for rule, parts in allowed.items()} | {DEFAULT_ALLOW: entering}


def all_of(*sets: Selector) -> Selector:
    """Return the intersection."""
    terms = [term for term in _flat(sets, And) if term != EVERY]
    return NONE if NONE in terms else both(*terms)


def any_of(*sets: Selector) -> Selector:
    """Return the union."""
    terms = tuple(_flat(sets, Or))
    return EVERY if EVERY in terms else terms[0] if len(terms) == 1 else Or(terms)


def none_of(*sets: Selector) -> Selector:
    """Return the complement of the union."""
    union = any_of(*sets)
    return constant(union == NONE) if union in (NONE, EVERY) else Not(union)


def _flat(sets: Iterable[Selector], group: type[And | Or]) -> Iterator[Selector]:
    for each in sets:
        yield from each.terms if isinstance(each, group) else (each,)


def constant(holds: object) -> Selector:
    """Match all flows if the argument is true, and none otherwise."""
    return EVERY if holds else NONE


def within(key: str, numbers: IntervalSet) -> Selector:
    """Match flows whose numeric attribute is in the set."""
    return Within(key, numbers) if numbers else NONE


def among(key: str, values: Iterable[int | IPv4Address]) -> Selector:
    """Match flows whose numeric attribute is one of the values."""
    return within(key, IntervalSet.of((int(each), int(each)) for each in values))


def over(*protocols: Protocol) -> Selector:
    """Match flows of these protocols."""
    return among(PROTOCOL, (each.number for each in protocols))


def labelled(labels: Mapping[str, str]) -> Selector:
    """Match flows whose peer is a pod with these labels."""
    return all_of(*(Equal(LABEL + key, value) for key, value in labels.items()))


def namespace_label(key: str) -> str:
    """Return the attribute of a namespace label. The API server sets one of them to the namespace's name."""
    return NAMESPACE if key == "kubernetes.io/metadata.name" else NAMESPACE_LABEL + key


def unresolved(action: Action) -> Selector:
    """Return the condition under which an unresolved reference matches in a rule with this action."""
    return Not(UNRESOLVED) if action is Action.DENY else UNRESOLVED


def own_port(name: str, pod: Endpoint, key: str = PORT) -> Selector:
    """Match flows on a named port of the selected pod."""
    return any_of(
        *(all_of(over(protocol), among(key, [port])) for port_name, protocol, port in pod.ports if port_name == name)
    )


def peer_port(name: str, peers: Iterable[Endpoint], key: str = PORT) -> Selector:
    """Match flows on a named port of the peer. A hypothetical pod can give the name to any port number."""
    declared = (
        (peer.address, protocol, port)
        for peer in peers
        for port_name, protocol, port in peer.ports
        if port_name == name
    )
    return any_of(sockets(declared, key), all_of(Equal(PORT_NAME[key], name), over(*WITH_PORTS)))


def sockets(peers: Iterable[tuple[IPv4Address, Protocol, int]], key: str = PORT) -> Selector:
    """Match flows with one of these combinations of peer address, protocol and port."""
    by_port: defaultdict[tuple[Protocol, int], list[IPv4Address]] = defaultdict(list)
    for address, protocol, port in peers:
        by_port[protocol, port].append(address)
    return any_of(
        *(
            all_of(over(protocol), among(key, [port]), among(ADDRESS, addresses))
            for (protocol, port), addresses in by_port.items()
        )
    )
