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

from analysis.policy.calico.cluster_view import ClusterView, Stage, TierPolicies
from analysis.policy.calico.packet_sets import (
    Bearers,
    Bits,
    Product,
    Space,
    difference,
    product_of,
    product_of_today,
    within,
)
from analysis.policy.calico.rules import Action, CalicoPolicy, Rule
from analysis.policy.model import Direction
from analysis.policy.selectors.label_index import numbers_of
from analysis.policy.selectors.overlaps import Overlaps, demands_of

PARTS = 64
"""A rule whose packet set splits into more parts than this is assumed to be reachable."""

_IPV4 = 4


class TooManyPartsError(Exception):
    """A packet set split into more than `MAX_PARTS` parts."""


class Shadows:
    """Finds the shadowed rules of one cluster."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._inhabited = view.is_inhabited
        self._standing = [
            (tier, (policy, self._subjects(policy)))
            for tier in view.tiers
            for policy in tier.policies
            if not policy.is_staged
        ]
        self._overlaps = Overlaps([demands_of(policy.selector) for _, (policy, _) in self._standing])
        self._passing = {
            tier.name
            for tier in view.tiers
            for policy in tier.policies
            if any(rule.action is Action.PASS for rules in policy.rules.values() for rule in rules)
        }
        self._today: dict[int, Product] = {}
        self._before: dict[tuple[int, Direction], list[_Stretch]] = {}

    def over(self, policy: CalicoPolicy, rule: Rule) -> tuple[str, ...]:
        """Return the names of the rules that shadow `rule`; a single name if one rule suffices.

        The result is empty if the rule may be reachable. IPv6-only rules are not analysed.
        """
        if _IPV4 not in rule.families:
            return ()
        first = self._first_over_one_packet(policy, rule)
        if first is not None:
            first_policy, first_rule = first
            if first_rule is rule:
                return ()
            packets = self._product(rule, self._subjects(policy))
            if first_policy.tier not in self._passing and not difference(
                packets, self._product(first_rule, self._subjects(first_policy))
            ):
                return (first_rule.name,)
        tiers = self._tiers_before(policy, rule.direction)
        if self._inhabited and not self._reckon(policy, rule, tiers, self._product_today):
            return ()
        return self._reckon(policy, rule, tiers, self._product)

    def _first_over_one_packet(self, policy: CalicoPolicy, rule: Rule) -> tuple[CalicoPolicy, Rule] | None:
        """Return the first rule that matches one sample packet of `rule`.

        This fast path proves most rules reachable and finds the shadowing rule for most others.
        """
        packet = self._packet(policy, rule) if policy.is_normal and rule.direction in policy.types else None
        if packet is None:
            return None
        member, product = packet
        for tier, policies in self._view.standing(member, rule.direction, Stage.NORMAL):
            match = next(
                (
                    (owner, candidate)
                    for owner in policies
                    for candidate in owner.rules[rule.direction]
                    if candidate is rule
                    or (_decides(candidate) and within(product, self._product_today(candidate, product[0])))
                ),
                None,
            )
            if match is None and tier.drops:
                return None
            if match is not None and (match[1] is rule or match[1].action is not Action.PASS):
                return match
        return None

    def _packet(self, policy: CalicoPolicy, rule: Rule) -> tuple[int, Product] | None:
        """Return (selected endpoint, packet) for one packet that the rule matches, or None."""
        ingress = rule.direction is Direction.INGRESS
        local, peer = (rule.destination, rule.source) if ingress else (rule.source, rule.destination)
        index = self._view.index
        subjects = self._view.selected(policy)
        if local.peer.known is not None:
            subjects &= index.select(local.peer.known)
        # An unknown address matches no label selector, so it is the least likely to be shadowed.
        peers = index.everything + 1 if peer.peer.known is None else index.select(peer.peer.known)
        if not subjects or not peers:
            return None
        subject, other = Bits(subjects).one(), Bits(peers).one()
        sides = (other, subject) if ingress else (subject, other)
        _, _, _, *header = self._product_today(rule, subject)
        return subject.value.bit_length() - 1, (subject, *sides, *(each.one() for each in header))

    def _reckon(self, policy: CalicoPolicy, rule: Rule, tiers: list[_Stretch], build_set: _Reading) -> tuple[str, ...]:
        trace = _Walk(build_set(rule, self._subjects(policy)))
        try:
            for tier, entries in tiers:
                if self._ask(trace, tier, entries, rule, build_set):
                    break
                if not trace.rest:
                    return trace.shadows
        except TooManyPartsError:
            return ()
        return () if trace.rest else trace.shadows

    def _ask(self, trace: _Walk, tier: TierPolicies, entries: list[_Entry], until: Rule, build_set: _Reading) -> bool:
        """Trace the set through a tier. Return True once it reaches `until` or is empty."""
        passed: list[Product] = []
        for policy, subjects in entries:
            for rule in policy.rules[until.direction]:
                if rule is until:
                    return True
                if not _decides(rule):
                    continue
                other = build_set(rule, subjects)
                if rule.action is Action.PASS:
                    passed += trace.meeting(other)
                trace.meet(rule.name, other)
                if not trace.rest and not passed:
                    return True
        if tier.drops:
            for _, subjects in entries:
                trace.end(f"tier/{tier.name}/end", subjects)
        trace.rest += passed
        return False

    def _tiers_before(self, policy: CalicoPolicy, direction: Direction) -> list[_Stretch]:
        """Return the tiers up to the policy's, with the policies of the same stage whose endpoints may overlap."""
        key = id(policy), direction
        if key not in self._before:
            self._before[key] = list(self._found_before(policy, direction))
        return self._before[key]

    def _found_before(self, policy: CalicoPolicy, direction: Direction) -> Iterator[_Stretch]:
        selected = self._subjects(policy)
        stage = policy.untracked, policy.pre_dnat
        candidates = numbers_of(self._overlaps.near(demands_of(policy.selector)))
        for tier, entries in groupby((self._standing[number] for number in candidates), key=itemgetter(0)):
            relevant = [
                (each, subjects)
                for _, (each, subjects) in entries
                if direction in each.types
                and (each.untracked, each.pre_dnat) == stage
                and (each.on_forward or not policy.on_forward)
                and not selected.apart(subjects)
            ]
            if relevant:
                yield (tier if policy.is_normal else replace(tier, drops=False)), relevant
            if tier.name == policy.tier:
                return

    def _subjects(self, policy: CalicoPolicy) -> Space:
        """Return the selected endpoints, or the symbolic selector if there is no pod inventory."""
        return Bits(self._view.selected(policy)) if self._inhabited else Bearers(policy.selector)

    def _product(self, rule: Rule, subjects: Space) -> Product:
        return product_of(rule, subjects, self._view.index)

    def _product_today(self, rule: Rule, subjects: Space) -> Product:
        if id(rule) not in self._today:
            self._today[id(rule)] = product_of_today(rule, subjects, self._view.index)
        return (subjects, *self._today[id(rule)][1:])


def _decides(rule: Rule) -> bool:
    """Return whether a match ends the evaluation of the tier."""
    return rule.action is not Action.LOG and _IPV4 in rule.families and not (rule.ignored or rule.layer_7)


_Entry: TypeAlias = tuple[CalicoPolicy, Space]
_Stretch: TypeAlias = tuple[TierPolicies, list[_Entry]]
_Reading: TypeAlias = Callable[[Rule, Space], Product]


@dataclass
class _Walk:
    """The packets of a rule that no earlier rule has matched yet."""

    origin: Product

    def __post_init__(self) -> None:
        self.rest = [self.origin]
        self._met: dict[str, bool] = {}

    @property
    def shadows(self) -> tuple[str, ...]:
        """The names of the rules that removed packets; a single name if one rule covers them all."""
        sole = next((name for name, covers in self._met.items() if covers), None)
        return (sole,) if sole else tuple(self._met)

    def meeting(self, other: Product) -> list[Product]:
        """Return the remaining parts that may intersect `other`."""
        return [
            part for part in self.rest if not any(left.apart(right) for left, right in zip(part, other, strict=True))
        ]

    def meet(self, name: str, other: Product) -> None:
        """Remove the packets that a rule matches."""
        remainders = [difference(part, other) for part in self.rest]
        self._take(name, remainders, lambda: difference(self.origin, other))

    def end(self, name: str, subjects: Space) -> None:
        """Remove all packets of the given endpoints."""

        def without(part: Product) -> list[Product]:
            rest = part[0].minus(subjects)
            return [] if rest is None else [(rest, *part[1:])]

        self._take(name, [without(part) for part in self.rest], lambda: without(self.origin))

    def _take(self, name: str, remainders: list[list[Product]], origin_remainder: Callable[[], list[Product]]) -> None:
        if any(rest != [part] for part, rest in zip(self.rest, remainders, strict=True)):
            self._met[name] = self._met.get(name, False) or not origin_remainder()
            self.rest = [part for rest in remainders for part in rest]
            if len(self.rest) > PARTS:
                raise TooManyPartsError
