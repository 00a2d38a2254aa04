"""Represent sets of flows symbolically, as conditions on the peer and on the first packet."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from meshproof.analysis.policy.additive import PORT_PROTOCOLS
from meshproof.analysis.policy.calico.rules import CalicoAction
from meshproof.analysis.policy.model import Endpoint, Protocol
from meshproof.analysis.policy.selectors.syntax import All, And, Equal, Has, In, Not, Or, Selector, Within, conjoin
from meshproof.analysis.policy.sets import ALL_IPV4, ALL_IPV6, IntervalSet, address_number
from meshproof.model.cidr import IpAddress
from meshproof.model.formatting import grouped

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

TIE = Has("tie")
"""True if policies with the same order are assumed to be sorted so that the flow is allowed."""

ALL_FLOWS: Selector = All()
NO_FLOWS: Selector = Or(())
IPV4, IPV6 = Within(ADDRESS, ALL_IPV4), Within(ADDRESS, ALL_IPV6)

DEFAULT_ALLOW = "default-allow"
"""The rule name for flows that are allowed because no policy applies."""


@dataclass(frozen=True)
class RuleMatch:
    """A rule ("gnp/name/ingress/0"), its action and the flows that it matches."""

    rule: str
    action: CalicoAction
    flows: Selector


@dataclass(frozen=True)
class RuleChain:
    """A first-match rule list. Unmatched flows are dropped if `drops`; otherwise they enter the next chain."""

    matches: tuple[RuleMatch, ...]
    drops: bool


def allowed_by_rule(chains: Iterable[RuleChain]) -> dict[str, Selector]:
    """Map each Allow rule's name, and `DEFAULT_ALLOW`, to the flows that it admits. No other flow is allowed.

    An earlier Allow is not subtracted from a later one: both have to be corrected to close a flow that both match.
    """
    allowed: defaultdict[str, list[Selector]] = defaultdict(list)
    entering = ALL_FLOWS
    for chain in chains:
        remaining, passed = ALL_FLOWS, []
        for match in chain.matches:
            if match.action is CalicoAction.ALLOW:
                allowed[match.rule].append(all_of(match.flows, remaining, entering))
                continue
            if match.action is CalicoAction.PASS:
                passed.append(all_of(match.flows, remaining))
            remaining = all_of(remaining, none_of(match.flows))
        entering = all_of(entering, any_of(*passed, NO_FLOWS if chain.drops else remaining))
    return {rule: any_of(*parts) for rule, parts in allowed.items()} | {DEFAULT_ALLOW: entering}


def all_of(*sets: Selector) -> Selector:
    """Return the intersection of sets of flows."""
    terms = [term for term in _flat(sets, And) if term != ALL_FLOWS]
    return NO_FLOWS if NO_FLOWS in terms else conjoin(*terms)


def any_of(*sets: Selector) -> Selector:
    """Return the union of sets of flows."""
    terms = tuple(_flat(sets, Or))
    return ALL_FLOWS if ALL_FLOWS in terms else terms[0] if len(terms) == 1 else Or(terms)


def none_of(*sets: Selector) -> Selector:
    """Return the flows that are in none of the sets."""
    union = any_of(*sets)
    return constant(union == NO_FLOWS) if union in (NO_FLOWS, ALL_FLOWS) else Not(union)


def _flat(sets: Iterable[Selector], group: type[And | Or]) -> Iterator[Selector]:
    for flow_set in sets:
        yield from flow_set.terms if isinstance(flow_set, group) else (flow_set,)


def constant(holds: object) -> Selector:
    """Match all flows if the argument is true, and none otherwise."""
    return ALL_FLOWS if holds else NO_FLOWS


def within(key: str, numbers: IntervalSet) -> Selector:
    """Match flows whose numeric attribute is in the set."""
    return Within(key, numbers) if numbers else NO_FLOWS


def among(key: str, values: Iterable[int | IpAddress]) -> Selector:
    """Match flows whose numeric attribute is one of the values."""
    numbers = (value if isinstance(value, int) else address_number(value) for value in values)
    return within(key, IntervalSet.of((number, number) for number in numbers))


def with_protocol(*protocols: Protocol) -> Selector:
    """Match flows of these protocols."""
    return among(PROTOCOL, (protocol.number for protocol in protocols))


def with_labels(labels: Mapping[str, str]) -> Selector:
    """Match flows whose peer is a pod with these labels."""
    return all_of(*(Equal(LABEL + key, value) for key, value in labels.items()))


def with_names(names: Iterable[str]) -> Selector:
    """Match flows whose peer is known by one of these DNS names or patterns."""
    return In(NAME, frozenset(name.lower().removesuffix(".") for name in names))


def namespace_label(key: str) -> str:
    """Return the key under which conditions on flows test a label of the peer's namespace.

    For `kubernetes.io/metadata.name` that is `NAMESPACE`, because the API server sets it to the namespace's name.
    """
    return NAMESPACE if key == "kubernetes.io/metadata.name" else NAMESPACE_LABEL + key


def unresolved(action: CalicoAction) -> Selector:
    """Return the flows matched by a rule whose peer, such as an unknown Service, cannot be resolved to addresses.

    The result depends on the free variable `UNRESOLVED`. If that is true (the most permissive case), a Deny rule
    matches no flow and any other rule matches all. If it is false, it is the reverse.
    """
    return Not(UNRESOLVED) if action is CalicoAction.DENY else UNRESOLVED


def own_port(name: str, pod: Endpoint, key: str = PORT) -> Selector:
    """Match flows on a named container port of `pod`, the pod to which the policy applies."""
    return any_of(
        *(
            all_of(with_protocol(protocol), among(key, [port]))
            for port_name, protocol, port in pod.ports
            if port_name == name
        )
    )


def peer_port(name: str, peers: Iterable[Endpoint], key: str = PORT) -> Selector:
    """Match flows on a named port of the peer. A peer pod that does not exist yet may give any port that name."""
    declared = (
        (address, protocol, port)
        for peer in peers
        for address in peer.addresses
        for port_name, protocol, port in peer.ports
        if port_name == name
    )
    return any_of(sockets(declared, key), all_of(Equal(PORT_NAME[key], name), with_protocol(*PORT_PROTOCOLS)))


def sockets(peers: Iterable[tuple[IpAddress, Protocol, int]], key: str = PORT) -> Selector:
    """Match flows with one of these combinations of peer address, protocol and port."""
    by_port = grouped(((protocol, port), address) for address, protocol, port in peers)
    return any_of(
        *(
            all_of(with_protocol(protocol), among(key, [port]), among(ADDRESS, addresses))
            for (protocol, port), addresses in by_port.items()
        )
    )
