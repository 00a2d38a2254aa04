"""Compile Calico policies into per-pod rule chains, resolving selectors to IP addresses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from lab.calico.policy.objects import NetworkSet, Policy, PolicyRule, Port, Side, Tier, Verb
from lab.policy.rules import Action, Chain, Match, PolicedPod, Rule

_ACTIONS = {Verb.ALLOW: Action.ACCEPT, Verb.DENY: Action.DROP, Verb.PASS: Action.PASS}
_MOST_PORT = (1 << 16) - 1


@dataclass(frozen=True)
class Known:
    """An endpoint or network set that a rule's selector can match.

    Attributes:
        labels: including inherited labels.
        ports: (name, lowercase protocol, number) of each named port.
    """

    nets: tuple[IPv4Network, ...]
    labels: Mapping[str, str]
    ports: tuple[tuple[str, str, int], ...] = ()


@dataclass(frozen=True)
class LocalPod:
    """A pod of the local cluster. `device` is its host-side veth."""

    node: str
    device: str
    address: IPv4Address
    known: Known


class Translation:
    """Compiles the policies of one cluster against its tiers, local and remote endpoints, and network sets."""

    def __init__(self, tiers: Mapping[str, Tier], policies: Iterable[Policy], known: Sequence[Known]) -> None:
        self._known = known
        self._chosen: dict[int, frozenset[IPv4Network]] = {}
        by_tier: dict[str, list[Policy]] = {}
        for policy in policies:
            by_tier.setdefault(policy.tier, []).append(policy)
        # An undefined tier sorts last and drops unmatched traffic.
        used_tiers = [tiers.get(name) or Tier(name, float("inf")) for name in by_tier]
        self._tiers = [
            (tier, sorted(by_tier[tier.name], key=lambda policy: (policy.place, policy.path)))
            for tier in sorted(used_tiers, key=lambda tier: (tier.name not in tiers, tier.order, tier.name))
        ]

    def pod(self, pod: LocalPod) -> PolicedPod:
        """Return the ingress and egress chains of a pod."""
        selecting = [
            (tier, [policy for policy in policies if policy.selects(pod.known.labels)])
            for tier, policies in self._tiers
        ]
        ingress = [(tier, [(policy.path, policy.ingress) for policy in policies]) for tier, policies in selecting]
        egress = [(tier, [(policy.path, policy.egress) for policy in policies]) for tier, policies in selecting]
        return PolicedPod(pod.device, pod.address, self._chain(pod, ingress), self._chain(pod, egress, outwards=True))

    def _chain(
        self,
        pod: LocalPod,
        tiers: list[tuple[Tier, list[tuple[str, tuple[PolicyRule, ...] | None]]]],
        *,
        outwards: bool = False,
    ) -> Chain | None:
        chain: Chain | None = None
        for tier, policies in reversed(tiers):
            applicable = [(path, rules) for path, rules in policies if rules is not None]
            if not applicable:
                continue
            direction = "egress" if outwards else "ingress"
            rules = tuple(
                Rule(_ACTIONS[rule.verb], match, f"{path}/{direction}/{index}")
                for path, policy_rules in applicable
                for index, rule in enumerate(policy_rules)
                if rule.verb is not Verb.LOG
                for match in self._matches(rule, pod, outwards=outwards)
            )
            chain = Chain(rules, Action.DROP if tier.drops else Action.PASS, chain)
        return chain

    def _matches(self, rule: PolicyRule, pod: LocalPod, *, outwards: bool) -> Iterator[Match]:
        """Yield the packet matches of a rule, or none if its local entity does not match the pod."""
        local, remote = (rule.source, rule.target) if outwards else (rule.target, rule.source)
        if not _is_about(local, pod):
            return
        peers = self._peers(remote)
        excluded = remote.not_nets | (self._all_of(remote.not_known) if remote.not_known else frozenset())
        source_ports = _numbers(rule.source.ports) if rule.source.ports is not None else None
        if rule.source.not_ports:
            allowed = _complement(_numbers(rule.source.not_ports))
            source_ports = allowed if source_ports is None else _common(source_ports, allowed)
        not_ports = _numbers(rule.target.not_ports)
        kind, code = rule.icmp

        def match(
            ports: tuple[tuple[int, int], ...] | None, peers: frozenset[IPv4Network] | None, protocol: str | None
        ) -> Match:
            return Match(
                peers=peers,
                not_peers=excluded,
                protocol=protocol,
                not_protocol=rule.not_protocol,
                ports=ports,
                not_ports=not_ports,
                source_ports=source_ports,
                icmp_type=kind,
                icmp_code=code,
            )

        if rule.target.ports is None:
            yield match(None, peers, rule.protocol)
            return
        if numbers := _numbers(rule.target.ports):
            yield match(numbers, peers, rule.protocol)
        names = {port for port in rule.target.ports if isinstance(port, str)}
        if names and outwards:
            for (protocol, number), nets in self._named(names, remote).items():
                if rule.protocol in (None, protocol):
                    yield match(((number, number),), _both(nets, peers), protocol)
        elif names:
            for name, protocol, number in pod.known.ports:
                if name in names and rule.protocol in (None, protocol):
                    yield match(((number, number),), peers, protocol)

    def _peers(self, entity: Side) -> frozenset[IPv4Network] | None:
        return entity.nets if entity.known is None else _both(self._all_of(entity.known), entity.nets)

    def _all_of(self, term: object) -> frozenset[IPv4Network]:
        """Return the CIDRs that a predicate selects, cached per predicate."""
        if id(term) not in self._chosen:
            assert callable(term)
            self._chosen[id(term)] = frozenset(net for item in self._known if term(item.labels) for net in item.nets)
        return self._chosen[id(term)]

    def _named(self, names: set[str], entity: Side) -> dict[tuple[str, int], frozenset[IPv4Network]]:
        """Resolve named ports to the addresses that expose them, by (protocol, port)."""
        by_port: dict[tuple[str, int], frozenset[IPv4Network]] = {}
        for endpoint in self._known:
            if entity.known is None or entity.known(endpoint.labels):
                for name, protocol, number in endpoint.ports:
                    if name in names:
                        key = (protocol, number)
                        by_port[key] = by_port.get(key, frozenset()) | frozenset(endpoint.nets)
        return by_port


def known_set(network_set: NetworkSet, namespace_labels: Mapping[str, str]) -> Known:
    """Return a network set as selectors see it, with the labels inherited from its namespace."""
    return Known(network_set.nets, {**namespace_labels, **network_set.labels})


def _is_about(entity: Side, pod: LocalPod) -> bool:
    labels = pod.known.labels
    return (
        (entity.known is None or entity.known(labels))
        and not (entity.not_known is not None and entity.not_known(labels))
        and (entity.nets is None or any(pod.address in net for net in entity.nets))
        and not any(pod.address in net for net in entity.not_nets)
    )


def _both(a: frozenset[IPv4Network] | None, b: frozenset[IPv4Network] | None) -> frozenset[IPv4Network] | None:
    """Intersect two CIDR sets, where None means all addresses."""
    if a is None or b is None:
        return b if a is None else a
    return frozenset(
        inner for left in a for right in b for inner, outer in ((left, right), (right, left)) if inner.subnet_of(outer)
    )


def _numbers(ports: Iterable[Port] | None) -> tuple[tuple[int, int], ...]:
    return tuple(port for port in ports or () if not isinstance(port, str))


def _complement(ranges: tuple[tuple[int, int], ...]) -> tuple[tuple[int, int], ...]:
    gaps, begin = [], 0
    for first, last in sorted(ranges):
        if begin < first:
            gaps.append((begin, first - 1))
        begin = max(begin, last + 1)
    return (*gaps, (begin, _MOST_PORT)) if begin <= _MOST_PORT else tuple(gaps)


def _common(left: tuple[tuple[int, int], ...], right: tuple[tuple[int, int], ...]) -> tuple[tuple[int, int], ...]:
    return tuple((max(a, c), min(b, d)) for a, b in left for c, d in right if max(a, c) <= min(b, d))
