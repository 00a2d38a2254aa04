"""Represent the packets that a Calico rule matches as sets that can be subtracted.

A rule matches a Cartesian product of dimensions: selected endpoints, protocol, addresses, ports and labels. Subtracting
two products gives a union of products. Differences are over-approximated, so an empty result is always exact.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias

from meshproof.analysis.policy.calico.rules import ALL_ICMP, CalicoRule, EntityRule
from meshproof.analysis.policy.selectors.label_index import LabelIndex
from meshproof.analysis.policy.selectors.satisfiable import satisfiable_by_objects
from meshproof.analysis.policy.selectors.terms import All, And, Not, Selector
from meshproof.analysis.policy.sets.intervals import IntervalSet
from meshproof.analysis.policy.sets.ports import ALL_PORTS, EVERY_PORT, PortSet


class Dimension(Protocol):
    """The set of values that a rule matches in one dimension."""

    def minus(self, other: Any) -> Dimension | None:
        """Return a superset of the difference, or None if it is empty."""

    def is_disjoint(self, other: Any) -> bool:
        """Return True only if the sets are provably disjoint."""

    def sample(self) -> Dimension:
        """Return the smallest representable subset."""


PacketSet: TypeAlias = tuple[Dimension, ...]


@dataclass(frozen=True)
class BitDimension:
    """A bitset of small integers."""

    value: int

    def minus(self, other: BitDimension) -> BitDimension | None:
        """Return the difference, or None if it is empty."""
        rest = self.value & ~other.value
        return BitDimension(rest) if rest else None

    def is_disjoint(self, other: BitDimension) -> bool:
        """Return whether the sets are disjoint."""
        return not self.value & other.value

    def sample(self) -> BitDimension:
        """Return the lowest member."""
        return BitDimension(self.value & -self.value)


@dataclass(frozen=True)
class IntervalDimension:
    """An interval set of integers."""

    value: IntervalSet

    def minus(self, other: IntervalDimension) -> IntervalDimension | None:
        """Return the difference, or None if it is empty."""
        rest = self.value - other.value
        return IntervalDimension(rest) if rest else None

    def is_disjoint(self, other: IntervalDimension) -> bool:
        """Return whether the sets are disjoint."""
        return not self.value & other.value

    def sample(self) -> IntervalDimension:
        """Return the lowest member."""
        return IntervalDimension(self.value.lowest)


@dataclass(frozen=True)
class PortDimension:
    """Numeric and named ports. A name can resolve to a different number on each pod."""

    value: PortSet

    def minus(self, other: PortDimension) -> PortDimension | None:
        """Return a superset of the difference, or None if it is empty."""
        names = frozenset() if other.value.numbers == ALL_PORTS else self.value.names - other.value.names
        rest = PortSet(self.value.numbers - other.value.numbers, names)
        return PortDimension(rest) if rest else None

    def is_disjoint(self, other: PortDimension) -> bool:
        """Return whether the numbers are disjoint and neither set has named ports."""
        return not (self.value.names or other.value.names or self.value.numbers & other.value.numbers)

    def sample(self) -> PortDimension:
        """Return the lowest number, or else the first name."""
        numbers, names = self.value.numbers, self.value.names
        return PortDimension(PortSet(numbers.lowest) if numbers else PortSet(names=frozenset(sorted(names)[:1])))


@dataclass(frozen=True)
class LabelDimension:
    """IP addresses, described by the labels of the resources that own them.

    Attributes:
        includes_unknown: the set includes addresses that belong to no known resource.
        existing: bitset of the existing resources that match. A witness among them saves a satisfiability check.
    """

    selector: Selector
    includes_unknown: bool = False
    existing: int = 0

    def minus(self, other: LabelDimension) -> LabelDimension | None:
        """Return a superset of the difference, or None if it is empty."""
        unknown = self.includes_unknown and not other.includes_unknown
        if isinstance(other.selector, All):
            return LabelDimension(Not(other.selector), unknown) if unknown else None
        rest = LabelDimension(And((self.selector, Not(other.selector))), unknown, self.existing & ~other.existing)
        if unknown or rest.existing or satisfiable_by_objects(rest.selector) is not False:
            return self if self.is_disjoint(other) else rest
        return None

    def is_disjoint(self, other: LabelDimension) -> bool:
        """Return whether no address can be in both sets."""
        if (self.includes_unknown and other.includes_unknown) or self.existing & other.existing:
            return False
        return satisfiable_by_objects(And((self.selector, other.selector))) is False

    def sample(self) -> LabelDimension:
        """Return the set itself, which cannot be split."""
        return self


@dataclass(frozen=True)
class OpaqueDimension:
    """A conjunction of opaque match criteria, compared by name only."""

    names: frozenset[str] = frozenset()

    def minus(self, other: OpaqueDimension) -> OpaqueDimension | None:
        """Return None if these criteria imply the other's, else the unchanged set."""
        return None if other.names <= self.names else self

    def is_disjoint(self, other: OpaqueDimension) -> bool:
        """Return False: opaque criteria are never provably disjoint."""
        return False

    def sample(self) -> OpaqueDimension:
        """Return the set itself, which cannot be split."""
        return self


def symbolic_packet_set(rule: CalicoRule, subjects: Dimension, index: LabelIndex) -> PacketSet:
    """Return the packets that a rule matches on the given endpoints, for any possible peer."""
    return (
        subjects,
        _label_dimension(rule.source, index),
        _label_dimension(rule.destination, index),
        *_header_dimensions(rule),
    )


def concrete_packet_set(rule: CalicoRule, subjects: Dimension, index: LabelIndex) -> PacketSet:
    """Return the same set for existing peers and one unknown address only: fast, but not valid for future peers."""
    return subjects, _members(rule.source, index), _members(rule.destination, index), *_header_dimensions(rule)


def is_subset(product: PacketSet, other: PacketSet) -> bool:
    """Return whether `product` is a subset of `other`."""
    return all(left.minus(right) is None for left, right in zip(product, other, strict=True))


def difference(product: PacketSet, other: PacketSet) -> list[PacketSet]:
    """Return `product` minus `other` as a union of products."""
    parts: list[PacketSet] = []
    for index, (left, right) in enumerate(zip(product, other, strict=True)):
        rest = left.minus(right)
        if rest == left:  # disjoint
            return [product]
        if rest is not None:
            parts.append((*product[:index], rest, *product[index + 1 :]))
    return parts


def _header_dimensions(rule: CalicoRule) -> PacketSet:
    return (
        BitDimension(rule.protocols),
        IntervalDimension(rule.source.nets),
        IntervalDimension(rule.destination.nets),
        PortDimension(_ports(rule.source)),
        PortDimension(_ports(rule.destination)),
        IntervalDimension(ALL_ICMP if rule.icmp is None else rule.icmp),
        OpaqueDimension(frozenset(_conditions("from", rule.source) | _conditions("to", rule.destination))),
    )


def _ports(entity: EntityRule) -> PortSet:
    ports = entity.ports or EVERY_PORT
    return PortSet(entity.port_numbers, ports.names) if entity.not_ports else ports


def _label_dimension(entity: EntityRule, index: LabelIndex) -> LabelDimension:
    selector = entity.selector.included
    return (
        LabelDimension(All(), True, index.universe)
        if selector is None
        else LabelDimension(selector, existing=index.select(selector))
    )


def _members(entity: EntityRule, index: LabelIndex) -> BitDimension:
    unknown_bit = index.universe + 1
    return BitDimension(
        index.universe | unknown_bit if entity.selector.included is None else index.select(entity.selector.included)
    )


def _conditions(prefix: str, entity: EntityRule) -> set[str]:
    names = {f"{prefix} notPorts name {name}" for name in entity.not_ports.names}
    if entity.selector.excluded is not None:
        names.add(f"{prefix} notSelector {entity.selector.excluded.canonical}")
    if entity.service is not None:
        names.add(f"{prefix} service {'/'.join(entity.service)}")
    names |= {f"{prefix} domain {domain}" for domain in entity.domains}
    if entity.ports is not None and entity.ports.names and entity.not_ports.numbers:
        names.add(f"{prefix} notPorts {entity.not_ports.numbers.intervals}")
    return names
