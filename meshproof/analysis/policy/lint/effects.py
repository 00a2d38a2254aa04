"""Detect policy manifests that unintentionally deny all traffic or block DNS."""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass

from meshproof.analysis.policy import kubernetes
from meshproof.analysis.policy.additive import AdditiveRule, ParsedSpec, PortMatch, RulePeers
from meshproof.analysis.policy.calico import rules as calico_rules
from meshproof.analysis.policy.calico.cluster_view import DEFAULT_TIER_ORDER, TIER_ORDERS, get_tier_settings
from meshproof.analysis.policy.cilium import parse_cilium_specs
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.policy.identity import CLUSTER, NAMESPACE, NAMESPACE_LABELS, RESERVED
from meshproof.analysis.policy.kubernetes import parse_cluster_policy
from meshproof.analysis.policy.model import (
    Direction,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
)
from meshproof.analysis.policy.selectors.endpoint_labels import NAME, NAMESPACE_PREFIX, ORCHESTRATOR
from meshproof.analysis.policy.selectors.endpoint_labels import NAMESPACE as CALICO_NAMESPACE
from meshproof.analysis.policy.selectors.label_index import OverlapIndex, bit_positions, required_labels
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, find_conflict, matches
from meshproof.analysis.policy.selectors.label_selector import Selector as LabelSelector
from meshproof.analysis.policy.selectors.satisfiable import satisfiable
from meshproof.analysis.policy.selectors.syntax import Selector as CalicoSelector
from meshproof.analysis.policy.selectors.syntax import conjoin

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
class UnintendedEffect:
    """The likely unintended effects of a network policy: it denies all traffic in a direction, or it blocks DNS.

    Attributes:
        denied: directions in which all traffic is denied although the rules allow or deny only some of it.
        deny_only: the policy has only deny rules in those directions.
        dns_blocked: some egress is allowed, but DNS is not.
        dns_rule_missing: no rule allows DNS, not even a dead one.
    """

    policy: Policy
    denied: tuple[Direction, ...]
    deny_only: bool
    dns_blocked: bool
    dns_rule_missing: bool


@dataclass(frozen=True)
class _AllowRule:
    """An Allow rule, or a Pass rule if `passes` is set."""

    direction: Direction
    effective: bool
    dns: bool
    passes: bool = False


@dataclass(frozen=True)
class _PolicySummary:
    """The pods that a policy selects and the traffic that it allows and denies, in one form for all engines.

    Attributes:
        isolates: directions in default deny.
        partial_deny: directions whose deny rules match only some traffic.
        final_deny: directions with a Calico rule that denies all remaining traffic.
    """

    policy: Policy
    subject: CalicoSelector | LabelSelector
    isolates: frozenset[Direction]
    allow_rules: tuple[_AllowRule, ...]
    partial_deny: frozenset[Direction] = frozenset()
    tier_order: float = DEFAULT_TIER_ORDER
    final_deny: frozenset[Direction] = frozenset()

    def may_overlap(self, other: _PolicySummary) -> bool:
        """Return whether two policies may select the same pod. Selectors of different engines count as overlapping."""
        if self is other or self.policy.cluster != other.policy.cluster:
            return self is other
        if isinstance(self.subject, CalicoSelector) and isinstance(other.subject, CalicoSelector):
            return satisfiable(conjoin(self.subject, other.subject)) is not False
        if isinstance(self.subject, tuple) and isinstance(other.subject, tuple):
            return not find_conflict((*self.subject, *other.subject))
        return True

    def closes_egress(self, other: _PolicySummary) -> bool:
        """Return whether this policy denies egress by default for pods that `other` may select, in the same tier."""
        closed = Direction.EGRESS in self.isolates | self.final_deny
        return closed and self.tier_order == other.tier_order and self.may_overlap(other)

    def allows(self, direction: Direction, *, dns: bool = False, up_to_tier: float | None = None) -> bool:
        """Return whether an effective rule allows any traffic or, with `dns`, DNS traffic.

        If `up_to_tier` is a tier order, ignore later tiers and the Pass rules of earlier tiers.
        """
        if up_to_tier is not None and self.tier_order > up_to_tier:
            return False
        earlier_tier = up_to_tier is not None and self.tier_order < up_to_tier
        return any(
            rule.effective
            and rule.direction is direction
            and (rule.dns or not dns)
            and not (rule.passes and earlier_tier)
            for rule in self.allow_rules
        )


def find_unintended_effects(snapshot: PolicySnapshot, dead: Collection[tuple[str, str]]) -> Iterator[UnintendedEffect]:
    """Yield the policies that unintentionally deny all traffic or DNS. `dead` has (cluster, path) of the dead rules."""
    summaries = [summary for policy in snapshot.policies for summary in _summarize(policy, snapshot, dead)]
    overlaps = OverlapIndex([required_labels(summary.subject) for summary in summaries])
    for summary in summaries:
        candidates = [
            summaries[number] for number in bit_positions(overlaps.candidates(required_labels(summary.subject)))
        ]
        denied = tuple(
            direction
            for direction in Direction
            if direction in summary.isolates
            and (direction in summary.partial_deny or any(rule.direction is direction for rule in summary.allow_rules))
            and not any(
                other.allows(direction, up_to_tier=summary.tier_order) and other.may_overlap(summary)
                for other in candidates
            )
        )
        dns_blocked = summary.allows(Direction.EGRESS) and not any(
            other.allows(Direction.EGRESS, dns=True, up_to_tier=summary.tier_order) and other.may_overlap(summary)
            for other in candidates
        )
        dns_blocked = dns_blocked and any(other.closes_egress(summary) for other in candidates)
        if denied or dns_blocked:
            deny_only = not any(rule.direction in denied for rule in summary.allow_rules)
            dns_rule_missing = not any(rule.dns for rule in summary.allow_rules if rule.direction is Direction.EGRESS)
            yield UnintendedEffect(summary.policy, denied, deny_only, dns_blocked, dns_rule_missing)


def _summarize(policy: Policy, snapshot: PolicySnapshot, dead: Collection[tuple[str, str]]) -> Iterator[_PolicySummary]:
    name = snapshot.options.cluster_names.get(policy.cluster, policy.cluster)
    if policy.kind in _CALICO_KINDS:
        yield from _summarize_calico(policy, snapshot, dead)
    elif policy.kind is PolicyKind.KUBERNETES_NETWORK_POLICY:
        yield _summarize_spec(kubernetes.parse_network_policy(policy, name), name, dead)
    elif kubernetes.is_in_tier(snapshot, policy):
        yield _summarize_spec(parse_cluster_policy(policy, name), name, dead)
    elif policy.kind in _CILIUM_KINDS:
        yield from (
            _summarize_spec(spec, name, dead)
            for spec in parse_cilium_specs(policy, name, snapshot)
            if _selects_pods(spec)
        )


def _selects_pods(spec: ParsedSpec) -> bool:
    """Return whether a spec can select pods, not just Cilium's health or ingress endpoints, which query no DNS."""
    required = {term.key for term in spec.subject if term.operator in (LabelOperator.IN, LabelOperator.EXISTS)}
    return not find_conflict(spec.subject) and required.isdisjoint({f"{RESERVED}health", f"{RESERVED}ingress"})


def _summarize_calico(
    policy: Policy, snapshot: PolicySnapshot, dead: Collection[tuple[str, str]]
) -> Iterator[_PolicySummary]:
    parsed = calico_rules.parse_calico_policy(policy)
    if parsed.is_normal:
        allow_rules = tuple(
            _AllowRule(
                direction,
                (policy.cluster, rule.name) not in dead,
                _calico_matches_dns(rule),
                passes=rule.action is calico_rules.CalicoAction.PASS,
            )
            for direction, rules in parsed.rules.items()
            for rule in rules
            if rule.action in (calico_rules.CalicoAction.ALLOW, calico_rules.CalicoAction.PASS)
        )
        deny_rules = {
            direction: [rule for rule in rules if rule.action is calico_rules.CalicoAction.DENY]
            for direction, rules in parsed.rules.items()
        }
        partial_deny = frozenset(
            direction
            for direction, rules in deny_rules.items()
            if rules and not any(rule.matches_all for rule in rules)
        )
        tier_order, default_deny = get_tier_settings(snapshot, policy.cluster, parsed.tier)
        yield _PolicySummary(
            policy=policy,
            subject=parsed.selector,
            isolates=parsed.types if default_deny else frozenset(),
            allow_rules=allow_rules,
            partial_deny=partial_deny,
            tier_order=tier_order,
            final_deny=frozenset(direction for direction, rules in deny_rules.items() if rules) - partial_deny,
        )


def _calico_matches_dns(rule: calico_rules.CalicoRule) -> bool:
    selector, has_udp = rule.peer.selector.included, rule.protocols & calico_rules.protocol_bit(Protocol.UDP)
    if has_udp and selector and _singles_out_dns(selector.matches, _CALICO_DNS):
        return True
    if not has_udp or DNS_PORT not in rule.destination.port_numbers:
        return bool(rule.destination.ports and rule.destination.ports.names)
    return rule.destination.ports is not None or selector is None or selector.matches(_CALICO_DNS)


def _singles_out_dns(selects: Callable[[dict[str, str]], bool], labels: dict[str, str]) -> bool:
    """Return whether a peer is the DNS pods by their label. Any UDP port may then be their Service's `targetPort`."""
    return selects(labels) and not selects(labels | dict.fromkeys(_DNS_POD, "another"))


def _summarize_spec(spec: ParsedSpec, cluster_name: str, dead: Collection[tuple[str, str]]) -> _PolicySummary:
    cluster = spec.policy.cluster
    allow_rules = tuple(
        _AllowRule(rule.direction, (cluster, rule.path) not in dead, _matches_dns(rule.ports, rule.peers, cluster_name))
        for rule in spec.rules
        if not (rule.deny or rule.passes or rule.empty_reason)
    )
    denying = {rule.direction for rule in spec.rules if rule.deny}
    deny_all = {rule.direction for rule in spec.rules if rule.empty_reason or (rule.deny and _matches_all(rule))}
    order = TIER_ORDERS.get(spec.tier, DEFAULT_TIER_ORDER)
    return _PolicySummary(spec.policy, spec.subject, spec.isolates, allow_rules, frozenset(denying - deny_all), order)


def _matches_all(rule: AdditiveRule) -> bool:
    return rule.ports is None and (rule.peers is None or any(not selector for selector in rule.peers.selectors))


def _matches_dns(ports: Iterable[PortMatch] | None, peers: RulePeers | None, cluster: str) -> bool:
    labels = {
        **_DNS_POD,
        NAMESPACE: _DNS_NAMESPACE,
        f"{NAMESPACE_LABELS}kubernetes.io/metadata.name": _DNS_NAMESPACE,
        CLUSTER: cluster,
    }

    def selects(pod: dict[str, str]) -> bool:
        return any(matches(selector, pod) for selector in (peers.selectors if peers else ()))

    if ports is None:
        return peers is None or bool(peers.blocks or peers.unresolved) or selects(labels)
    any_port = _singles_out_dns(selects, labels)
    return any(
        port.name or (port.protocol is Protocol.UDP and (any_port or port.first <= DNS_PORT <= port.last))
        for port in ports
    )
