"""Find Kubernetes and Cilium policy rules that never match, and explain why."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from meshproof.analysis.policy.additive import AdditiveRule, ParsedSpec, PortMatch, RulePeers
from meshproof.analysis.policy.cilium import CiliumEngine
from meshproof.analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, RESERVED, Identities, PodIndex
from meshproof.analysis.policy.kubernetes import ADMIN, KubernetesEngine
from meshproof.analysis.policy.model import DeadRule, Engine, PolicySnapshot, Protocol
from meshproof.analysis.policy.selectors.label_selector import (
    LabelOperator,
    LabelRequirement,
    Selector,
    find_conflict,
    implies,
)
from meshproof.analysis.policy.sets import IntervalSet, ipv4_set

_EMPTY_EXPLANATIONS = {
    "empty-rule": "a rule without peers or ports matches nothing",
    "empty-peer-list": "an empty peer list matches nothing",
    "entity-none": 'the entity "none" matches nothing',
}


def find_dead_additive_rules(snapshot: PolicySnapshot) -> tuple[DeadRule, ...]:
    """Return the rules of Kubernetes and Cilium network policies that can never match, in policy order.

    A policy that selects nothing is reported once, under its own path. Reasons that depend on existing pods are
    reported only for clusters with known endpoints.
    """
    return tuple(_DeadRuleFinder(snapshot).find())


class _DeadRuleFinder:
    def __init__(self, snapshot: PolicySnapshot) -> None:
        identities = Identities(snapshot)
        self._pods = PodIndex(snapshot.endpoints, identities)
        self._clusters_with_pods = {endpoint.cluster for endpoint in snapshot.endpoints}
        by_identity = snapshot.engine is Engine.CILIUM and snapshot.options.meshed
        self._snapshot, self._managed = snapshot, ipv4_set(snapshot.options.pod_cidrs if by_identity else ())
        engine = KubernetesEngine(snapshot) if snapshot.engine is Engine.KUBERNETES else CiliumEngine(snapshot)
        self._tiered = engine.cluster_policies.specs
        self._specs, self._invalid = engine.index.specs, engine.invalid_policies
        self._deny_rules: dict[tuple[str, Selector], list[AdditiveRule]] = {}
        for spec in self._specs:
            for rule in (rule for rule in spec.rules if rule.deny):
                self._deny_rules.setdefault((spec.policy.cluster, spec.subject), []).append(rule)
        self._deny_cache: dict[tuple[str, Selector], list[AdditiveRule]] = {}
        self._match_cache: dict[Selector, bool] = {}

    def find(self) -> Iterator[DeadRule]:
        for policy, reason in self._invalid:
            yield DeadRule(policy.path, "invalid", explanation=f"invalid policy: {reason}", cluster=policy.cluster)
        for spec in (*self._tiered, *self._specs):
            dead = self._dead_spec(spec)
            for dead_rule in (dead,) if dead else map(partial(self._dead_rule, spec), spec.rules):
                if dead_rule is not None:
                    yield replace(dead_rule, cluster=spec.policy.cluster)

    def _dead_spec(self, spec: ParsedSpec) -> DeadRule | None:
        if reason := find_conflict(spec.subject):
            reason = f"the policy selector is unsatisfiable: {reason}"
            return DeadRule(spec.path, "unsatisfiable-selector", explanation=reason)
        if self._has_pods(spec) and not any(True for _ in self._pods.selected(spec.subject)):
            selector = _format_selectors((spec.subject,))
            return DeadRule(spec.path, "selects-no-endpoints", explanation=f"no pod in the cluster matches {selector}")
        return None

    def _has_pods(self, spec: ParsedSpec) -> bool:
        return spec.policy.cluster in self._clusters_with_pods

    def _dead_rule(self, spec: ParsedSpec, rule: AdditiveRule) -> DeadRule | None:
        if rule.empty_reason:
            return DeadRule(rule.path, rule.empty_reason, explanation=_EMPTY_EXPLANATIONS[rule.empty_reason])
        peers = rule.peers
        if peers is not None and not peers.unresolved:
            if dead := self._contradiction(rule, peers):
                return dead
            only_pods = peers.blocks and not peers.selectors and self._managed and peers.addresses <= self._managed
            if only_pods and not self._snapshot.options_of(spec.policy.cluster).cidrs_match("pods"):
                return DeadRule(
                    rule.path,
                    "cidr-covers-only-managed-endpoints",
                    explanation="the CIDRs contain only pod IPs, and Cilium matches pods by identity, not by CIDR",
                )
        if reason := self._undefined_ports(spec, rule):
            return DeadRule(rule.path, "named-port-undefined", explanation=reason)
        if not rule.deny and (by := self._covering_deny_rule(spec, rule)):
            return DeadRule(rule.path, "covered-by-deny", by=by, explanation=f"fully overridden by {by}")
        if by := self._shadowing_rule(spec, rule):
            return DeadRule(rule.path, "shadowed", by=by, explanation=f"shadowed by {by}")
        if peers is not None and self._has_pods(spec) and self._matches_nothing(peers):
            no_pod = f"no existing pod matches {_format_selectors(peers.selectors)}"
            reason = no_pod if peers.selectors else "the referenced Service does not exist or has no backends"
            return DeadRule(rule.path, "no-matching-peers", explanation=reason)
        return None

    def _contradiction(self, rule: AdditiveRule, peers: RulePeers) -> DeadRule | None:
        conflicts = [find_conflict(selector) for selector in peers.selectors]
        if not all(conflicts) or peers.addresses:
            return None
        if conflicts:
            return DeadRule(rule.path, "unsatisfiable-selector", explanation=conflicts[0])
        if peers.blocks:
            cidr = peers.blocks[0].cidr
            return DeadRule(rule.path, "contradictory-nets", explanation=f"`except` covers all of {cidr}")
        return None

    def _undefined_ports(self, spec: ParsedSpec, rule: AdditiveRule) -> str:
        """Return an explanation if the rule has only named ports and no destination pod defines one, else ""."""
        if not self._has_pods(spec) or not rule.ports or not all(port.name for port in rule.ports):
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

    def _shadowing_rule(self, spec: ParsedSpec, rule: AdditiveRule) -> str:
        """Return the path of an earlier Admin or Baseline rule that matches all traffic of `rule`; "" if none does."""
        for other in self._tiered:
            same_tier = other.tier == spec.tier
            precedes = other is spec or (other.priority < spec.priority if same_tier else other.tier == ADMIN)
            if not precedes or find_conflict((*spec.subject, *other.subject)):
                continue
            for earlier in (candidate for candidate in other.rules if candidate.direction is rule.direction):
                if earlier is rule or (earlier.passes and not same_tier):
                    return ""
                if _covers(earlier, rule) and implies(spec.subject, other.subject):
                    return earlier.path
        return ""

    def _covering_deny_rule(self, spec: ParsedSpec, rule: AdditiveRule) -> str:
        denying = (candidate for candidate in self._deny_rules_for(spec) if candidate.direction is rule.direction)
        return next((candidate.path for candidate in denying if _covers(candidate, rule)), "")

    def _deny_rules_for(self, spec: ParsedSpec) -> list[AdditiveRule]:
        """Return the deny rules of the same cluster that apply to every pod that the spec selects."""
        key = spec.policy.cluster, spec.subject
        if key not in self._deny_cache:
            self._deny_cache[key] = [
                deny_rule
                for (cluster, subject), deny_rules in self._deny_rules.items()
                if cluster == spec.policy.cluster and implies(spec.subject, subject)
                for deny_rule in deny_rules
            ]
        return self._deny_cache[key]

    def _matches_nothing(self, peers: RulePeers) -> bool:
        if peers.blocks or peers.unresolved:
            return False
        return not any(self._has_match(selector) for selector in peers.selectors)

    def _has_match(self, selector: Selector) -> bool:
        """Return whether a selector matches an existing pod. Reserved identities (host, world) are assumed to exist."""
        if selector not in self._match_cache:
            reserved = any(requirement.key.startswith(RESERVED) for requirement in selector)
            self._match_cache[selector] = not selector or reserved or any(True for _ in self._pods.selected(selector))
        return self._match_cache[selector]


def _covers(outer: AdditiveRule, inner: AdditiveRule) -> bool:
    return _within_ports(inner.ports, outer.ports) and _within_peers(inner.peers, outer.peers)


def _within_peers(inner: RulePeers | None, outer: RulePeers | None) -> bool:
    """Return True only if `inner` is provably a subset of `outer`."""
    if outer is None:
        return True
    if any(not selector for selector in outer.selectors):
        return True
    if inner is None or inner.unresolved:
        return False
    if inner.blocks and not inner.addresses <= outer.addresses:
        return False
    return all(any(implies(narrow, wide) for wide in outer.selectors) for narrow in inner.selectors)


def _within_ports(inner: tuple[PortMatch, ...] | None, outer: tuple[PortMatch, ...] | None) -> bool:
    if outer is None:
        return True
    if inner is None:
        return False
    by_number = [port for port in outer if not port.name]
    numbers = {
        protocol: IntervalSet.of((port.first, port.last) for port in by_number if port.protocol is protocol)
        for protocol in Protocol
    }
    return all(
        port in outer if port.name else IntervalSet.of([(port.first, port.last)]) <= numbers[port.protocol]
        for port in inner
    )


def _format_selectors(selectors: tuple[Selector, ...]) -> str:
    requirements = [
        [_format_requirement(term) for term in selector if term.operator is not LabelOperator.EXISTS]
        for selector in selectors
    ]
    conjunctions = [" and ".join(filter(None, terms)) for terms in requirements]
    return "; or ".join(filter(None, conjunctions)) or "the selector"


def _format_requirement(requirement: LabelRequirement) -> str:
    """Format a requirement with short names for the implicit cluster and namespace labels."""
    if requirement.key == CLUSTER and requirement.values == {""}:
        return ""
    aliases = {NAMESPACE: "namespace", CLUSTER: "cluster"}
    key = requirement.key.replace(NAMESPACE_LABELS, "namespace label ")
    return str(replace(requirement, key=aliases.get(key, key)))
