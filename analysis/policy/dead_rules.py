"""Find Kubernetes and Cilium policy rules that never match, and explain why."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from ipaddress import IPv6Network

from analysis.policy.additive import Block, Peers, PortSpan, Rule, Unit
from analysis.policy.cilium.evaluation import read_policies
from analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, RESERVED, Identities, PodIndex
from analysis.policy.kubernetes.network_policy import KubernetesEngine
from analysis.policy.model import DeadRule, Engine, Protocol, World
from analysis.policy.selectors.label_selector import Operator, Requirement, Selector, conflict, implies
from analysis.policy.sets.cidrs import addresses
from analysis.policy.sets.intervals import IntervalSet

_HOLLOW = {
    "empty-rule": "a rule without peers or ports matches nothing",
    "empty-peer-list": "an empty peer list matches nothing",
    "entity-none": 'the entity "none" matches nothing',
}


def dead_rules_of_union(world: World) -> tuple[DeadRule, ...]:
    """Return the dead rules in policy order.

    A policy that selects nothing is reported once, under its own path. Reasons that depend on existing pods are
    reported only for clusters with known endpoints.
    """
    return tuple(_DeadRules(world).found())


class _DeadRules:
    def __init__(self, world: World) -> None:
        identities = Identities(world)
        self._pods = PodIndex(world.endpoints, identities)
        self._inhabited = {endpoint.cluster for endpoint in world.endpoints}
        self._managed = addresses(world.options.pod_cidrs) if world.engine is Engine.CILIUM else IntervalSet()
        if world.engine is Engine.KUBERNETES:
            engine = KubernetesEngine(world)
            self._units, self._refused = engine.index.units, engine.refused
        else:
            self._units, self._refused = read_policies(world, identities)
        self._denials: dict[tuple[str, Selector], list[Rule]] = {}
        for spec in self._units:
            for rule in (rule for rule in spec.rules if rule.deny):
                self._denials.setdefault((spec.policy.cluster, spec.subject), []).append(rule)
        self._denied: dict[tuple[str, Selector], list[Rule]] = {}
        self._met: dict[Selector, bool] = {}

    def found(self) -> Iterator[DeadRule]:
        for policy, reason in self._refused:
            yield DeadRule(policy.path, "invalid", explanation=f"invalid policy: {reason}", cluster=policy.cluster)
        for spec in self._units:
            dead = self._dead_unit(spec)
            for each in (dead,) if dead else map(partial(self._dead, spec), spec.rules):
                if each is not None:
                    yield replace(each, cluster=spec.policy.cluster)

    def _dead_unit(self, spec: Unit) -> DeadRule | None:
        if reason := conflict(spec.subject):
            reason = f"the policy selector is unsatisfiable: {reason}"
            return DeadRule(spec.path, "unsatisfiable-selector", explanation=reason)
        if self._is_inhabited(spec) and not any(True for _ in self._pods.selected(spec.subject)):
            selector = _told((spec.subject,))
            return DeadRule(spec.path, "selects-no-endpoints", explanation=f"no pod in the cluster matches {selector}")
        return None

    def _is_inhabited(self, spec: Unit) -> bool:
        return spec.policy.cluster in self._inhabited

    def _dead(self, spec: Unit, rule: Rule) -> DeadRule | None:
        if rule.hollow:
            return DeadRule(rule.path, rule.hollow, explanation=_HOLLOW[rule.hollow])
        peers = rule.peers
        if peers is not None and not peers.unknown:
            if dead := self._contradiction(rule, peers):
                return dead
            if peers.blocks and not peers.selectors and self._managed and _all(peers.blocks) <= self._managed:
                return DeadRule(
                    rule.path,
                    "cidr-covers-only-managed-endpoints",
                    explanation="the CIDRs contain only pod IPs, and Cilium matches pods by identity, not by CIDR",
                )
        if reason := self._undefined_ports(spec, rule):
            return DeadRule(rule.path, "named-port-undefined", explanation=reason)
        if not rule.deny and (by := self._denial_over(spec, rule)):
            return DeadRule(rule.path, "covered-by-deny", by=by, explanation=f"fully overridden by {by}")
        if peers is not None and self._is_inhabited(spec) and self._is_about_nobody(peers):
            no_pod = f"no existing pod matches {_told(peers.selectors)}"
            reason = no_pod if peers.selectors else "the referenced Service does not exist or has no backends"
            return DeadRule(rule.path, "no-matching-peers", explanation=reason)
        return None

    def _contradiction(self, rule: Rule, peers: Peers) -> DeadRule | None:
        conflicts = [conflict(selector) for selector in peers.selectors]
        empty = [block for block in peers.blocks if not _is_six(block) and not _held(block)]
        if not all(conflicts) or len(empty) < len(peers.blocks):
            return None
        if conflicts:
            return DeadRule(rule.path, "unsatisfiable-selector", explanation=conflicts[0])
        if empty:
            cidr = empty[0].network
            return DeadRule(rule.path, "contradictory-nets", explanation=f"`except` covers all of {cidr}")
        return None

    def _undefined_ports(self, spec: Unit, rule: Rule) -> str:
        """Return an explanation if the rule has only named ports and no destination pod defines one, else ""."""
        if not self._is_inhabited(spec) or not rule.ports or not all(port.name for port in rule.ports):
            return ""
        if rule.direction.value == "ingress":
            targets = list(self._pods.selected(spec.subject))
        else:
            selectors = ((),) if rule.peers is None else rule.peers.selectors
            targets = [pod for selector in selectors for pod in self._pods.selected(selector)]
        defined = {(name, protocol) for pod in targets for name, protocol, _ in pod.ports}
        if not targets or any((port.name, port.protocol) in defined for port in rule.ports):
            return ""
        names = " or ".join(f'"{name}"' for name in dict.fromkeys(port.name for port in rule.ports))
        return f"no destination pod has a port named {names}"

    def _denial_over(self, spec: Unit, rule: Rule) -> str:
        return next(
            (
                deny_rule.path
                for deny_rule in self._denials_for(spec)
                if deny_rule.direction is rule.direction
                and _within_ports(rule.ports, deny_rule.ports)
                and _within_peers(rule.peers, deny_rule.peers)
            ),
            "",
        )

    def _denials_for(self, spec: Unit) -> list[Rule]:
        """Return the deny rules of the same cluster that apply to every pod that the spec selects."""
        key = spec.policy.cluster, spec.subject
        if key not in self._denied:
            self._denied[key] = [
                deny_rule
                for (cluster, subject), deny_rules in self._denials.items()
                if cluster == spec.policy.cluster and implies(spec.subject, subject)
                for deny_rule in deny_rules
            ]
        return self._denied[key]

    def _is_about_nobody(self, peers: Peers) -> bool:
        if peers.blocks or peers.unknown:
            return False
        return not any(self._is_met(selector) for selector in peers.selectors)

    def _is_met(self, selector: Selector) -> bool:
        """Return whether any peer matches. Reserved identities (host, world) are assumed to exist."""
        if selector not in self._met:
            reserved = any(each.key.startswith(RESERVED) for each in selector)
            self._met[selector] = not selector or reserved or any(True for _ in self._pods.selected(selector))
        return self._met[selector]


def _is_six(block: Block) -> bool:
    return isinstance(block.network, IPv6Network)


def _held(block: Block) -> IntervalSet:
    return addresses([str(block.network)]) - addresses([str(each) for each in block.excepted])


def _all(blocks: tuple[Block, ...]) -> IntervalSet:
    """Return the union of the blocks, or the entire IPv4 space if any block is IPv6."""
    if any(map(_is_six, blocks)):
        return addresses(["0.0.0.0/0"])
    union = IntervalSet()
    for block in blocks:
        union = union | _held(block)
    return union


def _within_peers(inner: Peers | None, outer: Peers | None) -> bool:
    """Return True only if `inner` is provably a subset of `outer`."""
    if outer is None:
        return True
    if any(not selector for selector in outer.selectors):
        return True
    if inner is None or inner.unknown:
        return False
    if inner.blocks and (any(map(_is_six, inner.blocks)) or not _all(inner.blocks) <= _all(outer.blocks)):
        return False
    return all(any(implies(narrow, wide) for wide in outer.selectors) for narrow in inner.selectors)


def _within_ports(inner: tuple[PortSpan, ...] | None, outer: tuple[PortSpan, ...] | None) -> bool:
    if outer is None:
        return True
    if inner is None:
        return False
    by_number = [each for each in outer if not each.name]
    numbers = {
        protocol: IntervalSet.of((each.first, each.last) for each in by_number if each.protocol is protocol)
        for protocol in Protocol
    }
    return all(
        each in outer if each.name else IntervalSet.of([(each.first, each.last)]) <= numbers[each.protocol]
        for each in inner
    )


def _told(selectors: tuple[Selector, ...]) -> str:
    requirements = [
        [_in_words(each) for each in selector if each.operator is not Operator.EXISTS] for selector in selectors
    ]
    conjunctions = [" and ".join(filter(None, each)) for each in requirements]
    return "; or ".join(filter(None, conjunctions)) or "the selector"


def _in_words(requirement: Requirement) -> str:
    """Format a requirement with short names for the implicit cluster and namespace labels."""
    if requirement.key == CLUSTER and requirement.values == {""}:
        return ""
    aliases = {NAMESPACE: "namespace", CLUSTER: "cluster"}
    key = requirement.key.replace(NAMESPACE_LABELS, "namespace label ")
    return str(replace(requirement, key=aliases.get(key, key)))
