"""Represent the packets that a Calico rule matches as sets that can be subtracted.

A rule matches a Cartesian product of dimensions: selected endpoints, protocol, addresses, ports and labels. Subtracting
two products gives a union of products. Differences are over-approximated, so an empty result is always exact.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias

from analysis.policy.calico.rules import ALL_ICMP, Rule, Side
from analysis.policy.selectors.label_index import LabelIndex
from analysis.policy.selectors.satisfiable import satisfiable_by_objects
from analysis.policy.selectors.terms import All, And, Not, Selector
from analysis.policy.sets.intervals import IntervalSet
from analysis.policy.sets.ports import ALL_PORTS, EVERY_PORT, Ports


class Space(Protocol):
    """The set of values that a rule matches in one dimension."""

    def minus(self, other: Any) -> Space | None:
        """Return a superset of the difference, or None if it is empty."""

    def apart(self, other: Any) -> bool:
        """Return True only if the sets are provably disjoint."""

    def one(self) -> Space:
        """Return the smallest representable subset."""


Product: TypeAlias = tuple[Space, ...]


@dataclass(frozen=True)
class Bits:
    """A bitset of small integers."""

    value: int

    def minus(self, other: Bits) -> Bits | None:
        """Return the difference, or None if it is empty."""
        rest = self.value & ~other.value
        return Bits(rest) if rest else None

    def apart(self, other: Bits) -> bool:
        """Return whether the sets are disjoint."""
        return not self.value & other.value

    def one(self) -> Bits:
        """Return the lowest member."""
        return Bits(self.value & -self.value)


@dataclass(frozen=True)
class Numbers:
    """An interval set of integers."""

    value: IntervalSet

    def minus(self, other: Numbers) -> Numbers | None:
        """Return the difference, or None if it is empty."""
        rest = self.value - other.value
        return Numbers(rest) if rest else None

    def apart(self, other: Numbers) -> bool:
        """Return whether the sets are disjoint."""
        return not self.value & other.value

    def one(self) -> Numbers:
        """Return the lowest member."""
        return Numbers(self.value.lowest)


@dataclass(frozen=True)
class PortChoice:
    """Numeric and named ports. A name can resolve to a different number on each pod."""

    value: Ports

    def minus(self, other: PortChoice) -> PortChoice | None:
        """Return a superset of the difference, or None if it is empty."""
        names = frozenset() if other.value.numbers == ALL_PORTS else self.value.names - other.value.names
        rest = Ports(self.value.numbers - other.value.numbers, names)
        return PortChoice(rest) if rest else None

    def apart(self, other: PortChoice) -> bool:
        """Return whether the numbers are disjoint and neither set has named ports."""
        return not (self.value.names or other.value.names or self.value.numbers & other.value.numbers)

    def one(self) -> PortChoice:
        """Return the lowest number, or else the first name."""
        numbers, names = self.value.numbers, self.value.names
        return PortChoice(Ports(numbers.lowest) if numbers else Ports(names=frozenset(sorted(names)[:1])))


@dataclass(frozen=True)
class Bearers:
    """IP addresses, described by the labels of the resources that own them.

    Attributes:
        unknown: the set includes addresses that belong to no known resource.
        today: bitset of the existing resources that match. A witness among them saves a satisfiability check.
    """

    known: Selector
    unknown: bool = False
    today: int = 0

    def minus(self, other: Bearers) -> Bearers | None:
        """Return a superset of the difference, or None if it is empty."""
        unknown = self.unknown and not other.unknown
        if isinstance(other.known, All):
            return Bearers(Not(other.known), unknown) if unknown else None
        rest = Bearers(And((self.known, Not(other.known))), unknown, self.today & ~other.today)
        if unknown or rest.today or satisfiable_by_objects(rest.known) is not False:
            return self if self.apart(other) else rest
        return None

    def apart(self, other: Bearers) -> bool:
        """Return whether no address can be in both sets."""
        if (self.unknown and other.unknown) or self.today & other.today:
            return False
        return satisfiable_by_objects(And((self.known, other.known))) is False

    def one(self) -> Bearers:
        """Return the set itself, which cannot be split."""
        return self


@dataclass(frozen=True)
class Conditions:
    """A conjunction of opaque match criteria, compared by name only."""

    names: frozenset[str] = frozenset()

    def minus(self, other: Conditions) -> Conditions | None:
        """Return None if these criteria imply the other's, else the unchanged set."""
        return None if other.names <= self.names else self

    def apart(self, other: Conditions) -> bool:
        """Return False: opaque criteria are never provably disjoint."""
        return False

    def one(self) -> Conditions:
        """Return the set itself, which cannot be split."""
        return self


def product_of(rule: Rule, subjects: Space, index: LabelIndex) -> Product:
    """Return the packets that a rule matches on the given endpoints, for any possible peer."""
    return (
        subjects,
        _bearers(rule.source, index),
        _bearers(rule.destination, index),
        *_of_packet(rule),
    )


def product_of_today(rule: Rule, subjects: Space, index: LabelIndex) -> Product:
    """Return the same set for existing peers and one unknown address only: fast, but not valid for future peers."""
    return subjects, _members(rule.source, index), _members(rule.destination, index), *_of_packet(rule)


def within(product: Product, other: Product) -> bool:
    """Return whether `product` is a subset of `other`."""
    return all(left.minus(right) is None for left, right in zip(product, other, strict=True))


def difference(product: Product, other: Product) -> list[Product]:
    """Return `product` minus `other` as a union of products."""
    parts: list[Product] = []
    for index, (left, right) in enumerate(zip(product, other, strict=True)):
        rest = left.minus(right)
        if rest == left:  # disjoint
            return [product]
        if rest is not None:
            parts.append((*product[:index], rest, *product[index + 1 :]))
    return parts


def _of_packet(rule: Rule) -> Product:
    return (
        Bits(rule.protocols),
        Numbers(rule.source.nets),
        Numbers(rule.destination.nets),
        PortChoice(_ports(rule.source)),
        PortChoice(_ports(rule.destination)),
        Numbers(ALL_ICMP if rule.icmp is None else rule.icmp),
        Conditions(frozenset(_conditions("from", rule.source) | _conditions("to", rule.destination))),
    )


def _ports(entity: Side) -> Ports:
    ports = entity.ports or EVERY_PORT
    return Ports(entity.numbers, ports.names) if entity.not_ports else ports


def _bearers(entity: Side, index: LabelIndex) -> Bearers:
    selector = entity.peer.known
    return (
        Bearers(All(), True, index.everything) if selector is None else Bearers(selector, today=index.select(selector))
    )


def _members(entity: Side, index: LabelIndex) -> Bits:
    unknown_bit = index.everything + 1
    return Bits(index.everything | unknown_bit if entity.peer.known is None else index.select(entity.peer.known))


def _conditions(prefix: str, entity: Side) -> set[str]:
    names = {f"{prefix} notPorts name {name}" for name in entity.not_ports.names}
    if entity.peer.excluded is not None:
        names.add(f"{prefix} notSelector {entity.peer.excluded.canonical}")
    if entity.service is not None:
        names.add(f"{prefix} service {'/'.join(entity.service)}")
    names |= {f"{prefix} domain {domain}" for domain in entity.domains}
    if entity.ports is not None and entity.ports.names and entity.not_ports.numbers:
        names.add(f"{prefix} notPorts {entity.not_ports.numbers.intervals}")
    return names
