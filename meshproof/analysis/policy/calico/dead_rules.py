"""Find Calico rules that never match: contradictory, shadowed, or without a matching endpoint."""

from collections.abc import Iterator
from dataclasses import replace

from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.calico.evaluation import CalicoEngine
from meshproof.analysis.policy.calico.rules import (
    ALL_PROTOCOLS,
    PROTOCOL_NUMBERS,
    CalicoPolicy,
    CalicoRule,
    EntityRule,
    protocol_bit,
    protocol_bits,
)
from meshproof.analysis.policy.calico.shadowed_rules import ShadowAnalysis
from meshproof.analysis.policy.calico.unmatched_selectors import explain_unmatched
from meshproof.analysis.policy.model import DeadRule, Direction, World
from meshproof.analysis.policy.selectors.conflict import explain_conflict
from meshproof.analysis.policy.selectors.satisfiable import satisfiable, satisfiable_by_objects, satisfiable_by_subjects
from meshproof.analysis.policy.selectors.terms import Selector
from meshproof.model.formatting import format_list

_IMPLICIT_LABEL_CONFLICT = "conflicts with the labels that Calico sets automatically"


def find_dead_calico_rules(world: World, engine: CalicoEngine | None = None) -> tuple[DeadRule, ...]:
    """Return the dead rules of each cluster in evaluation order.

    A policy that applies to nothing is reported once, under its own path. Reasons that depend on existing endpoints are
    reported only for clusters with known pods.
    """
    engine = engine or CalicoEngine(world)
    return tuple(
        replace(dead, cluster=cluster)
        for cluster in policy_clusters(world)
        for dead in DeadRuleFinder(engine.view(cluster), world).find()
    )


def policy_clusters(world: World) -> tuple[str, ...]:
    """Return the clusters that have policies."""
    return tuple(dict.fromkeys(policy.cluster for policy in world.policies))


class DeadRuleFinder:
    """Finds the dead rules of one cluster."""

    def __init__(self, view: ClusterView, world: World) -> None:
        self._view = view
        self._world = world
        self._has_pods = view.has_pods
        self._shadows = ShadowAnalysis(view)
        self._dual_stack = any(each.ipv6_address for each in world.endpoints)

    def find(self) -> Iterator[DeadRule]:
        """Yield the dead rules. A Kubernetes rule is dead only if all Calico rules that it expands to are."""
        for invalid, reason in self._view.invalid_policies:
            yield DeadRule(invalid.path, "invalid", explanation=f"invalid policy: {reason}")
        for tier in self._view.tiers:
            for policy in tier.policies:
                if dead_policy := self._dead_policy(policy):
                    yield dead_policy
                    continue
                for direction in Direction:
                    by_name: dict[str, list[DeadRule | None]] = {}
                    for rule in policy.rules[direction]:
                        by_name.setdefault(rule.name, []).append(self._dead_rule(policy, rule))
                    for expanded in by_name.values():
                        dead = [each for each in expanded if each]
                        if len(dead) == len(expanded):
                            yield dead[0]

    def _dead_policy(self, policy: CalicoPolicy) -> DeadRule | None:
        path = policy.policy.path
        if policy.is_staged:
            return DeadRule(path, "staged-not-enforced", explanation="staged policies are not enforced")
        if reason := _unsatisfiable_reason(policy.selector):
            return DeadRule(
                path, "unsatisfiable-selector", explanation=f"the policy selector is unsatisfiable: {reason}"
            )
        if satisfiable_by_subjects(policy.selector) is False:
            reason = f"the policy selector {_IMPLICIT_LABEL_CONFLICT}"
            return DeadRule(path, "unsatisfiable-by-implicit-labels", explanation=reason)
        if self._has_pods and not self._view.selected(policy):
            reason = explain_unmatched(self._view, self._world, policy.selector, subjects=True)
            return DeadRule(path, "selects-no-endpoints", explanation=f"the policy selects no endpoint: {reason}")
        return None

    def _dead_rule(self, policy: CalicoPolicy, rule: CalicoRule) -> DeadRule | None:
        if dead := _contradiction(rule):
            return dead
        if rule.direction not in policy.types:
            types = format_list(sorted(each.value for each in policy.types))
            return DeadRule(
                rule.name,
                "direction-not-in-types",
                explanation=f"{rule.direction.value} rules are ignored because `types` lists only {types}",
            )
        if self._has_pods and (dead := self._unmatched(policy, rule)):
            return dead
        if (shadows := self._shadows.shadowing_rules(policy, rule)) and not self._reachable_over_ipv6(rule, shadows):
            return DeadRule(
                rule.name,
                "shadowed",
                by=", ".join(shadows),
                explanation=f"shadowed by {format_list(shadows)}",
            )
        return None

    def _reachable_over_ipv6(self, rule: CalicoRule, shadows: tuple[str, ...]) -> bool:
        """Return whether IPv6 packets may get past the rules that shadow a rule over IPv4."""
        policies = (policy for tier in self._view.tiers for policy in tier.policies)
        earlier = (each for policy in policies for each in policy.rules[rule.direction] if each.name in shadows)
        return self._dual_stack and 6 in rule.families and any(6 not in each.families for each in earlier)

    def _unmatched(self, policy: CalicoPolicy, rule: CalicoRule) -> DeadRule | None:
        """Report a rule that matches no existing endpoint or named port."""
        entities = {True: (rule.destination, "destination"), False: (rule.source, "source")}
        for is_destination, (entity, name) in entities.items():
            is_subject = is_destination is (rule.direction is Direction.INGRESS)
            members = self._view.selected(policy) if is_subject else self._view.index.universe
            if entity.selector.included is not None:
                members &= self._view.index.select(entity.selector.included)
                if not members:
                    reason = explain_unmatched(self._view, self._world, entity.selector.included, subjects=is_subject)
                    return DeadRule(rule.name, "no-matching-peers", explanation=f"the {name} matches nothing: {reason}")
            if reason := self._undefined_ports(rule, entity, members):
                return DeadRule(rule.name, "named-port-undefined", explanation=reason)
        return None

    def _undefined_ports(self, rule: CalicoRule, entity: EntityRule, members: int) -> str:
        """Return an explanation if the entity has only named ports and none resolves, else ""."""
        if entity.ports is None or entity.ports.numbers or not entity.ports.names:
            return ""
        for name in entity.ports.names:
            if any(
                rule.protocols & protocol_bit(protocol) for protocol, _ in self._view.resolve_named_port(name, members)
            ):
                return ""
        names = format_list([f'"{name}"' for name in sorted(entity.ports.names)])
        return f"no matching endpoint has {_protocol_names(rule.protocols)}port named {names}"


def _contradiction(rule: CalicoRule) -> DeadRule | None:
    """Report a rule whose own fields exclude every packet."""
    for entity, name in ((rule.source, "source"), (rule.destination, "destination")):
        selector = entity.selector.included
        if selector is not None:
            if reason := _unsatisfiable_reason(selector):
                reason = f"the {name} selector is unsatisfiable: {reason}"
                return DeadRule(rule.name, "unsatisfiable-selector", explanation=reason)
            if satisfiable_by_objects(selector) is False:
                reason = (
                    f"the {name} selector {_IMPLICIT_LABEL_CONFLICT}; only a manually labelled resource could match"
                )
                return DeadRule(rule.name, "unsatisfiable-by-implicit-labels", explanation=reason)
        if entity.ports is None and not entity.port_numbers:
            return DeadRule(rule.name, "contradictory-ports", explanation=f"{name}.notPorts excludes every port")
        if entity.ports is not None and not entity.ports.names and not entity.port_numbers:
            return DeadRule(rule.name, "contradictory-ports", explanation=f"{name}.notPorts covers all of {name}.ports")
        if not entity.nets and 4 in rule.families:
            return DeadRule(rule.name, "contradictory-nets", explanation=f"{name}.notNets excludes every matching IP")
    if rule.ignored:
        return DeadRule(rule.name, "contradictory-nets", explanation="Felix ignores a rule with a /0 CIDR in notNets")
    if not rule.protocols or (rule.icmp is not None and not rule.icmp):
        return DeadRule(rule.name, "contradictory-protocol", explanation="notProtocol or notICMP excludes every packet")
    if not rule.families:
        return DeadRule(rule.name, "contradictory-ip-version", explanation="the rule mixes IPv4 and IPv6 criteria")
    return None


def _unsatisfiable_reason(selector: Selector) -> str:
    """Explain why a selector is unsatisfiable; "" if it is satisfiable or undecided."""
    return explain_conflict(selector) if satisfiable(selector) is False else ""


def _protocol_names(protocols: int) -> str:
    names = [name for name in PROTOCOL_NUMBERS if protocols & protocol_bits(name)]
    return "a " if protocols == ALL_PROTOCOLS else f"a {' or '.join(names)} "
