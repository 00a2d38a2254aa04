"""Model the unordered, additive policy rules that Kubernetes and Cilium have in common.

The rules of all policies that select a pod are combined. Deny rules take precedence over allow rules. Unmatched traffic
is denied if any policy isolates the pod.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_network
from typing import TypeAlias

from analysis.policy.identity import Identities
from analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Policy, Protocol
from analysis.policy.selectors.label_selector import Operator, Selector, matches

LAST_PORT = 65535
WITH_PORTS = (Protocol.TCP, Protocol.UDP, Protocol.SCTP)


@dataclass(frozen=True)
class Block:
    """A CIDR with optional exceptions."""

    network: IPv4Network | IPv6Network
    excepted: tuple[IPv4Network | IPv6Network, ...] = ()

    def holds(self, address: IPv4Address) -> bool:
        """Return whether the address is in the CIDR and in no exception."""
        return address in self.network and not any(address in each for each in self.excepted)


@dataclass(frozen=True)
class Peers:
    """The peers of a rule: the union of its selectors and IP blocks.

    Attributes:
        unknown: comma-separated fields that can only be resolved at run time, such as "toFQDNs".
        domains: the DNS names and patterns in those fields.
    """

    selectors: tuple[Selector, ...] = ()
    blocks: tuple[Block, ...] = ()
    unknown: str = ""
    domains: tuple[str, ...] = ()


@dataclass(frozen=True)
class PortSpan:
    """An inclusive port range or a named port of the destination. For ICMP, a range of message types."""

    protocol: Protocol
    first: int = 0
    last: int = LAST_PORT
    name: str = ""

    def covers(self, flow: Flow) -> bool:
        """Return whether the flow's protocol and destination port match."""
        if flow.protocol is not self.protocol:
            return False
        if self.name:
            return (self.name, flow.protocol, flow.port) in flow.target.ports
        return self.first <= (flow.icmp_type if flow.protocol is Protocol.ICMP else flow.port) <= self.last


@dataclass(frozen=True)
class Rule:
    """An allow or deny rule.

    Attributes:
        path: identifier, such as "knp/web/allow-front/ingress/0".
        peers: None matches any peer.
        ports: None matches any port and protocol, including ICMP.
        layer_7: allowed traffic is also subject to L7 rules.
        hollow: the `DeadRule.reason` if the rule is syntactically empty, else "".
    """

    path: str
    direction: Direction
    deny: bool
    peers: Peers | None
    ports: tuple[PortSpan, ...] | None
    layer_7: bool = False
    hollow: str = ""


@dataclass(frozen=True)
class Unit:
    """A parsed policy `spec`, or one entry of `specs`.

    Attributes:
        path: identifier, such as "knp/web/allow-front".
        subject: the pod selector, including the implicit cluster and namespace requirements.
        isolates: the directions in which the selected pods are in default deny.
    """

    policy: Policy
    path: str
    subject: Selector
    rules: tuple[Rule, ...]
    isolates: frozenset[Direction]


@dataclass(frozen=True)
class Standing:
    """The combined rules that apply to one pod in one direction."""

    isolated: bool = False
    denials: tuple[Rule, ...] = ()
    allowances: tuple[Rule, ...] = ()


@dataclass
class UnitIndex:
    """Policy specs, indexed by the rarest label that their pod selector requires."""

    units: tuple[Unit, ...]
    identities: Identities
    _anchored: dict[tuple[str, str], list[int]] = field(default_factory=dict)
    _loose: list[int] = field(default_factory=list)
    _standings: dict[int, tuple[Endpoint, Mapping[Direction, Standing]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        frequency = Counter(pair for spec in self.units for pairs in _needed(spec.subject) for pair in pairs)
        for index, spec in enumerate(self.units):
            rarest = min(_needed(spec.subject), key=lambda pairs: sum(map(frequency.__getitem__, pairs)), default=None)
            if rarest is None:
                self._loose.append(index)
            for pair in rarest or ():
                self._anchored.setdefault(pair, []).append(index)

    def of(self, pod: Endpoint) -> tuple[Unit, ...]:
        """Return the specs that select a pod, in input order."""
        labels = self.identities.of_pod(pod)
        candidates = {index for pair in labels.items() for index in self._anchored.get(pair, ())}
        return tuple(
            self.units[index]
            for index in sorted(candidates.union(self._loose))
            if matches(self.units[index].subject, labels)
        )

    def standing(self, pod: Endpoint, direction: Direction) -> Standing:
        """Return the combined rules of all specs that select a pod."""
        cached = self._standings.get(id(pod))
        if cached is None or cached[0] is not pod:
            specs = self.of(pod)
            cached = self._standings[id(pod)] = (pod, {each: _standing(specs, each) for each in Direction})
        return cached[1][direction]


@dataclass(frozen=True)
class Matcher:
    """Matches rules against flows.

    Attributes:
        blocks_mean_pods: IP blocks match pod IPs.
        blocks_mean_nodes: IP blocks match node IPs.
    """

    identities: Identities
    blocks_mean_pods: bool
    blocks_mean_nodes: bool

    def first(self, rules: Iterable[Rule], flow: Flow, direction: Direction) -> Rule | None:
        """Return the first rule that matches the flow."""
        peer, subject = (flow.source, flow.target) if direction is Direction.INGRESS else (flow.target, flow.source)
        labels = self.identities.of(peer, subject)
        for rule in rules:
            if rule.ports is not None and not _covers(rule.ports, flow):
                continue
            if rule.peers is None or self._means(rule.peers, peer, labels):
                return rule
        return None

    def perhaps(self, rules: Iterable[Rule], flow: Flow, direction: Direction) -> Rule | None:
        """Return the first rule that may match through a peer resolved at run time. Such peers are never pods."""
        peer = flow.source if direction is Direction.INGRESS else flow.target
        if peer.kind is EndpointKind.POD:
            return None
        unresolved = (rule for rule in rules if rule.peers is not None and rule.peers.unknown)
        return next((rule for rule in unresolved if rule.ports is None or _covers(rule.ports, flow)), None)

    def _means(self, peers: Peers, peer: Endpoint, labels: Mapping[str, str]) -> bool:
        if any(matches(selector, labels) for selector in peers.selectors):
            return True
        return self._by_address(peer) and any(block.holds(peer.address) for block in peers.blocks)

    def _by_address(self, peer: Endpoint) -> bool:
        if peer.kind is EndpointKind.POD:
            return self.blocks_mean_pods
        return peer.kind is EndpointKind.EXTERNAL or self.blocks_mean_nodes


Refusals: TypeAlias = tuple[tuple[Policy, str], ...]
"""Invalid policies, each with its error message. They are not evaluated."""


def read_units(
    policies: Iterable[Policy], parse: Callable[[Policy], Iterable[Unit]]
) -> tuple[tuple[Unit, ...], Refusals]:
    """Parse each policy and return (specs, invalid policies)."""
    specs: list[Unit] = []
    invalid: list[tuple[Policy, str]] = []
    for policy in policies:
        try:
            specs += tuple(parse(policy))
        except KeyError as error:
            invalid.append((policy, f"required field {error} is missing"))
        except (ValueError, TypeError, AttributeError) as error:
            invalid.append((policy, str(error)))
    return tuple(specs), tuple(invalid)


@lru_cache(maxsize=4096)
def network(text: str) -> IPv4Network | IPv6Network:
    """Parse a CIDR or an IP address, ignoring host bits as the engines do."""
    return ip_network(text, strict=False)


def span(protocol: Protocol, port: object, end: object = None) -> PortSpan:
    """Parse a rule's `port` (number or name) and `endPort`. None and 0 match all ports."""
    text = "" if port is None else str(port)
    if text in ("", "0"):
        return PortSpan(protocol)
    if not text.isdecimal():
        return PortSpan(protocol, name=text)
    first = int(text)
    return PortSpan(protocol, first, int(str(end)) if end else first)


def _covers(ports: Iterable[PortSpan], flow: Flow) -> bool:
    return any(port.covers(flow) for port in ports)


def _needed(subject: Selector) -> list[list[tuple[str, str]]]:
    """Return the accepted (key, value) pairs of each `In` requirement."""
    return [
        [(requirement.key, value) for value in requirement.values]
        for requirement in subject
        if requirement.operator is Operator.IN
    ]


def _standing(specs: Iterable[Unit], direction: Direction) -> Standing:
    specs = tuple(specs)
    rules = [rule for spec in specs for rule in spec.rules if rule.direction is direction]
    return Standing(
        isolated=any(direction in spec.isolates for spec in specs),
        denials=tuple(rule for rule in rules if rule.deny),
        allowances=tuple(rule for rule in rules if not rule.deny),
    )
