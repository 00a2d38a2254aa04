"""Exact set operations on network flows, for evaluating firewall rules.

A flow is a source address, an IP protocol and a destination port or ICMP type and code. A set is stored as disjoint
boxes in these three dimensions, so its cost does not depend on the number of addresses or ports.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import reduce
from ipaddress import IPv4Address, IPv4Network, summarize_address_range
from operator import or_
from typing import TypeAlias

from analysis.core.formatting import listed

ICMP, IPIP, TCP, UDP = 1, 4, 6, 17
PROTOCOL_NAMES = {ICMP: "ICMP", IPIP: "IP-in-IP (protocol 4)", TCP: "TCP", UDP: "UDP"}
WITH_PORTS = (TCP, UDP)
ANYWHERE = IPv4Network("0.0.0.0/0")

Interval: TypeAlias = tuple[int, int]
"""Inclusive lower and upper bound."""

EVERY_PROTOCOL: Interval = (0, 255)
EVERY_DETAIL: Interval = (0, 65535)
_CODES = 256


@dataclass(frozen=True)
class Box:
    """The Cartesian product of a source, a protocol and a detail interval.

    The detail is the destination port for TCP and UDP, and `256 * type + code` for ICMP. Other protocols use the full
    interval.
    """

    sources: Interval
    protocols: Interval = EVERY_PROTOCOL
    details: Interval = EVERY_DETAIL

    @property
    def sides(self) -> tuple[Interval, Interval, Interval]:
        """The intervals in field order."""
        return self.sources, self.protocols, self.details

    def common(self, other: Box) -> Box | None:
        """Return the intersection, or None if it is empty."""
        intervals = [(max(a[0], b[0]), min(a[1], b[1])) for a, b in zip(self.sides, other.sides, strict=True)]
        return None if any(first > last for first, last in intervals) else Box(*intervals)

    def without(self, other: Box) -> Iterator[Box]:
        """Yield the difference as up to six disjoint boxes."""
        overlap = self.common(other)
        if overlap is None:
            yield self
            return
        intervals = list(self.sides)
        for axis, (first, last) in enumerate(overlap.sides):
            low, high = intervals[axis]
            if low < first:
                yield Box(*(*intervals[:axis], (low, first - 1), *intervals[axis + 1 :]))
            if last < high:
                yield Box(*(*intervals[:axis], (last + 1, high), *intervals[axis + 1 :]))
            intervals[axis] = (first, last)


@dataclass(frozen=True)
class Flows:
    """A set of flows, stored as disjoint boxes."""

    boxes: tuple[Box, ...] = ()

    def __bool__(self) -> bool:
        """Return whether the set is non-empty."""
        return bool(self.boxes)

    def __sub__(self, other: Flows) -> Flows:
        """Return the difference."""
        remaining = self.boxes
        for other_box in other.boxes:
            remaining = tuple(rest for box in remaining for rest in box.without(other_box))
        return Flows(remaining)

    def __or__(self, other: Flows) -> Flows:
        """Return the union."""
        return Flows((*self.boxes, *(other - self).boxes))

    def __and__(self, other: Flows) -> Flows:
        """Return the intersection."""
        return Flows(
            tuple(overlap for box in self.boxes for other_box in other.boxes if (overlap := box.common(other_box)))
        )

    def __str__(self) -> str:
        """Format as "TCP 179 from 10.1.1.0/24", grouping flows that have the same sources."""
        sources: dict[tuple[Interval, Interval], list[Interval]] = {}
        for box in self.boxes:
            sources.setdefault((box.protocols, box.details), []).append(box.sources)
        origins: dict[str, list[str]] = {}
        for (protocols, details), intervals in sources.items():
            origins.setdefault(listed(networks_of(intervals)), []).append(_kind(protocols, details))
        return "; ".join(f"{listed(kinds, limit=4)} from {source}" for source, kinds in origins.items()) or "nothing"

    @property
    def kinds(self) -> list[str]:
        """The distinct protocols and ports, such as "TCP 179"."""
        return [_kind(*kind) for kind in dict.fromkeys((box.protocols, box.details) for box in self.boxes)]


NOTHING = Flows()


def flows(sources: Iterable[IPv4Network], protocol: int | None = None, details: Interval = EVERY_DETAIL) -> Flows:
    """Build the set of flows from these CIDRs. A `protocol` of None matches any protocol."""
    protocols = EVERY_PROTOCOL if protocol is None else (protocol, protocol)
    return union(Flows((Box(_run(source), protocols, details),)) for source in sources)


def icmp_detail(icmp_type: int, code: int | None) -> Interval:
    """Encode an ICMP type and code as a detail interval. A `code` of None matches any code."""
    return (icmp_type * _CODES, icmp_type * _CODES + _CODES - 1) if code is None else (icmp_type * _CODES + code,) * 2


def union(sets: Iterable[Flows]) -> Flows:
    """Return the union of all sets."""
    return reduce(or_, sets, NOTHING)


def networks_of(intervals: Iterable[Interval]) -> list[IPv4Network]:
    """Return the fewest CIDRs that cover exactly these address intervals."""
    merged: list[list[int]] = []
    for first, last in sorted(intervals):
        if merged and first <= merged[-1][1] + 1:
            merged[-1][1] = max(last, merged[-1][1])
        else:
            merged.append([first, last])
    return [
        network for first, last in merged for network in summarize_address_range(IPv4Address(first), IPv4Address(last))
    ]


def _run(network: IPv4Network) -> Interval:
    return int(network.network_address), int(network.broadcast_address)


def _kind(protocols: Interval, details: Interval) -> str:
    first, last = protocols
    if first != last:
        label = "all traffic" if protocols == EVERY_PROTOCOL else f"IP protocols {first} to {last}"
        return label if details == EVERY_DETAIL else f"{label} (ports {_span(*details)})"
    name = PROTOCOL_NAMES.get(first, f"IP protocol {first}")
    if details == EVERY_DETAIL:
        return name
    if first != ICMP:
        return f"{name} {_span(*details)}"
    (first_type, code), (last_type, last_code) = divmod(details[0], _CODES), divmod(details[1], _CODES)
    if first_type != last_type:
        return f"{name} types {first_type} to {last_type}"
    return f"{name} type {first_type}" + (
        "" if (code, last_code) == (0, _CODES - 1) else f" code {_span(code, last_code)}"
    )


def _span(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"
