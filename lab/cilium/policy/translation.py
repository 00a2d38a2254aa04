"""Compile Cilium policies into per-pod rule chains, resolving selectors to IP addresses.

Deny rules take precedence over allow rules. Policies are otherwise unordered.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from ipaddress import IPv4Address, IPv4Network

from lab.cilium.policy.known import Known, NamedPorts
from lab.cilium.policy.model import Direction, Entity, Networks, PolicyRule, PolicySpec, Port
from lab.cilium.policy.selectors import Selector
from lab.cilium.state import RESERVED_LABELS, WORLD, Labels
from lab.policy.rules import Action, Chain, Match, PolicedPod, Rule

_WORLD = frozenset({"world", "world-ipv4"})


class Mode(str, Enum):
    """The agent's `enable-policy` setting."""

    DEFAULT = "default"
    """Default deny applies to a direction once a policy has rules for it."""

    ALWAYS = "always"
    """Default deny applies to all endpoints."""

    NEVER = "never"
    """Policies are not enforced."""


@dataclass(frozen=True)
class Settings:
    """The cilium-config settings that affect enforcement.

    Attributes:
        cluster: the name of the local cluster.
        nodes_by_address: CIDR rules also match nodes (`policy-cidr-match-mode: nodes`).
    """

    cluster: str
    mode: Mode = Mode.DEFAULT
    nodes_by_address: bool = False

    @classmethod
    def of(cls, cluster: str, settings: Mapping[str, str]) -> Settings:
        """Read cilium-config; audit mode disables enforcement. Raises ValueError for an invalid `enable-policy`."""
        mode = Mode(settings.get("enable-policy", "default"))
        audit_mode = settings.get("policy-audit-mode") == "true"
        by_address = "nodes" in settings.get("policy-cidr-match-mode", "").split(",")
        return cls(cluster, Mode.NEVER if audit_mode else mode, by_address)


@dataclass(frozen=True)
class LocalPod:
    """A local pod with its identity labels and host-side veth (`device`)."""

    address: IPv4Address
    labels: Labels
    device: str
    ports: NamedPorts = field(default_factory=dict)


@dataclass(frozen=True)
class _Addresses:
    """The resolved peers of a rule: `included` (None for all addresses) minus `excluded`."""

    within: frozenset[IPv4Network] | None
    without: frozenset[IPv4Network] = frozenset()


def translate(
    pods: Iterable[LocalPod], policies: Sequence[PolicySpec], known: Known, settings: Settings
) -> tuple[PolicedPod, ...]:
    """Return the rule chains of the pods on which policy is enforced."""
    if settings.mode is Mode.NEVER:
        return ()
    builder = _Writer(known, settings)
    compiled = []
    for pod in pods:
        selecting = [policy for policy in policies if policy.subject.matches(pod.labels)]
        ingress, egress = (builder.chain(pod, selecting, direction) for direction in Direction)
        if ingress is not None or egress is not None:
            compiled.append(PolicedPod(pod.device, pod.address, ingress, egress))
    return tuple(compiled)


class _Writer:
    """Builds rule chains, and caches resolved peers because pods with the same identity share rules."""

    def __init__(self, known: Known, settings: Settings) -> None:
        self._known = known
        self._settings = settings
        self._addresses: dict[PolicyRule, tuple[_Addresses, ...]] = {}

    def chain(self, pod: LocalPod, policies: Sequence[PolicySpec], direction: Direction) -> Chain | None:
        rules = [rule for policy in policies for rule in policy.rules if rule.direction is direction]
        default_deny = self._settings.mode is Mode.ALWAYS or any(direction in policy.isolates for policy in policies)
        if not default_deny and not rules:
            return None
        groups = [self._written(rule, pod) for rule in sorted(rules, key=lambda rule: not rule.deny)]
        return Chain(tuple(item for group in groups for item in group), Action.DROP if default_deny else Action.ACCEPT)

    def _written(self, rule: PolicyRule, pod: LocalPod) -> Iterator[Rule]:
        action = Action.DROP if rule.deny else Action.ACCEPT
        for addresses in self._peers(rule):
            for match in self._matches(rule, pod, addresses):
                yield Rule(action, match, rule.name)

    def _matches(self, rule: PolicyRule, pod: LocalPod, peers: _Addresses) -> Iterator[Match]:
        if rule.icmp_types is not None:
            for number in rule.icmp_types:
                yield Match(peers.within, peers.without, protocol="icmp", icmp_type=number)
        elif rule.ports is None:
            yield Match(peers.within, peers.without)
        else:
            for port in (port for port in rule.ports if port.name):
                yield from self._by_name(port, rule, pod, peers)
            for protocol, ranges in _by_protocol(port for port in rule.ports if not port.name).items():
                yield Match(peers.within, peers.without, protocol=protocol, ports=ranges)

    def _by_name(self, port: Port, rule: PolicyRule, pod: LocalPod, peers: _Addresses) -> Iterator[Match]:
        """Resolve a named port at the destination pod. Pods without that port do not match."""
        key = (port.name, port.protocol)
        if rule.direction is Direction.INGRESS:
            if (number := pod.ports.get(key)) is not None:
                yield Match(peers.within, peers.without, protocol=port.protocol, ports=((number, number),))
            return
        by_number: dict[int, set[IPv4Network]] = {}
        for address, ports in self._known.ports.items():
            network = IPv4Network(address)
            if key in ports and (peers.within is None or network in peers.within) and network not in peers.without:
                by_number.setdefault(ports[key], set()).add(network)
        for number, networks in sorted(by_number.items()):
            yield Match(frozenset(networks), protocol=port.protocol, ports=((number, number),))

    def _peers(self, rule: PolicyRule) -> tuple[_Addresses, ...]:
        if rule not in self._addresses:
            self._addresses[rule] = tuple(self._resolved(rule))
        return self._addresses[rule]

    def _resolved(self, rule: PolicyRule) -> Iterator[_Addresses]:
        if rule.peers is None or Entity("all") in rule.peers:
            yield _Addresses(None)
            return
        identified: set[IPv4Network] = set()
        for peer in rule.peers:
            match peer:
                case Selector():
                    identified |= self._known.selected(peer)
                    if peer.matches(RESERVED_LABELS[WORLD]):
                        yield _Addresses(None, self._known.addresses)
                case Entity(name) if name in _WORLD:
                    yield _Addresses(None, self._known.addresses)
                case Entity(name):
                    identified |= self._known.entity(name, self._settings.cluster)
                case Networks(network, excluded):
                    nodes = self._known.nodes if self._settings.nodes_by_address else frozenset()
                    identities = {address for address in self._known.addresses - nodes if address.subnet_of(network)}
                    yield _Addresses(frozenset({network}), frozenset({*excluded, *identities}))
        if identified:
            yield _Addresses(frozenset(identified))


def _by_protocol(ports: Iterable[Port]) -> dict[str, tuple[tuple[int, int], ...] | None]:
    """Group port ranges by protocol. None means all ports."""
    grouped: dict[str, tuple[tuple[int, int], ...] | None] = {}
    for port in ports:
        ranges = grouped.get(port.protocol, ())
        grouped[port.protocol] = None if ranges is None or port.first == 0 else (*ranges, (port.first, port.last))
    return grouped
