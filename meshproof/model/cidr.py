"""IP utilities: address parsing, longest-prefix match and CIDR overlap detection."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import AddressValueError, IPv4Address, IPv4Network, IPv6Address
from itertools import accumulate
from typing import Any

ADDRESS_BITS = 32

type IpAddress = IPv4Address | IPv6Address


def parse_ipv4(text: str | None) -> IPv4Address | None:
    """Parse an IPv4 address; return None if the text is empty or invalid."""
    try:
        return IPv4Address(text) if text else None
    except AddressValueError:
        return None


def covers(cidrs: Iterable[IPv4Network], part: IPv4Network | IPv4Address | None) -> bool:
    """Return whether one of the CIDRs contains the whole address or prefix."""
    if isinstance(part, IPv4Network):
        return any(map(part.subnet_of, cidrs))
    return part is not None and any(part in cidr for cidr in cidrs)


def overlaps(cidrs: Iterable[IPv4Network], *others: IPv4Network) -> bool:
    """Return whether one of the CIDRs shares an address with one of the others."""
    return any(cidr.overlaps(other) for cidr in cidrs for other in others)


def cluster_ipv4(spec: Mapping[str, Any]) -> IPv4Address | None:
    """Return the IPv4 ClusterIP in a Service's `spec`, even if its primary family is IPv6; None if it has none."""
    return next(filter(None, map(parse_ipv4, [spec.get("clusterIP"), *(spec.get("clusterIPs") or ())])), None)


class CidrIndex:
    """An index of CIDRs that tests in logarithmic time whether another CIDR overlaps one of them."""

    def __init__(self, cidrs: Iterable[IPv4Network]) -> None:
        ranges = sorted(map(_bounds, cidrs))
        self._firsts = [first for first, _ in ranges]
        self._highest_lasts = list(accumulate((last for _, last in ranges), max))

    def overlaps(self, cidr: IPv4Network) -> bool:
        """Return whether `cidr` shares an address with one of the indexed CIDRs."""
        first, last = _bounds(cidr)
        count = bisect_right(self._firsts, last)
        return count > 0 and self._highest_lasts[count - 1] >= first


def _bounds(cidr: IPv4Network) -> tuple[int, int]:
    first = int(cidr.network_address)
    return first, first + (1 << ADDRESS_BITS - cidr.prefixlen) - 1


class PrefixTable[T]:
    """A longest-prefix-match table. A prefix can have several values, kept in insertion order."""

    def __init__(self, entries: Iterable[tuple[IPv4Network, T]]) -> None:
        self._values: dict[tuple[int, int], list[T]] = {}
        for prefix, value in entries:
            self._values.setdefault((int(prefix.network_address), prefix.prefixlen), []).append(value)
        self._lengths = sorted({length for _, length in self._values}, reverse=True)

    def exact(self, prefix: IPv4Network) -> Sequence[T]:
        """Return the values of exactly this prefix."""
        return self._values.get((int(prefix.network_address), prefix.prefixlen), ())

    def longest(self, prefix: IPv4Network | IPv4Address) -> Sequence[T]:
        """Return the values of the longest prefix that contains the argument; empty if there is none."""
        if isinstance(prefix, IPv4Address):
            first, own_length = int(prefix), ADDRESS_BITS
        else:
            first, own_length = int(prefix.network_address), prefix.prefixlen
        for length in self._lengths:
            if length <= own_length:
                shift = ADDRESS_BITS - length
                values = self._values.get((first >> shift << shift, length))
                if values:
                    return values
        return ()


def find_overlaps[T](
    entries: Iterable[tuple[IPv4Network, T]],
) -> list[tuple[tuple[IPv4Network, T], tuple[IPv4Network, T]]]:
    """Return every pair of entries whose CIDRs overlap, the shorter prefix first.

    CIDRs are either nested or disjoint, so one pass with a stack suffices: O(n log n + pairs).
    """
    ordered = sorted(entries, key=lambda entry: (int(entry[0].network_address), entry[0].prefixlen))
    pairs: list[tuple[tuple[IPv4Network, T], tuple[IPv4Network, T]]] = []
    enclosing: list[tuple[IPv4Network, T]] = []
    for entry in ordered:
        while enclosing and int(enclosing[-1][0].broadcast_address) < int(entry[0].network_address):
            enclosing.pop()
        pairs += [(wider, entry) for wider in enclosing]
        enclosing.append(entry)
    return pairs
