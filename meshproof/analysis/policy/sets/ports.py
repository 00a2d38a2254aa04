"""Represent the ports of a Calico rule: numbers, ranges and named ports."""

from collections.abc import Iterable
from dataclasses import dataclass

from meshproof.analysis.policy.sets.intervals import IntervalSet

LAST_PORT = 65535
ALL_PORTS = IntervalSet(((0, LAST_PORT),))
NO_PORTS = IntervalSet()


@dataclass(frozen=True)
class PortSet:
    """A set of numeric and named ports."""

    numbers: IntervalSet = NO_PORTS
    names: frozenset[str] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.numbers or self.names)


EVERY_PORT = PortSet(ALL_PORTS)


def parse_calico_ports(entries: Iterable[int | str]) -> PortSet:
    """Parse a rule's `ports`: integers, inclusive "min:max" ranges and names. As in Calico, "80" is a number."""
    numbers: list[tuple[int, int]] = []
    names: set[str] = set()
    for entry in map(str, entries):
        first, colon, last = entry.partition(":")
        if first.isdigit() and (last.isdigit() if colon else True):
            numbers.append((int(first), int(last if colon else first)))
        else:
            names.add(entry)
    return PortSet(IntervalSet.of(numbers), frozenset(names))
