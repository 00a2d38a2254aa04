"""Find Calico rules that are shadowed by earlier rules or tiers.

The packet set of a rule is traced through the tiers. Allow and Deny remove the packets that they match, Pass defers
them to the next tier, and a tier's default deny removes the rest. The rule is shadowed if no packet reaches it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import groupby
from operator import itemgetter
from typing import TypeAlias

from meshproof.analysis.policy.calico.cluster_view import ClusterView, EnforcementStage, TierPolicies
from meshproof.analysis.policy.calico.packet_sets import (
    BitDimension,
    Dimension,
    LabelDimension,
    PacketSet,
    concrete_packet_set,
    difference,
    is_subset,
    symbolic_packet_set,
)
from meshproof.analysis.policy.calico.rules import CalicoAction, CalicoPolicy, CalicoRule
from meshproof.analysis.policy.model import Direction
from meshproof.analysis.policy.selectors.label_index import bit_positions
from meshproof.analysis.policy.selectors.overlaps import OverlapIndex, required_labels

MAX_PARTS = 64
"""A rule whose packet set splits into more parts than this is assumed to be reachable."""

_IPV4 = 4


class TooManyPartsError(Exception):
    """A packet set split into more than `MAX_PARTS` parts."""


class ShadowAnalysis:
    """Finds the shadowed rules of one cluster."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._has_pods = view.has_pods
        self._enforced = [
            (tier, (policy, self._subjects(policy)))
            for tier in view.tiers
            for policy in tier.policies
            if not policy.is_staged
        ]
        self._overlaps = OverlapIndex([required_labels(policy.selector) for _, (policy, _) in self._enforced])
        self._tiers_with_pass = {
            tier.name
            for tier in view.tiers
            for policy in tier.policies
            if any(rule.action is CalicoAction.PASS for rules in policy.rules.values() for rule in rules)
        }
        self._concrete_cache: dict[int, PacketSet] = {}
        self._tier_cache: dict[tuple[int, Direction], list[_TierEntries]] = {}

    def shadowing_rules(self, policy: CalicoPolicy, rule: CalicoRule) -> tuple[str, ...]:
        """Return the names of the rules that shadow `rule`; a single name if one rule suffices.

        The result is empty if the rule may be reachable. IPv6-only rules are not analysed.
        """
        if _IPV4 not in rule.families:
            return ()
        first = self._first_match_for_sample(policy, rule)
        if first is not None:
            first_policy, first_rule = first
            if first_rule is rule:
                return ()
            packets = self._symbolic_set(rule, self._subjects(policy))
            if first_policy.tier not in self._tiers_with_pass and not difference(
                packets, self._symbolic_set(first_rule, self._subjects(first_policy))
            ):
                return (first_rule.name,)
        tiers = self._tiers_before(policy, rule.direction)
        if self._has_pods and not self._trace(policy, rule, tiers, self._concrete_set):
            return ()
        return self._trace(policy, rule, tiers, self._symbolic_set)

    def _first_match_for_sample(self, policy: CalicoPolicy, rule: CalicoRule) -> tuple[CalicoPolicy, CalicoRule] | None:
        """Return the first rule that matches one sample packet of `rule`.

        This fast path proves most rules reachable and finds the shadowing rule for most others.
        """
        packet = self._sample_packet(policy, rule) if policy.is_normal and rule.direction in policy.types else None
        if packet is None:
            return None
        member, product = packet
        for tier, policies in self._view.applicable_policies(member, rule.direction, EnforcementStage.NORMAL):
            match = next(
                (
                    (owner, candidate)
                    for owner in policies
                    for candidate in owner.rules[rule.direction]
                    if candidate is rule
                    or (_is_terminating(candidate) and is_subset(product, self._concrete_set(candidate, product[0])))
                ),
                None,
            )
            if match is None and tier.default_deny:
                return None
            if match is not None and (match[1] is rule or match[1].action is not CalicoAction.PASS):
                return match
        return None

    def _sample_packet(self, policy: CalicoPolicy, rule: CalicoRule) -> tuple[int, PacketSet] | None:
        """Return (selected endpoint, packet) for one packet that the rule matches, or None."""
        ingress = rule.direction is Direction.INGRESS
        local, peer = (rule.destination, rule.source) if ingress else (rule.source, rule.destination)
        index = self._view.index
        subjects = self._view.selected(policy)
        if local.selector.included is not None:
            subjects &= index.select(local.selector.included)
        # An unknown address matches no label selector, so it is the least likely to be shadowed.
        peers = index.universe + 1 if peer.selector.included is None else index.select(peer.selector.included)
        if not subjects or not peers:
            return None
        subject, other = BitDimension(subjects).sample(), BitDimension(peers).sample()
        sides = (other, subject) if ingress else (subject, other)
        _, _, _, *header = self._concrete_set(rule, subject)
        return subject.value.bit_length() - 1, (subject, *sides, *(each.sample() for each in header))

    def _trace(
        self, policy: CalicoPolicy, rule: CalicoRule, tiers: list[_TierEntries], build_set: _SetBuilder
    ) -> tuple[str, ...]:
        trace = _Trace(build_set(rule, self._subjects(policy)))
        try:
            for tier, entries in tiers:
                if self._trace_tier(trace, tier, entries, rule, build_set):
                    break
                if not trace.rest:
                    return trace.shadows
        except TooManyPartsError:
            return ()
        return () if trace.rest else trace.shadows

    def _trace_tier(
        self, trace: _Trace, tier: TierPolicies, entries: list[_Entry], until: CalicoRule, build_set: _SetBuilder
    ) -> bool:
        """Trace the set through a tier. Return True once it reaches `until` or is empty."""
        passed: list[PacketSet] = []
        for policy, subjects in entries:
            for rule in policy.rules[until.direction]:
                if rule is until:
                    return True
                if not _is_terminating(rule):
                    continue
                other = build_set(rule, subjects)
                if rule.action is CalicoAction.PASS:
                    passed += trace.intersecting(other)
                trace.subtract_rule(rule.name, other)
                if not trace.rest and not passed:
                    return True
        if tier.default_deny:
            for _, subjects in entries:
                trace.subtract_endpoints(f"tier/{tier.name}/end", subjects)
        trace.rest += passed
        return False

    def _tiers_before(self, policy: CalicoPolicy, direction: Direction) -> list[_TierEntries]:
        """Return the tiers up to the policy's, with the policies of the same stage whose endpoints may overlap."""
        key = id(policy), direction
        if key not in self._tier_cache:
            self._tier_cache[key] = list(self._find_tiers_before(policy, direction))
        return self._tier_cache[key]

    def _find_tiers_before(self, policy: CalicoPolicy, direction: Direction) -> Iterator[_TierEntries]:
        selected = self._subjects(policy)
        stage = policy.untracked, policy.pre_dnat
        candidates = bit_positions(self._overlaps.candidates(required_labels(policy.selector)))
        for tier, entries in groupby((self._enforced[number] for number in candidates), key=itemgetter(0)):
            relevant = [
                (each, subjects)
                for _, (each, subjects) in entries
                if direction in each.types
                and (each.untracked, each.pre_dnat) == stage
                and (each.apply_on_forward or not policy.apply_on_forward)
                and not selected.is_disjoint(subjects)
            ]
            if relevant:
                yield (tier if policy.is_normal else replace(tier, default_deny=False)), relevant
            if tier.name == policy.tier:
                return

    def _subjects(self, policy: CalicoPolicy) -> Dimension:
        """Return the selected endpoints, or the symbolic selector if there is no pod inventory."""
        return BitDimension(self._view.selected(policy)) if self._has_pods else LabelDimension(policy.selector)

    def _symbolic_set(self, rule: CalicoRule, subjects: Dimension) -> PacketSet:
        return symbolic_packet_set(rule, subjects, self._view.index)

    def _concrete_set(self, rule: CalicoRule, subjects: Dimension) -> PacketSet:
        if id(rule) not in self._concrete_cache:
            self._concrete_cache[id(rule)] = concrete_packet_set(rule, subjects, self._view.index)
        return (subjects, *self._concrete_cache[id(rule)][1:])


def _is_terminating(rule: CalicoRule) -> bool:
    """Return whether a match ends the evaluation of the tier."""
    return rule.action is not CalicoAction.LOG and _IPV4 in rule.families and not (rule.ignored or rule.layer_7)


_Entry: TypeAlias = tuple[CalicoPolicy, Dimension]
_TierEntries: TypeAlias = tuple[TierPolicies, list[_Entry]]
_SetBuilder: TypeAlias = Callable[[CalicoRule, Dimension], PacketSet]


@dataclass
class _Trace:
    """The packets of a rule that no earlier rule has matched yet."""

    origin: PacketSet

    def __post_init__(self) -> None:
        self.rest = [self.origin]
        self._covers_origin: dict[str, bool] = {}

    @property
    def shadows(self) -> tuple[str, ...]:
        """The names of the rules that removed packets; a single name if one rule covers them all."""
        sole = next((name for name, covers in self._covers_origin.items() if covers), None)
        return (sole,) if sole else tuple(self._covers_origin)

    def intersecting(self, other: PacketSet) -> list[PacketSet]:
        """Return the remaining parts that may intersect `other`."""
        return [
            part
            for part in self.rest
            if not any(left.is_disjoint(right) for left, right in zip(part, other, strict=True))
        ]

    def subtract_rule(self, name: str, other: PacketSet) -> None:
        """Remove the packets that a rule matches."""
        remainders = [difference(part, other) for part in self.rest]
        self._update(name, remainders, lambda: difference(self.origin, other))

    def subtract_endpoints(self, name: str, subjects: Dimension) -> None:
        """Remove all packets of the given endpoints."""

        def without(part: PacketSet) -> list[PacketSet]:
            rest = part[0].minus(subjects)
            return [] if rest is None else [(rest, *part[1:])]

        self._update(name, [without(part) for part in self.rest], lambda: without(self.origin))

    def _update(
        self, name: str, remainders: list[list[PacketSet]], origin_remainder: Callable[[], list[PacketSet]]
    ) -> None:
        if any(rest != [part] for part, rest in zip(self.rest, remainders, strict=True)):
            self._covers_origin[name] = self._covers_origin.get(name, False) or not origin_remainder()
            self.rest = [part for rest in remainders for part in rest]
            if len(self.rest) > MAX_PARTS:
                raise TooManyPartsError
