"""Index the endpoints, network sets and ordered Calico policies of one cluster, and match rules against flows.

A policy selects local endpoints only. Rule selectors also match network sets and, with federation, remote endpoints. A
packet matches a selector if its IP belongs to a matching resource.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from ipaddress import IPv4Address
from math import inf
from typing import TypeAlias

from analysis.policy.calico.conversion import TIERS, convert_cluster_policy, convert_network_policy
from analysis.policy.calico.rules import DEFAULT_TIER, CalicoPolicy, Rule, Side, protocol_bit, read_policy
from analysis.policy.model import (
    Direction,
    Endpoint,
    Flow,
    HostEndpoint,
    NetworkSet,
    Policy,
    PolicyKind,
    Protocol,
    Service,
    World,
)
from analysis.policy.selectors.endpoint_labels import is_selectable, network_set_labels, pod_labels
from analysis.policy.selectors.label_index import LabelIndex, bits, numbers_of
from analysis.policy.sets.cidrs import addresses

Known: TypeAlias = Endpoint | HostEndpoint | NetworkSet

_OWN_KINDS = {PolicyKind.GLOBAL_NETWORK_POLICY, PolicyKind.NETWORK_POLICY, PolicyKind.STAGED_GLOBAL_NETWORK_POLICY}
DEFAULT_PLACE = 1_000_000.0

_BUILT_IN_TIERS = {
    TIERS["Admin"]: (1_000.0, False),
    DEFAULT_TIER: (DEFAULT_PLACE, True),
    TIERS["Baseline"]: (10_000_000.0, False),
}
"""(order, default action is Deny) by tier name."""

_IPV4 = 4


class Stage(Enum):
    """A point in the packet path where policy is enforced. All but NORMAL apply to host endpoints only."""

    NORMAL = "normal"
    FORWARDED = "forwarded"
    UNTRACKED = "untracked"
    PRE_DNAT = "pre-dnat"


@dataclass(frozen=True)
class TierPolicies:
    """A tier and its policies in evaluation order.

    Attributes:
        drops: the tier's default action is Deny.
    """

    name: str
    drops: bool
    policies: tuple[CalicoPolicy, ...]


class ClusterView:
    """The policies of one cluster and the resources that they can select.

    Sets of resources are bitsets over positions in `resources`.

    Attributes:
        known: every endpoint and network set that a rule selector can match.
        is_inhabited: a pod inventory is available. False for manifests alone.
        abroad: the pods of other clusters, federated or not.
        tiers: the non-empty tiers in evaluation order.
        refused: policies that the API server would reject, each with its error message.
    """

    def __init__(self, world: World, cluster: str) -> None:
        self.cluster = cluster
        self._world = world
        federated = world.options.federation
        pods = [each for each in world.endpoints if is_selectable(each) and (federated or each.cluster == cluster)]
        self.abroad = tuple(each for each in world.endpoints if is_selectable(each) and each.cluster != cluster)
        hosts = [each for each in world.host_endpoints if federated or each.cluster == cluster]
        sets = [each for each in world.network_sets if each.cluster == cluster]
        self.known: tuple[Known, ...] = (*pods, *hosts, *sets)
        self.is_inhabited = bool(pods)
        self.index = LabelIndex(
            [
                *(pod_labels(each, world) for each in pods),
                *(each.labels for each in hosts),
                *(network_set_labels(each, world) for each in sets),
            ]
        )
        self._numbers = {_key(each): position for position, each in enumerate(self.known)}
        first_set = len(pods) + len(hosts)
        self._local = bits(position for position, each in enumerate(self.known[:first_set]) if each.cluster == cluster)
        self._by_address: defaultdict[IPv4Address, list[int]] = defaultdict(list)
        for position, each in enumerate(self.known[:first_set]):
            if isinstance(each, Endpoint):
                self._by_address[each.address].append(position)
            elif isinstance(each, HostEndpoint):
                for address in each.addresses:
                    self._by_address[address].append(position)
        self._sets = [(addresses(each.nets), position) for position, each in enumerate(sets, first_set)]
        self._at: dict[IPv4Address, int] = {}
        self._services: Mapping[tuple[str, str], Service] = {
            (each.namespace, each.name): each for each in world.services if each.cluster == cluster
        }
        self.refused: list[tuple[Policy, str]] = []
        self.tiers = _tiers(world, cluster, list(self._read(world.policies)))
        self._standing: dict[tuple[int, Direction, Stage], list[tuple[TierPolicies, list[CalicoPolicy]]]] = {}

    def _read(self, policies: Iterable[Policy]) -> Iterator[CalicoPolicy]:
        for policy in policies:
            if policy.cluster == self.cluster:
                try:
                    if policy.kind in _OWN_KINDS:
                        yield read_policy(policy)
                    elif policy.kind is PolicyKind.KUBERNETES_NETWORK_POLICY:
                        yield convert_network_policy(policy)
                    elif policy.kind is PolicyKind.CLUSTER_NETWORK_POLICY:
                        yield convert_cluster_policy(policy)
                except (ValueError, KeyError, TypeError, AttributeError) as error:  # the document is not validated
                    reason = f"required field {error} is missing" if isinstance(error, KeyError) else str(error)
                    self.refused.append((policy, reason))

    @cached_property
    def abroad_index(self) -> LabelIndex:
        """The label index of `remote_pods`."""
        return LabelIndex([pod_labels(each, self._world) for each in self.abroad])

    def number(self, endpoint: Known) -> int | None:
        """Return the position of an endpoint in `resources`, or None if it is not selectable."""
        return self._numbers.get(_key(endpoint))

    def selected(self, policy: CalicoPolicy) -> int:
        """Return the bitset of endpoints that a policy selects."""
        return self.index.select(policy.selector) & self._local

    def at(self, address: IPv4Address) -> int:
        """Return the bitset of endpoints and network sets that contain an IP."""
        if address not in self._at:
            sets = (position for nets, position in self._sets if int(address) in nets)
            self._at[address] = bits((*self._by_address.get(address, ()), *sets))
        return self._at[address]

    def with_port(self, name: str, members: int) -> Iterator[tuple[Protocol, int]]:
        """Yield the (protocol, port) of a named port on each member that defines it."""
        for position in numbers_of(members & self._with_port.get(name, 0)):
            each = self.known[position]
            if not isinstance(each, NetworkSet):
                yield from ((protocol, port) for port_name, protocol, port in each.ports if port_name == name)

    @cached_property
    def _with_port(self) -> Mapping[str, int]:
        positions: defaultdict[str, list[int]] = defaultdict(list)
        for position, each in enumerate(self.known):
            if not isinstance(each, NetworkSet):
                for name in dict.fromkeys(name for name, _, _ in each.ports):
                    positions[name].append(position)
        return {name: bits(each) for name, each in positions.items()}

    def service(self, name: tuple[str, str]) -> Service | None:
        """Look up a Service by (namespace, name)."""
        return self._services.get(name)

    def standing(
        self, member: int, direction: Direction, stage: Stage
    ) -> list[tuple[TierPolicies, list[CalicoPolicy]]]:
        """Return the policies that apply to an endpoint, grouped by tier, in evaluation order."""
        key = member, direction, stage
        if key not in self._standing:
            policies = [each for each in self._policies_of.get(member, ()) if direction in each.types]
            enforced = [each for each in policies if _acts(each, stage)]
            self._standing[key] = [
                (tier, in_tier)
                for tier in self.tiers
                if (in_tier := [each for each in enforced if each.tier == tier.name])
            ]
        return self._standing[key]

    @cached_property
    def _policies_of(self) -> Mapping[int, list[CalicoPolicy]]:
        """The ordered policies of each endpoint, without staged policies, which are not enforced."""
        policies: defaultdict[int, list[CalicoPolicy]] = defaultdict(list)
        for tier in self.tiers:
            for policy in tier.policies:
                if not policy.is_staged:
                    for position in numbers_of(self.selected(policy)):
                        policies[position].append(policy)
        return policies

    def matches(self, rule: Rule, flow: Flow) -> bool:
        """Return whether a rule matches the first packet of a connection."""
        if not rule.protocols & protocol_bit(flow.protocol) or _IPV4 not in rule.families or rule.ignored:
            return False
        if rule.icmp is not None and flow.icmp_type * 256 + flow.icmp_code not in rule.icmp:
            return False
        return self._side_matches(
            rule.source, flow.source.address, flow.source_port, flow, by_port=False
        ) and self._side_matches(rule.destination, flow.target.address, flow.port, flow, by_port=True)

    def _side_matches(self, entity: Side, address: IPv4Address, port: int, flow: Flow, *, by_port: bool) -> bool:
        peer = entity.peer
        members = self.at(address)
        if int(address) not in entity.nets or entity.domains:
            return False
        if peer.known is not None:
            members &= self.index.select(peer.known)
            if not members:
                return False
        if peer.excluded is not None and members & self.index.select(peer.excluded):
            return False
        if entity.service is not None and not self._serves(entity.service, address, flow, by_port=by_port):
            return False
        if entity.ports is None and not entity.not_ports:
            return True
        if flow.protocol is Protocol.ICMP:
            return False
        if port in entity.not_ports.numbers or self._is_named(entity.not_ports.names, members, flow.protocol, port):
            return False
        if entity.ports is None or port in entity.ports.numbers:
            return True
        return self._is_named(entity.ports.names, members, flow.protocol, port)

    def _is_named(self, names: Iterable[str], members: int, protocol: Protocol, port: int) -> bool:
        return any((protocol, port) in self.with_port(name, members) for name in names)

    def _serves(self, name: tuple[str, str], address: IPv4Address, flow: Flow, *, by_port: bool) -> bool:
        service = self.service(name)
        return service is not None and any(
            backend == address and (not by_port or (protocol, port) == (flow.protocol, flow.port))
            for backend, protocol, port in service.backends
        )


def _key(known: Known) -> tuple[type[Known], str, str, str]:
    return type(known), known.cluster, "" if isinstance(known, HostEndpoint) else known.namespace, known.name


def _acts(policy: CalicoPolicy, stage: Stage) -> bool:
    match stage:
        case Stage.NORMAL:
            return policy.is_normal
        case Stage.FORWARDED:
            return policy.is_normal and policy.on_forward
        case Stage.UNTRACKED:
            return policy.untracked
        case Stage.PRE_DNAT:
            return policy.pre_dnat


def tier_place(world: World, cluster: str, tier: str) -> tuple[float, bool]:
    """Return (order, default action is Deny). An undefined tier is assumed to precede `default`."""
    return _places(world, cluster).get(tier, (0.0, True))


def _places(world: World, cluster: str) -> dict[str, tuple[float, bool]]:
    return _BUILT_IN_TIERS | {
        each.name: (inf if each.order is None else each.order, each.default_action != "Pass")
        for each in world.tiers
        if each.cluster == cluster
    }


def _tiers(world: World, cluster: str, policies: list[CalicoPolicy]) -> tuple[TierPolicies, ...]:
    """Sort tiers by order and name. An undefined tier comes last and denies by default."""
    settings = _places(world, cluster)
    by_tier: defaultdict[str, list[CalicoPolicy]] = defaultdict(list)
    for policy in policies:
        by_tier[policy.tier].append(policy)
    names = sorted(by_tier, key=lambda name: (name not in settings, settings.get(name, (inf, True))[0], name))
    return tuple(
        TierPolicies(
            name,
            settings.get(name, (inf, True))[1],
            tuple(sorted(by_tier[name], key=lambda policy: policy.sort_key)),
        )
        for name in names
    )
