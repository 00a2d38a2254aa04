"""Compile Calico policies into per-pod rule chains, resolving selectors to IP addresses."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.calico.policy.objects import (
    FelixEntityRule,
    FelixNetworkSet,
    FelixPolicy,
    FelixRule,
    FelixTier,
    PortSpec,
    RuleAction,
)
from meshproof.lab.policy.table import FilterAction, FilterChain, FilterRule, PacketMatch, PodRules

_ACTIONS = {
    RuleAction.ALLOW: FilterAction.ACCEPT,
    RuleAction.DENY: FilterAction.DROP,
    RuleAction.PASS: FilterAction.PASS,
}
_MAX_PORT = (1 << 16) - 1


@dataclass(frozen=True)
class Selectable:
    """An endpoint or network set that a rule's selector can match.

    Attributes:
        labels: its own labels and the inherited ones.
        ports: (name, lowercase protocol, number) of each named port.
    """

    nets: tuple[IPv4Network, ...]
    labels: Mapping[str, str]
    ports: tuple[tuple[str, str, int], ...] = ()


@dataclass(frozen=True)
class WorkloadEndpoint:
    """A pod of the local cluster. `device` is its host-side veth."""

    node: str
    device: str
    address: IPv4Address
    selectable: Selectable


class PolicyCompiler:
    """Compiles the policies of one cluster against its tiers, local and remote endpoints, and network sets."""

    def __init__(
        self, tiers: Mapping[str, FelixTier], policies: Iterable[FelixPolicy], selectables: Sequence[Selectable]
    ) -> None:
        self._selectables = selectables
        self._selector_cache: dict[int, frozenset[IPv4Network]] = {}
        by_tier: dict[str, list[FelixPolicy]] = {}
        for policy in policies:
            by_tier.setdefault(policy.tier, []).append(policy)
        # An undefined tier sorts last and drops unmatched traffic.
        used_tiers = [tiers.get(name) or FelixTier(name, float("inf")) for name in by_tier]
        self._tiers = [
            (tier, sorted(by_tier[tier.name], key=lambda policy: (policy.sort_key, policy.path)))
            for tier in sorted(used_tiers, key=lambda tier: (tier.name not in tiers, tier.order, tier.name))
        ]

    def compile_pod(self, pod: WorkloadEndpoint) -> PodRules:
        """Return the ingress and egress chains of a pod."""
        selecting = [
            (tier, [policy for policy in policies if policy.selects(pod.selectable.labels)])
            for tier, policies in self._tiers
        ]
        ingress = [(tier, [(policy.path, policy.ingress) for policy in policies]) for tier, policies in selecting]
        egress = [(tier, [(policy.path, policy.egress) for policy in policies]) for tier, policies in selecting]
        return PodRules(pod.device, pod.address, self._chain(pod, ingress), self._chain(pod, egress, egress=True))

    def _chain(
        self,
        pod: WorkloadEndpoint,
        tiers: list[tuple[FelixTier, list[tuple[str, tuple[FelixRule, ...] | None]]]],
        *,
        egress: bool = False,
    ) -> FilterChain | None:
        chain: FilterChain | None = None
        for tier, policies in reversed(tiers):
            applicable = [(path, rules) for path, rules in policies if rules is not None]
            if not applicable:
                continue
            direction = "egress" if egress else "ingress"
            rules = tuple(
                FilterRule(_ACTIONS[rule.action], match, f"{path}/{direction}/{index}")
                for path, policy_rules in applicable
                for index, rule in enumerate(policy_rules)
                if rule.action is not RuleAction.LOG
                for match in self._matches(rule, pod, egress=egress)
            )
            chain = FilterChain(rules, FilterAction.DROP if tier.drops else FilterAction.PASS, chain)
        return chain

    def _matches(self, rule: FelixRule, pod: WorkloadEndpoint, *, egress: bool) -> Iterator[PacketMatch]:
        """Yield the packet matches that implement a policy rule for a pod, in the egress or else the ingress direction.

        Yield nothing if the pod does not match the rule's source (for egress) or destination (for ingress).
        """
        local, remote = (rule.source, rule.target) if egress else (rule.target, rule.source)
        if not _matches_pod(local, pod):
            return
        peers = self._peers(remote)
        excluded = remote.not_nets | (self._select_nets(remote.not_selector) if remote.not_selector else frozenset())
        source_ports = _source_ports(rule.source)
        not_ports = _numeric_ports(rule.target.not_ports)
        kind, code = rule.icmp
        match = partial(
            PacketMatch,
            not_peers=excluded,
            not_protocol=rule.not_protocol,
            not_ports=not_ports,
            source_ports=source_ports,
            icmp_type=kind,
            icmp_code=code,
        )
        if rule.target.ports is None:
            yield match(peers, protocol=rule.protocol)
            return
        if numbers := _numeric_ports(rule.target.ports):
            yield match(peers, protocol=rule.protocol, ports=numbers)
        names = {port for port in rule.target.ports if isinstance(port, str)}
        if names and egress:
            for (protocol, number), nets in self._resolve_named_ports(names, remote).items():
                if rule.protocol in (None, protocol):
                    yield match(_intersect_nets(nets, peers), protocol=protocol, ports=((number, number),))
        elif names:
            for name, protocol, number in pod.selectable.ports:
                if name in names and rule.protocol in (None, protocol):
                    yield match(peers, protocol=protocol, ports=((number, number),))

    def _peers(self, entity: FelixEntityRule) -> frozenset[IPv4Network] | None:
        return (
            entity.nets if entity.selector is None else _intersect_nets(self._select_nets(entity.selector), entity.nets)
        )

    def _select_nets(self, term: object) -> frozenset[IPv4Network]:
        """Return the CIDRs of the endpoints and network sets whose labels satisfy the predicate `term`. Cached."""
        if id(term) not in self._selector_cache:
            assert callable(term)
            self._selector_cache[id(term)] = frozenset(
                net for selectable in self._selectables if term(selectable.labels) for net in selectable.nets
            )
        return self._selector_cache[id(term)]

    def _resolve_named_ports(
        self, names: set[str], entity: FelixEntityRule
    ) -> dict[tuple[str, int], frozenset[IPv4Network]]:
        """Resolve named ports to the addresses that expose them, by (protocol, port)."""
        by_port: dict[tuple[str, int], frozenset[IPv4Network]] = {}
        for endpoint in self._selectables:
            if entity.selector is None or entity.selector(endpoint.labels):
                for name, protocol, number in endpoint.ports:
                    if name in names:
                        key = (protocol, number)
                        by_port[key] = by_port.get(key, frozenset()) | frozenset(endpoint.nets)
        return by_port


def selectable_set(network_set: FelixNetworkSet, namespace_labels: Mapping[str, str]) -> Selectable:
    """Return a network set as selectors see it, with the labels inherited from its namespace."""
    return Selectable(network_set.nets, {**namespace_labels, **network_set.labels})


def _matches_pod(entity: FelixEntityRule, pod: WorkloadEndpoint) -> bool:
    labels = pod.selectable.labels
    return (
        (entity.selector is None or entity.selector(labels))
        and not (entity.not_selector is not None and entity.not_selector(labels))
        and (entity.nets is None or any(pod.address in net for net in entity.nets))
        and not any(pod.address in net for net in entity.not_nets)
    )


def _intersect_nets(
    a: frozenset[IPv4Network] | None, b: frozenset[IPv4Network] | None
) -> frozenset[IPv4Network] | None:
    """Intersect two CIDR sets, where None means all addresses."""
    if a is None or b is None:
        return b if a is None else a
    return frozenset(
        inner for left in a for right in b for inner, outer in ((left, right), (right, left)) if inner.subnet_of(outer)
    )


def _source_ports(source: FelixEntityRule) -> tuple[tuple[int, int], ...] | None:
    ports = _numeric_ports(source.ports) if source.ports is not None else None
    if not source.not_ports:
        return ports
    allowed = _complement(_numeric_ports(source.not_ports))
    return allowed if ports is None else _intersect_ports(ports, allowed)


def _numeric_ports(ports: Iterable[PortSpec] | None) -> tuple[tuple[int, int], ...]:
    return tuple(port for port in ports or () if not isinstance(port, str))


def _complement(ranges: tuple[tuple[int, int], ...]) -> tuple[tuple[int, int], ...]:
    gaps, begin = [], 0
    for first, last in sorted(ranges):
        if begin < first:
            gaps.append((begin, first - 1))
        begin = max(begin, last + 1)
    return (*gaps, (begin, _MAX_PORT)) if begin <= _MAX_PORT else tuple(gaps)


def _intersect_ports(
    left: tuple[tuple[int, int], ...], right: tuple[tuple[int, int], ...]
) -> tuple[tuple[int, int], ...]:
    return tuple((max(a, c), min(b, d)) for a, b in left for c, d in right if max(a, c) <= min(b, d))
