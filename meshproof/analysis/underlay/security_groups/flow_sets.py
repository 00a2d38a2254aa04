"""Exact set operations on network flows, for evaluating firewall rules.

A flow is a source address, an IP protocol and a destination port or ICMP type and code. A set is stored as disjoint
boxes in these three dimensions, so its cost does not depend on the number of addresses or ports.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import reduce
from ipaddress import IPv4Address, IPv4Network, summarize_address_range
from operator import or_

from meshproof.analysis.policy.sets import IntervalSet
from meshproof.model.formatting import format_list, grouped

ICMP, IPIP, TCP, UDP, ESP = 1, 4, 6, 17, 50
PROTOCOL_NAMES = {ICMP: "ICMP", IPIP: "IP-in-IP (protocol 4)", TCP: "TCP", UDP: "UDP", ESP: "ESP (protocol 50)"}
WITH_PORTS = (TCP, UDP)
ANYWHERE = IPv4Network("0.0.0.0/0")

type Interval = tuple[int, int]
"""Inclusive lower and upper bound."""

ANY_PROTOCOL: Interval = (0, 255)
ANY_DETAIL: Interval = (0, 65535)
_CODES = 256


@dataclass(frozen=True)
class FlowBox:
    """The flows in a range of source addresses, a range of IP protocols, and a range of ports or ICMP types.

    The detail is the destination port for TCP and UDP, and `256 * type + code` for ICMP. Other protocols use the full
    interval.
    """

    sources: Interval
    protocols: Interval = ANY_PROTOCOL
    details: Interval = ANY_DETAIL

    @property
    def intervals(self) -> tuple[Interval, Interval, Interval]:
        """The box's (sources, protocols, details) intervals."""
        return self.sources, self.protocols, self.details

    def intersection(self, other: FlowBox) -> FlowBox | None:
        """Return the intersection of two boxes, or None if it is empty."""
        intervals = [(max(a[0], b[0]), min(a[1], b[1])) for a, b in zip(self.intervals, other.intervals, strict=True)]
        return None if any(first > last for first, last in intervals) else FlowBox(*intervals)

    def difference(self, other: FlowBox) -> Iterator[FlowBox]:
        """Yield the difference as up to six disjoint boxes."""
        overlap = self.intersection(other)
        if overlap is None:
            yield self
            return
        intervals = list(self.intervals)
        for axis, (first, last) in enumerate(overlap.intervals):
            low, high = intervals[axis]
            if low < first:
                yield FlowBox(*(*intervals[:axis], (low, first - 1), *intervals[axis + 1 :]))
            if last < high:
                yield FlowBox(*(*intervals[:axis], (last + 1, high), *intervals[axis + 1 :]))
            intervals[axis] = (first, last)


@dataclass(frozen=True)
class FlowSet:
    """A set of flows (source address, IP protocol, port or ICMP type), stored as disjoint `FlowBox` ranges."""

    boxes: tuple[FlowBox, ...] = ()

    def __bool__(self) -> bool:
        """Return whether the set is non-empty."""
        return bool(self.boxes)

    def __sub__(self, other: FlowSet) -> FlowSet:
        """Return the flows that are in this set but not in the other."""
        remaining = self.boxes
        for other_box in other.boxes:
            remaining = tuple(rest for box in remaining for rest in box.difference(other_box))
        return FlowSet(remaining)

    def __or__(self, other: FlowSet) -> FlowSet:
        """Return the flows that are in either set."""
        return FlowSet((*self.boxes, *(other - self).boxes))

    def __and__(self, other: FlowSet) -> FlowSet:
        """Return the flows that are in both sets."""
        return FlowSet(
            tuple(
                overlap for box in self.boxes for other_box in other.boxes if (overlap := box.intersection(other_box))
            )
        )

    def __str__(self) -> str:
        """Format as "TCP 179 from 10.1.1.0/24", grouping flows that have the same sources."""
        sources = grouped(((box.protocols, box.details), box.sources) for box in self.boxes)
        origins: dict[str, list[str]] = {}
        for (protocols, details), intervals in sources.items():
            origins.setdefault(format_list(summarize_intervals(intervals)), []).append(
                _format_protocol(protocols, details)
            )
        return (
            "; ".join(f"{format_list(kinds, limit=4)} from {source}" for source, kinds in origins.items()) or "nothing"
        )

    @property
    def kinds(self) -> list[str]:
        """The distinct protocols and ports, such as "TCP 179"."""
        return [_format_protocol(*kind) for kind in dict.fromkeys((box.protocols, box.details) for box in self.boxes)]


NO_FLOWS = FlowSet()


def flows(sources: Iterable[IPv4Network], protocol: int | None = None, details: Interval = ANY_DETAIL) -> FlowSet:
    """Build the set of flows from these CIDRs. A `protocol` of None matches any protocol."""
    protocols = ANY_PROTOCOL if protocol is None else (protocol, protocol)
    return union(FlowSet((FlowBox(_address_interval(source), protocols, details),)) for source in sources)


def icmp_detail(icmp_type: int, code: int | None) -> Interval:
    """Encode an ICMP type and code as a detail interval. A `code` of None matches any code."""
    return (icmp_type * _CODES, icmp_type * _CODES + _CODES - 1) if code is None else (icmp_type * _CODES + code,) * 2


def union(sets: Iterable[FlowSet]) -> FlowSet:
    """Return the union of all sets."""
    return reduce(or_, sets, NO_FLOWS)


def summarize_intervals(intervals: Iterable[Interval]) -> list[IPv4Network]:
    """Return the fewest CIDRs that cover exactly these address intervals."""
    merged = IntervalSet.of(intervals).intervals
    return [
        network for first, last in merged for network in summarize_address_range(IPv4Address(first), IPv4Address(last))
    ]


def _address_interval(network: IPv4Network) -> Interval:
    return int(network.network_address), int(network.broadcast_address)


def _format_protocol(protocols: Interval, details: Interval) -> str:
    first, last = protocols
    if first != last:
        label = "all traffic" if protocols == ANY_PROTOCOL else f"IP protocols {first} to {last}"
        return label if details == ANY_DETAIL else f"{label} (ports {_format_interval(*details)})"
    name = PROTOCOL_NAMES.get(first, f"IP protocol {first}")
    if details == ANY_DETAIL:
        return name
    if first != ICMP:
        return f"{name} {_format_interval(*details)}"
    (first_type, code), (last_type, last_code) = divmod(details[0], _CODES), divmod(details[1], _CODES)
    if first_type != last_type:
        return f"{name} types {first_type} to {last_type}"
    return f"{name} type {first_type}" + (
        "" if (code, last_code) == (0, _CODES - 1) else f" code {_format_interval(code, last_code)}"
    )


def _format_interval(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"
