"""Index the endpoints, network sets and ordered Calico policies of one cluster, and match rules against flows.

A policy selects local endpoints only. Rule selectors also match network sets and, with federation, remote endpoints. A
packet matches a selector if its IP belongs to a matching resource.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from math import inf

from meshproof.analysis.policy.additive import parse_specs
from meshproof.analysis.policy.calico.conversion import convert_cluster_policy, convert_network_policy
from meshproof.analysis.policy.calico.rules import (
    DEFAULT_TIER,
    CalicoPolicy,
    CalicoRule,
    EntityRule,
    parse_calico_policy,
    protocol_bit,
)
from meshproof.analysis.policy.model import (
    TIERED_KINDS,
    Direction,
    Endpoint,
    Flow,
    HostEndpoint,
    NetworkSet,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
    Service,
)
from meshproof.analysis.policy.selectors.endpoint_labels import is_selectable, network_set_labels, pod_labels
from meshproof.analysis.policy.selectors.label_index import LabelIndex, bit_positions, to_bitset
from meshproof.analysis.policy.sets import IntervalSet, address_number, dual_stack_set
from meshproof.analysis.policy.settings import CALICO_TIERS
from meshproof.model.cidr import IpAddress
from meshproof.model.formatting import grouped

type Selectable = Endpoint | HostEndpoint | NetworkSet

_PARSERS: Mapping[PolicyKind, Callable[[Policy], CalicoPolicy]] = {
    PolicyKind.GLOBAL_NETWORK_POLICY: parse_calico_policy,
    PolicyKind.STAGED_GLOBAL_NETWORK_POLICY: parse_calico_policy,
    PolicyKind.NETWORK_POLICY: parse_calico_policy,
    PolicyKind.KUBERNETES_NETWORK_POLICY: convert_network_policy,
    **dict.fromkeys(TIERED_KINDS, convert_cluster_policy),
}
DEFAULT_TIER_ORDER = 1_000_000.0

TIER_ORDERS = {"Admin": 1_000.0, "Baseline": 10_000_000.0}
_BUILT_IN_TIERS = {
    DEFAULT_TIER: (DEFAULT_TIER_ORDER, True),
    **{name: (TIER_ORDERS[tier], False) for (_, tier), name in CALICO_TIERS.items()},
}
"""(order, default action is Deny) by tier name."""


class EnforcementStage(Enum):
    """A point in the packet path where policy is enforced. All but NORMAL apply to host endpoints only."""

    NORMAL = "normal"
    FORWARDED = "forwarded"
    UNTRACKED = "untracked"
    PRE_DNAT = "pre-dnat"


@dataclass(frozen=True)
class TierPolicies:
    """A tier and its policies in evaluation order.

    Attributes:
        default_deny: the tier's default action is Deny.
    """

    name: str
    default_deny: bool
    policies: tuple[CalicoPolicy, ...]


class ClusterView:
    """The policies of one cluster and the resources that they can select.

    Sets of resources are bitsets over positions in `resources`.

    Attributes:
        resources: every endpoint and network set that a rule selector can match.
        has_pods: a pod inventory is available. False for manifests alone.
        remote_pods: the pods of other clusters, federated or not.
        tiers: the non-empty tiers in evaluation order.
        invalid_policies: policies that the API server would reject, each with its error message.
    """

    def __init__(self, snapshot: PolicySnapshot, cluster: str) -> None:
        self.cluster = cluster
        self._snapshot = snapshot
        self.resources = _selectable_resources(snapshot, cluster)
        self.has_pods = any(isinstance(resource, Endpoint) for resource in self.resources)
        self.remote_pods = tuple(pod for pod in filter(is_selectable, snapshot.endpoints) if pod.cluster != cluster)
        self.index = LabelIndex([_labels(resource, snapshot) for resource in self.resources])
        self._positions = {_key(resource): position for position, resource in enumerate(self.resources)}
        self._local = to_bitset(position for position, endpoint in self._endpoints() if endpoint.cluster == cluster)
        self._address_cache: dict[IpAddress, int] = {}
        self._services: Mapping[tuple[str, str], Service] = {
            (service.namespace, service.name): service for service in snapshot.services if service.cluster == cluster
        }
        local = (policy for policy in snapshot.policies if policy.cluster == cluster and policy.kind in _PARSERS)
        parsed, self.invalid_policies = parse_specs(local, lambda policy: [_PARSERS[policy.kind](policy)])
        self.tiers = _sort_tiers(snapshot, cluster, parsed)
        self._policy_cache: dict[
            tuple[int, Direction, EnforcementStage], list[tuple[TierPolicies, list[CalicoPolicy]]]
        ] = {}

    def _endpoints(self) -> Iterator[tuple[int, Endpoint | HostEndpoint]]:
        """Yield (position in `resources`, endpoint) for each pod and host endpoint."""
        for position, resource in enumerate(self.resources):
            if not isinstance(resource, NetworkSet):
                yield position, resource

    @cached_property
    def _by_address(self) -> Mapping[IpAddress, list[int]]:
        return grouped(
            (address, position) for position, endpoint in self._endpoints() for address in endpoint.addresses
        )

    @cached_property
    def _sets(self) -> list[tuple[IntervalSet, int]]:
        """The addresses and the position of each network set."""
        return [
            (dual_stack_set(resource.nets), position)
            for position, resource in enumerate(self.resources)
            if isinstance(resource, NetworkSet)
        ]

    @cached_property
    def remote_index(self) -> LabelIndex:
        """The label index of `remote_pods`."""
        return LabelIndex([pod_labels(pod, self._snapshot) for pod in self.remote_pods])

    def position_of(self, endpoint: Selectable) -> int | None:
        """Return the position of an endpoint in `resources`, or None if it is not selectable."""
        return self._positions.get(_key(endpoint))

    def selected(self, policy: CalicoPolicy) -> int:
        """Return the bitset of endpoints that a policy selects."""
        return self.index.select(policy.selector) & self._local

    def resources_at(self, address: IpAddress) -> int:
        """Return the bitset of endpoints and network sets that contain an IP."""
        if address not in self._address_cache:
            sets = (position for nets, position in self._sets if address_number(address) in nets)
            self._address_cache[address] = to_bitset((*self._by_address.get(address, ()), *sets))
        return self._address_cache[address]

    def resolve_named_port(self, name: str, members: int) -> Iterator[tuple[Protocol, int]]:
        """Yield the (protocol, port) of a named port on each endpoint in the bitset `members` that defines it."""
        for position in bit_positions(members & self._by_port_name.get(name, 0)):
            member = self.resources[position]
            if not isinstance(member, NetworkSet):
                yield from ((protocol, port) for port_name, protocol, port in member.ports if port_name == name)

    @cached_property
    def _by_port_name(self) -> Mapping[str, int]:
        positions: defaultdict[str, list[int]] = defaultdict(list)
        for position, endpoint in self._endpoints():
            for name in dict.fromkeys(name for name, _, _ in endpoint.ports):
                positions[name].append(position)
        return {name: to_bitset(indices) for name, indices in positions.items()}

    def service(self, name: tuple[str, str]) -> Service | None:
        """Look up a Service by (namespace, name)."""
        return self._services.get(name)

    def applicable_policies(
        self, member: int, direction: Direction, stage: EnforcementStage
    ) -> list[tuple[TierPolicies, list[CalicoPolicy]]]:
        """Return (tier, its policies) for the policies that apply to `resources[member]`, in evaluation order."""
        key = member, direction, stage
        if key not in self._policy_cache:
            policies = [policy for policy in self._policies_by_endpoint.get(member, ()) if direction in policy.types]
            enforced = [policy for policy in policies if _applies_at(policy, stage)]
            self._policy_cache[key] = [
                (tier, in_tier)
                for tier in self.tiers
                if (in_tier := [policy for policy in enforced if policy.tier == tier.name])
            ]
        return self._policy_cache[key]

    @cached_property
    def _policies_by_endpoint(self) -> Mapping[int, list[CalicoPolicy]]:
        """The ordered policies of each endpoint, without staged policies, which are not enforced."""
        policies: defaultdict[int, list[CalicoPolicy]] = defaultdict(list)
        for tier in self.tiers:
            for policy in tier.policies:
                if not policy.is_staged:
                    for position in bit_positions(self.selected(policy)):
                        policies[position].append(policy)
        return policies

    def matches(self, rule: CalicoRule, flow: Flow) -> bool:
        """Return whether a rule matches the first packet of a connection."""
        if not rule.protocols & protocol_bit(flow.protocol) or flow.family not in rule.families or rule.ignored:
            return False
        if rule.icmp is not None and flow.icmp_type * 256 + flow.icmp_code not in rule.icmp:
            return False
        return self._entity_matches(
            rule.source, flow.address_of(flow.source), flow.source_port, flow, by_port=False
        ) and self._entity_matches(rule.destination, flow.address_of(flow.target), flow.port, flow, by_port=True)

    def _entity_matches(self, entity: EntityRule, address: IpAddress, port: int, flow: Flow, *, by_port: bool) -> bool:
        peer = entity.selector
        members = self.resources_at(address)
        if address_number(address) not in (entity.nets_v6 if flow.family == 6 else entity.nets) or entity.domains:
            return False
        if peer.included is not None:
            members &= self.index.select(peer.included)
            if not members:
                return False
        if peer.excluded is not None and members & self.index.select(peer.excluded):
            return False
        if entity.service is not None and not self._matches_service(entity.service, address, flow, by_port=by_port):
            return False
        if entity.ports is None and not entity.not_ports:
            return True
        if flow.protocol in (Protocol.ICMP, Protocol.ICMPV6):
            return False
        if port in entity.not_ports.numbers or self._matches_named_port(
            entity.not_ports.names, members, flow.protocol, port
        ):
            return False
        if entity.ports is None or port in entity.ports.numbers:
            return True
        return self._matches_named_port(entity.ports.names, members, flow.protocol, port)

    def _matches_named_port(self, names: Iterable[str], members: int, protocol: Protocol, port: int) -> bool:
        return any((protocol, port) in self.resolve_named_port(name, members) for name in names)

    def _matches_service(self, name: tuple[str, str], address: IpAddress, flow: Flow, *, by_port: bool) -> bool:
        service = self.service(name)
        return service is not None and any(
            backend == address and (not by_port or (protocol, port) == (flow.protocol, flow.port))
            for backend, protocol, port in service.backends
        )


def _selectable_resources(snapshot: PolicySnapshot, cluster: str) -> tuple[Selectable, ...]:
    """Return what a cluster's policies can select. Federation adds remote endpoints, but not their network sets."""
    pods = list(filter(is_selectable, snapshot.endpoints))
    hosts = list(snapshot.host_endpoints)
    if not snapshot.options.federation:
        pods = [pod for pod in pods if pod.cluster == cluster]
        hosts = [host for host in hosts if host.cluster == cluster]
    sets = (network_set for network_set in snapshot.network_sets if network_set.cluster == cluster)
    return (*pods, *hosts, *sets)


def _labels(resource: Selectable, snapshot: PolicySnapshot) -> Mapping[str, str]:
    if isinstance(resource, Endpoint):
        return pod_labels(resource, snapshot)
    return network_set_labels(resource, snapshot) if isinstance(resource, NetworkSet) else resource.labels


def _key(resource: Selectable) -> tuple[type[Selectable], str, str, str]:
    return (
        type(resource),
        resource.cluster,
        "" if isinstance(resource, HostEndpoint) else resource.namespace,
        resource.name,
    )


def _applies_at(policy: CalicoPolicy, stage: EnforcementStage) -> bool:
    match stage:
        case EnforcementStage.NORMAL:
            return policy.is_normal
        case EnforcementStage.FORWARDED:
            return policy.is_normal and policy.apply_on_forward
        case EnforcementStage.UNTRACKED:
            return policy.untracked
        case EnforcementStage.PRE_DNAT:
            return policy.pre_dnat


def get_tier_settings(snapshot: PolicySnapshot, cluster: str, tier: str) -> tuple[float, bool]:
    """Return a Calico tier's order, and whether its default action is Deny.

    For a tier that is not defined, return (0, True), which sorts before the tier `default`.
    """
    return _tier_settings(snapshot, cluster).get(tier, (0.0, True))


def _tier_settings(snapshot: PolicySnapshot, cluster: str) -> dict[str, tuple[float, bool]]:
    return _BUILT_IN_TIERS | {
        tier.name: (inf if tier.order is None else tier.order, tier.default_action != "Pass")
        for tier in snapshot.tiers
        if tier.cluster == cluster
    }


def _sort_tiers(snapshot: PolicySnapshot, cluster: str, policies: Iterable[CalicoPolicy]) -> tuple[TierPolicies, ...]:
    """Group Calico policies into tiers, both in evaluation order. An undefined tier is last and denies by default."""
    settings = _tier_settings(snapshot, cluster)
    by_tier = grouped((policy.tier, policy) for policy in policies)
    names = sorted(by_tier, key=lambda name: (name not in settings, settings.get(name, (inf, True))[0], name))
    return tuple(
        TierPolicies(
            name,
            settings.get(name, (inf, True))[1],
            tuple(sorted(by_tier[name], key=lambda policy: policy.sort_key)),
        )
        for name in names
    )
