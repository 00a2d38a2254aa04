"""Detect policy manifests that unintentionally deny all traffic or block DNS."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass

from analysis.policy.additive import Peers, PortSpan, Rule, Unit
from analysis.policy.calico import rules as calico_rules
from analysis.policy.calico.cluster_view import DEFAULT_PLACE, tier_place
from analysis.policy.cilium.rules import units_of
from analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, RESERVED
from analysis.policy.kubernetes import network_policy
from analysis.policy.model import Direction, Policy, PolicyKind, Protocol, World
from analysis.policy.selectors.endpoint_labels import NAME, NAMESPACE_PREFIX, ORCHESTRATOR
from analysis.policy.selectors.endpoint_labels import NAMESPACE as CALICO_NAMESPACE
from analysis.policy.selectors.label_index import numbers_of
from analysis.policy.selectors.label_selector import Operator, conflict, matches
from analysis.policy.selectors.label_selector import Selector as LabelSelector
from analysis.policy.selectors.overlaps import Overlaps, demands_of
from analysis.policy.selectors.satisfiable import satisfiable
from analysis.policy.selectors.terms import Selector as CalicoSelector
from analysis.policy.selectors.terms import both

DNS_PORT = 53
_DNS_POD = {"k8s-app": "kube-dns"}
_DNS_NAMESPACE = "kube-system"
_CALICO_DNS = {
    **_DNS_POD,
    CALICO_NAMESPACE: _DNS_NAMESPACE,
    ORCHESTRATOR: "k8s",
    f"{NAMESPACE_PREFIX}{NAME}": _DNS_NAMESPACE,
    f"{NAMESPACE_PREFIX}kubernetes.io/metadata.name": _DNS_NAMESPACE,
}
_CALICO_KINDS = (PolicyKind.GLOBAL_NETWORK_POLICY, PolicyKind.NETWORK_POLICY)
_CILIUM_KINDS = (PolicyKind.CILIUM_NETWORK_POLICY, PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY)


@dataclass(frozen=True)
class Effect:
    """The unintended effects of a policy.

    Attributes:
        denied: directions in which all traffic is denied although the rules allow or deny only some of it.
        denies_some: the policy has only deny rules in those directions.
        dns_blocked: some egress is allowed, but DNS is not.
        dns_forgotten: no rule allows DNS, not even a dead one.
    """

    policy: Policy
    denied: tuple[Direction, ...]
    denies_some: bool
    dns_blocked: bool
    dns_forgotten: bool


@dataclass(frozen=True)
class _Opening:
    """An Allow rule, or a Pass rule if `passes` is set."""

    direction: Direction
    works: bool
    dns: bool
    passes: bool = False


@dataclass(frozen=True)
class _View:
    """An engine-independent summary of a policy.

    Attributes:
        policed: directions in default deny.
        narrowed: directions whose deny rules match only some traffic.
    """

    policy: Policy
    subject: CalicoSelector | LabelSelector
    policed: frozenset[Direction]
    openings: tuple[_Opening, ...]
    narrowed: frozenset[Direction] = frozenset()
    place: float = DEFAULT_PLACE

    def meets(self, other: _View) -> bool:
        """Return whether both may select the same pod. Selectors of different engines are assumed to overlap."""
        if self is other or self.policy.cluster != other.policy.cluster:
            return self is other
        if isinstance(self.subject, CalicoSelector) and isinstance(other.subject, CalicoSelector):
            return satisfiable(both(self.subject, other.subject)) is not False
        if isinstance(self.subject, tuple) and isinstance(other.subject, tuple):
            return not conflict((*self.subject, *other.subject))
        return True

    def opens(self, direction: Direction, *, dns: bool = False, behind: float | None = None) -> bool:
        """Return whether an effective rule allows any traffic or, with `dns`, DNS traffic.

        If `up_to_tier` is a tier order, ignore later tiers and the Pass rules of earlier tiers.
        """
        if behind is not None and self.place > behind:
            return False
        earlier_tier = behind is not None and self.place < behind
        return any(
            each.works and each.direction is direction and (each.dns or not dns) and not (each.passes and earlier_tier)
            for each in self.openings
        )


def effects(world: World, dead: Collection[tuple[str, str]]) -> Iterator[Effect]:
    """Yield an entry per policy with unintended effects. `dead` holds the (cluster, path) of the dead rules."""
    summaries = [summary for policy in world.policies for summary in _views(policy, world, dead)]
    overlaps = Overlaps([demands_of(summary.subject) for summary in summaries])
    for summary in summaries:
        candidates = [summaries[number] for number in numbers_of(overlaps.near(demands_of(summary.subject)))]
        denied = tuple(
            direction
            for direction in Direction
            if direction in summary.policed
            and (direction in summary.narrowed or any(each.direction is direction for each in summary.openings))
            and not any(other.opens(direction, behind=summary.place) and other.meets(summary) for other in candidates)
        )
        dns_blocked = summary.opens(Direction.EGRESS) and not any(
            other.opens(Direction.EGRESS, dns=True, behind=summary.place) and other.meets(summary)
            for other in candidates
        )
        if denied or dns_blocked:
            deny_only = not any(each.direction in denied for each in summary.openings)
            dns_rule_missing = not any(each.dns for each in summary.openings if each.direction is Direction.EGRESS)
            yield Effect(summary.policy, denied, deny_only, dns_blocked, dns_rule_missing)


def _views(policy: Policy, world: World, dead: Collection[tuple[str, str]]) -> Iterator[_View]:
    name = world.options.cluster_names.get(policy.cluster, policy.cluster)
    if policy.kind in _CALICO_KINDS:
        yield from _of_calico(policy, world, dead)
    elif policy.kind is PolicyKind.KUBERNETES_NETWORK_POLICY:
        yield _of_unit(network_policy.unit_of(policy, name), name, dead)
    elif policy.kind in _CILIUM_KINDS:
        yield from (_of_unit(spec, name, dead) for spec in units_of(policy, name, world) if _selects_pods(spec))


def _selects_pods(spec: Unit) -> bool:
    """Exclude unsatisfiable selectors and Cilium's health and ingress endpoints, which send no DNS queries."""
    required = {each.key for each in spec.subject if each.operator in (Operator.IN, Operator.EXISTS)}
    return not conflict(spec.subject) and required.isdisjoint({f"{RESERVED}health", f"{RESERVED}ingress"})


def _of_calico(policy: Policy, world: World, dead: Collection[tuple[str, str]]) -> Iterator[_View]:
    parsed = calico_rules.read_policy(policy)
    if parsed.is_normal:
        allow_rules = tuple(
            _Opening(
                direction,
                (policy.cluster, rule.name) not in dead,
                _asks_dns(rule),
                passes=rule.action is calico_rules.Action.PASS,
            )
            for direction, rules in parsed.rules.items()
            for rule in rules
            if rule.action in (calico_rules.Action.ALLOW, calico_rules.Action.PASS)
        )
        deny_rules = {
            direction: [rule for rule in rules if rule.action is calico_rules.Action.DENY]
            for direction, rules in parsed.rules.items()
        }
        partial_deny = frozenset(
            direction
            for direction, rules in deny_rules.items()
            if rules and not any(rule.is_about_all for rule in rules)
        )
        tier_order, default_deny = tier_place(world, policy.cluster, parsed.tier)
        yield _View(
            policy,
            parsed.selector,
            parsed.types if default_deny else frozenset(),
            allow_rules,
            partial_deny,
            tier_order,
        )


def _asks_dns(rule: calico_rules.Rule) -> bool:
    if not rule.protocols & calico_rules.protocol_bit(Protocol.UDP) or DNS_PORT not in rule.destination.numbers:
        return bool(rule.destination.ports and rule.destination.ports.names)
    selector = rule.peer.peer.known
    return rule.destination.ports is not None or selector is None or selector.matches(_CALICO_DNS)


def _of_unit(spec: Unit, cluster_name: str, dead: Collection[tuple[str, str]]) -> _View:
    cluster = spec.policy.cluster
    allow_rules = tuple(
        _Opening(rule.direction, (cluster, rule.path) not in dead, _lets_dns(rule.ports, rule.peers, cluster_name))
        for rule in spec.rules
        if not rule.deny and not rule.hollow
    )
    denying = {rule.direction for rule in spec.rules if rule.deny}
    deny_all = {rule.direction for rule in spec.rules if rule.hollow or (rule.deny and _is_about_all(rule))}
    return _View(spec.policy, spec.subject, spec.isolates, allow_rules, frozenset(denying - deny_all))


def _is_about_all(rule: Rule) -> bool:
    return rule.ports is None and (rule.peers is None or any(not selector for selector in rule.peers.selectors))


def _lets_dns(ports: Iterable[PortSpan] | None, peers: Peers | None, cluster: str) -> bool:
    if ports is not None:
        return any(
            each.name or (each.protocol is Protocol.UDP and each.first <= DNS_PORT <= each.last) for each in ports
        )
    if peers is None or peers.blocks or peers.unknown:
        return True
    labels = {
        **_DNS_POD,
        NAMESPACE: _DNS_NAMESPACE,
        f"{NAMESPACE_LABELS}kubernetes.io/metadata.name": _DNS_NAMESPACE,
        CLUSTER: cluster,
    }
    return any(matches(selector, labels) for selector in peers.selectors)
