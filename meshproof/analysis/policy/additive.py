"""Model the unordered, additive policy rules that Kubernetes and Cilium have in common.

The rules of all policies that select a pod are combined. Deny rules take precedence over allow rules. Unmatched traffic
is denied if any policy isolates the pod.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network

from meshproof.analysis.policy.identity import Identities
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Policy, Protocol
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, Selector, matches
from meshproof.analysis.policy.sets import LAST_PORT, IntervalSet, dual_stack_set
from meshproof.model.cidr import IpAddress

PORT_PROTOCOLS = (Protocol.TCP, Protocol.UDP, Protocol.SCTP)


@dataclass(frozen=True)
class IpBlock:
    """A CIDR with optional exceptions."""

    cidr: IPv4Network | IPv6Network
    exceptions: tuple[IPv4Network | IPv6Network, ...] = ()

    def contains(self, address: IpAddress) -> bool:
        """Return whether the address is in the CIDR and in no exception."""
        return address in self.cidr and not any(address in exception for exception in self.exceptions)


@dataclass(frozen=True)
class RulePeers:
    """The peers of a rule: the union of its selectors and IP blocks.

    Attributes:
        unresolved: comma-separated fields that can only be resolved at run time, such as "toFQDNs".
        domains: the DNS names and patterns in those fields.
    """

    selectors: tuple[Selector, ...] = ()
    blocks: tuple[IpBlock, ...] = ()
    unresolved: str = ""
    domains: tuple[str, ...] = ()

    @property
    def addresses(self) -> IntervalSet:
        """The addresses in the blocks, without their exceptions."""
        blocks = (dual_stack_set([block.cidr]) - dual_stack_set(block.exceptions) for block in self.blocks)
        return IntervalSet.of(interval for block in blocks for interval in block.intervals)


@dataclass(frozen=True)
class PortMatch:
    """An inclusive port range or a named port of the destination. For ICMP, a range of message types."""

    protocol: Protocol
    first: int = 0
    last: int = LAST_PORT
    name: str = ""

    def covers(self, flow: Flow) -> bool:
        """Return whether the flow's protocol and destination port are in this range, or are this named port."""
        if flow.protocol is not self.protocol:
            return False
        if self.name:
            return (self.name, flow.protocol, flow.port) in flow.target.ports
        number = flow.icmp_type if flow.protocol in (Protocol.ICMP, Protocol.ICMPV6) else flow.port
        return self.first <= number <= self.last


@dataclass(frozen=True)
class AdditiveRule:
    """An allow or deny rule.

    Attributes:
        path: identifier, such as "knp/web/allow-front/ingress/0".
        peers: None matches any peer.
        ports: None matches any port and protocol, including ICMP.
        layer_7: allowed traffic is also subject to L7 rules.
        empty_reason: the `DeadRule.reason` if the rule is syntactically empty, else "".
        passes: a Pass rule of the Admin or Baseline tier, which neither allows nor denies.
    """

    path: str
    direction: Direction
    deny: bool
    peers: RulePeers | None
    ports: tuple[PortMatch, ...] | None
    layer_7: bool = False
    empty_reason: str = ""
    passes: bool = False


@dataclass(frozen=True)
class ParsedSpec:
    """A parsed policy `spec`, or one entry of `specs`.

    Attributes:
        path: identifier, such as "knp/web/allow-front".
        subject: the pod selector, including the implicit cluster and namespace requirements.
        isolates: the directions in which the selected pods are in default deny.
        tier: "Admin" or "Baseline" for the kinds that are ordered by `priority`, else "".
    """

    policy: Policy
    path: str
    subject: Selector
    rules: tuple[AdditiveRule, ...]
    isolates: frozenset[Direction]
    tier: str = ""
    priority: int = 0


@dataclass(frozen=True)
class EffectiveRules:
    """The combined rules that apply to one pod in one direction."""

    isolated_by: tuple[str, ...] = ()
    deny_rules: tuple[AdditiveRule, ...] = ()
    allow_rules: tuple[AdditiveRule, ...] = ()


@dataclass
class SpecIndex:
    """An index of Kubernetes or Cilium policy specs that finds those which select a pod."""

    specs: tuple[ParsedSpec, ...]
    identities: Identities
    _by_label: dict[tuple[str, str], list[int]] = field(default_factory=dict)
    _unindexed: list[int] = field(default_factory=list)
    _cache: dict[int, tuple[Endpoint, Mapping[Direction, EffectiveRules]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        frequency = Counter(pair for spec in self.specs for pairs in _required_labels(spec.subject) for pair in pairs)
        for index, spec in enumerate(self.specs):
            rarest = min(
                _required_labels(spec.subject), key=lambda pairs: sum(map(frequency.__getitem__, pairs)), default=None
            )
            if rarest is None:
                self._unindexed.append(index)
            for pair in rarest or ():
                self._by_label.setdefault(pair, []).append(index)

    def specs_for(self, pod: Endpoint) -> tuple[ParsedSpec, ...]:
        """Return the specs that select a pod, in input order."""
        labels = self.identities.pod_labels(pod)
        candidates = {index for pair in labels.items() for index in self._by_label.get(pair, ())}
        return tuple(
            self.specs[index]
            for index in sorted(candidates.union(self._unindexed))
            if matches(self.specs[index].subject, labels)
        )

    def effective_rules(self, pod: Endpoint, direction: Direction) -> EffectiveRules:
        """Return the combined rules of all specs that select a pod."""
        cached = self._cache.get(id(pod))
        if cached is None or cached[0] is not pod:
            specs = self.specs_for(pod)
            cached = self._cache[id(pod)] = (
                pod,
                {direction: _combine_rules(specs, direction) for direction in Direction},
            )
        return cached[1][direction]


@dataclass(frozen=True)
class RuleMatcher:
    """Matches the rules of Kubernetes or Cilium network policies against flows.

    Attributes:
        cidrs_match_pods: IP blocks match pod IPs.
        cidrs_match_nodes: IP blocks match node IPs.
    """

    identities: Identities
    cidrs_match_pods: bool
    cidrs_match_nodes: bool

    def first_match(self, rules: Iterable[AdditiveRule], flow: Flow, direction: Direction) -> AdditiveRule | None:
        """Return the first rule that matches the flow."""
        peer, subject = (flow.source, flow.target) if direction is Direction.INGRESS else (flow.target, flow.source)
        labels = self.identities.peer_labels(peer, subject, flow.family)
        for rule in rules:
            if rule.ports is not None and not _covers(rule.ports, flow):
                continue
            if rule.peers is None or self._matches_peer(rule.peers, flow, peer, subject, labels):
                return rule
        return None

    def first_unresolved(self, rules: Iterable[AdditiveRule], flow: Flow, direction: Direction) -> AdditiveRule | None:
        """Return the first rule for the flow's port whose peers are known only at run time, such as `toFQDNs`.

        Return None if there is no such rule, or if the flow's peer is a pod.
        """
        peer = flow.source if direction is Direction.INGRESS else flow.target
        if peer.kind is EndpointKind.POD:
            return None
        unresolved = (rule for rule in rules if rule.peers is not None and rule.peers.unresolved)
        return next((rule for rule in unresolved if rule.ports is None or _covers(rule.ports, flow)), None)

    def _matches_peer(
        self, peers: RulePeers, flow: Flow, peer: Endpoint, subject: Endpoint, labels: Mapping[str, str]
    ) -> bool:
        if any(matches(selector, labels) for selector in peers.selectors):
            return True
        by_kind = self.cidrs_match_pods if peer.kind is EndpointKind.POD else self.cidrs_match_nodes
        by_address = by_kind or self.identities.is_external(peer, subject)
        return by_address and any(block.contains(flow.address_of(peer)) for block in peers.blocks)


type InvalidPolicies = tuple[tuple[Policy, str], ...]
"""Invalid policies, each with its error message. They are not evaluated."""


def parse_specs[Spec](
    policies: Iterable[Policy], parse: Callable[[Policy], Iterable[Spec]]
) -> tuple[tuple[Spec, ...], InvalidPolicies]:
    """Parse each policy with `parse`; return (all parsed specs, (policy, error message) for each invalid policy)."""
    specs: list[Spec] = []
    invalid: list[tuple[Policy, str]] = []
    for policy in policies:
        try:
            specs += tuple(parse(policy))
        except KeyError as error:
            invalid.append((policy, f"required field {error} is missing"))
        except (ValueError, TypeError, AttributeError) as error:
            invalid.append((policy, str(error)))
    return tuple(specs), tuple(invalid)


def parse_port(protocol: Protocol, port: object, end: object = None) -> PortMatch:
    """Parse a rule's `port` (number or name) and `endPort`. None and 0 match all ports."""
    text = "" if port is None else str(port)
    if text in ("", "0"):
        return PortMatch(protocol)
    if not text.isdecimal():
        return PortMatch(protocol, name=text)
    first = int(text)
    return PortMatch(protocol, first, int(str(end)) if end else first)


def _covers(ports: Iterable[PortMatch], flow: Flow) -> bool:
    return any(port.covers(flow) for port in ports)


def _required_labels(subject: Selector) -> list[list[tuple[str, str]]]:
    """Return, for each `In` requirement of a label selector, the (key, value) pairs that satisfy it."""
    return [
        [(requirement.key, value) for value in requirement.values]
        for requirement in subject
        if requirement.operator is LabelOperator.IN
    ]


def _combine_rules(specs: Iterable[ParsedSpec], direction: Direction) -> EffectiveRules:
    specs = tuple(specs)
    rules = [rule for spec in specs for rule in spec.rules if rule.direction is direction]
    return EffectiveRules(
        isolated_by=tuple(spec.path for spec in specs if direction in spec.isolates),
        deny_rules=tuple(rule for rule in rules if rule.deny),
        allow_rules=tuple(rule for rule in rules if not rule.deny),
    )
