"""What remains of policies without the rules that never match: do they still let anything through, and DNS?"""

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
    """What a policy comes to.

    Attributes:
        denied: directions in which nothing is let through, though it meant to open or to close but some of it.
        denies_some: rules that deny are all that it has there: it meant to leave the rest open.
        dns_blocked: its pods may open some connections, and DNS is not among them.
        dns_forgotten: no rule is about DNS, not even one of those that never match.
    """

    policy: Policy
    denied: tuple[Direction, ...]
    denies_some: bool
    dns_blocked: bool
    dns_forgotten: bool


@dataclass(frozen=True)
class _Opening:
    """A rule that lets something through, for good or (`passes`) to the tiers behind its own."""

    direction: Direction
    works: bool
    dns: bool
    passes: bool = False


@dataclass(frozen=True)
class _View:
    """A policy as far as this question goes.

    Attributes:
        subject: of its product's own sort.
        policed: directions in which its pods get what is allowed, and no more.
        narrowed: those of them in which it denies something, and not everything.
        place: of its tier among the others.
    """

    policy: Policy
    subject: CalicoSelector | LabelSelector
    policed: frozenset[Direction]
    openings: tuple[_Opening, ...]
    narrowed: frozenset[Direction] = frozenset()
    place: float = DEFAULT_PLACE

    def meets(self, other: _View) -> bool:
        """Whether some pod may be selected by both. Across products that is taken for granted."""
        if self is other or self.policy.cluster != other.policy.cluster:
            return self is other
        if isinstance(self.subject, CalicoSelector) and isinstance(other.subject, CalicoSelector):
            return satisfiable(both(self.subject, other.subject)) is not False
        if isinstance(self.subject, tuple) and isinstance(other.subject, tuple):
            return not conflict((*self.subject, *other.subject))
        return True

    def opens(self, direction: Direction, *, dns: bool = False, behind: float | None = None) -> bool:
        """Whether some rule that works lets something through, or lets DNS through.

        Args:
            direction: which way.
            dns: DNS is asked about.
            behind: as seen from a tier in that place: what comes later does not help it, nor what was only passed on.
        """
        if behind is not None and self.place > behind:
            return False
        passed_on = behind is not None and self.place < behind
        return any(
            each.works and each.direction is direction and (each.dns or not dns) and not (each.passes and passed_on)
            for each in self.openings
        )


def effects(world: World, dead: Collection[tuple[str, str]]) -> Iterator[Effect]:
    """What the world's policies come to, those of which something is to be said.

    Args:
        world: of manifests.
        dead: cluster and name of the rules that never match.
    """
    views = [view for policy in world.policies for view in _views(policy, world, dead)]
    overlaps = Overlaps([demands_of(view.subject) for view in views])
    for view in views:
        near = [views[number] for number in numbers_of(overlaps.near(demands_of(view.subject)))]
        denied = tuple(
            direction
            for direction in Direction
            if direction in view.policed
            and (direction in view.narrowed or any(each.direction is direction for each in view.openings))
            and not any(other.opens(direction, behind=view.place) and other.meets(view) for other in near)
        )
        dns_blocked = view.opens(Direction.EGRESS) and not any(
            other.opens(Direction.EGRESS, dns=True, behind=view.place) and other.meets(view) for other in near
        )
        if denied or dns_blocked:
            denies_some = not any(each.direction in denied for each in view.openings)
            forgotten = not any(each.dns for each in view.openings if each.direction is Direction.EGRESS)
            yield Effect(view.policy, denied, denies_some, dns_blocked, forgotten)


def _views(policy: Policy, world: World, dead: Collection[tuple[str, str]]) -> Iterator[_View]:
    name = world.options.cluster_names.get(policy.cluster, policy.cluster)
    if policy.kind in _CALICO_KINDS:
        yield from _of_calico(policy, world, dead)
    elif policy.kind is PolicyKind.KUBERNETES_NETWORK_POLICY:
        yield _of_unit(network_policy.unit_of(policy, name), name, dead)
    elif policy.kind in _CILIUM_KINDS:
        yield from (_of_unit(unit, name, dead) for unit in units_of(policy, name, world) if _selects_pods(unit))


def _selects_pods(unit: Unit) -> bool:
    """Not so for a contradiction, nor for Cilium's own health and ingress endpoints, which send no DNS queries."""
    required = {each.key for each in unit.subject if each.operator in (Operator.IN, Operator.EXISTS)}
    return not conflict(unit.subject) and required.isdisjoint({f"{RESERVED}health", f"{RESERVED}ingress"})


def _of_calico(policy: Policy, world: World, dead: Collection[tuple[str, str]]) -> Iterator[_View]:
    read = calico_rules.read_policy(policy)
    if read.is_normal:
        openings = tuple(
            _Opening(
                direction,
                (policy.cluster, rule.name) not in dead,
                _asks_dns(rule),
                passes=rule.action is calico_rules.Action.PASS,
            )
            for direction, rules in read.rules.items()
            for rule in rules
            if rule.action in (calico_rules.Action.ALLOW, calico_rules.Action.PASS)
        )
        denials = {
            direction: [rule for rule in rules if rule.action is calico_rules.Action.DENY]
            for direction, rules in read.rules.items()
        }
        narrowed = frozenset(
            direction for direction, rules in denials.items() if rules and not any(rule.is_about_all for rule in rules)
        )
        place, drops = tier_place(world, policy.cluster, read.tier)
        yield _View(policy, read.selector, read.types if drops else frozenset(), openings, narrowed, place)


def _asks_dns(rule: calico_rules.Rule) -> bool:
    if not rule.protocols & calico_rules.protocol_bit(Protocol.UDP) or DNS_PORT not in rule.destination.numbers:
        return bool(rule.destination.ports and rule.destination.ports.names)
    known = rule.peer.peer.known
    return rule.destination.ports is not None or known is None or known.matches(_CALICO_DNS)


def _of_unit(unit: Unit, cluster_name: str, dead: Collection[tuple[str, str]]) -> _View:
    cluster = unit.policy.cluster
    openings = tuple(
        _Opening(rule.direction, (cluster, rule.path) not in dead, _lets_dns(rule.ports, rule.peers, cluster_name))
        for rule in unit.rules
        if not rule.deny and not rule.hollow
    )
    denying = {rule.direction for rule in unit.rules if rule.deny}
    outright = {rule.direction for rule in unit.rules if rule.hollow or (rule.deny and _is_about_all(rule))}
    return _View(unit.policy, unit.subject, unit.isolates, openings, frozenset(denying - outright))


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
