"""Exact set arithmetic on integers, CIDRs and the ports of Calico rules, as sorted intervals."""

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network

from meshproof.model.cidr import IpAddress

_IPV6_OFFSET = 2**32

LAST_PORT = 65535


@dataclass(frozen=True)
class IntervalSet:
    """A set of integers, as sorted, inclusive, non-adjacent intervals. Use `of` to build one from any intervals."""

    intervals: tuple[tuple[int, int], ...] = ()

    @classmethod
    def of(cls, intervals: Iterable[tuple[int, int]]) -> IntervalSet:
        """Return the union of intervals in any order. An interval with first > last is empty."""
        merged: list[tuple[int, int]] = []
        for first, last in sorted(interval for interval in intervals if interval[0] <= interval[1]):
            if merged and first <= merged[-1][1] + 1:
                merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
            else:
                merged.append((first, last))
        return cls(tuple(merged))

    def __bool__(self) -> bool:
        return bool(self.intervals)

    def __contains__(self, number: int) -> bool:
        after = bisect_left(self.intervals, (number + 1,))  # the first interval that starts above the number
        return after > 0 and number <= self.intervals[after - 1][1]

    def __len__(self) -> int:
        return sum(last - first + 1 for first, last in self.intervals)

    def __or__(self, other: IntervalSet) -> IntervalSet:
        return IntervalSet.of((*self.intervals, *other.intervals))

    def __and__(self, other: IntervalSet) -> IntervalSet:
        return self - (self - other)

    def __sub__(self, other: IntervalSet) -> IntervalSet:
        rest: list[tuple[int, int]] = []
        for first, last in self.intervals:
            start = bisect_left(other.intervals, first, key=lambda interval: interval[1])
            for index in range(start, len(other.intervals)):
                cut_first, cut_last = other.intervals[index]
                if cut_first > last:
                    break
                if first < cut_first:
                    rest.append((first, cut_first - 1))
                first = cut_last + 1
            if first <= last:
                rest.append((first, last))
        return IntervalSet(tuple(rest))

    def __le__(self, other: IntervalSet) -> bool:
        return not self - other


ALL_IPV4 = IntervalSet(((0, 2**32 - 1),))
ALL_IPV6 = IntervalSet(((_IPV6_OFFSET, _IPV6_OFFSET + 2**128 - 1),))
"""IPv6 addresses are numbered after those of IPv4, so that one set can hold both families."""


def ipv4_set(cidrs: Iterable[str | IPv4Network]) -> IntervalSet:
    """Return the IPv4 addresses in the CIDRs, ignoring host bits and IPv6 CIDRs.

    Raises:
        ValueError: a CIDR is invalid.
    """
    parsed = (cidr if isinstance(cidr, IPv4Network) else parse_cidr(cidr) for cidr in cidrs)
    return IntervalSet.of(
        (int(net.network_address), int(net.broadcast_address)) for net in parsed if isinstance(net, IPv4Network)
    )


def dual_stack_set(cidrs: Iterable[str | IpAddress | IPv4Network | IPv6Network]) -> IntervalSet:
    """Return the addresses in IPv4 and IPv6 CIDRs as one set of integers, in which IPv6 comes after IPv4.

    Raises:
        ValueError: a CIDR is invalid.
    """
    intervals = []
    for network in (ip_network(cidr, strict=False) for cidr in cidrs):
        first = address_number(network.network_address)
        intervals.append((first, first + network.num_addresses - 1))
    return IntervalSet.of(intervals)


def address_number(address: IpAddress) -> int:
    """Return an IP address as an integer. IPv6 addresses are offset by 2**32, so that they follow those of IPv4."""
    return int(address) + (_IPV6_OFFSET if isinstance(address, IPv6Address) else 0)


def address_at(number: int) -> IPv4Address | IPv6Address:
    """Return the IPv4 or IPv6 address for an integer from `address_number`."""
    return IPv4Address(number) if number < _IPV6_OFFSET else IPv6Address(number - _IPV6_OFFSET)


@lru_cache(maxsize=4096)
def parse_cidr(text: str) -> IPv4Network | IPv6Network:
    """Parse an IPv4 or IPv6 CIDR; a bare address becomes a /32 or /128.

    Raises:
        ValueError: the CIDR is invalid.
    """
    return ip_network(text, strict=False)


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
