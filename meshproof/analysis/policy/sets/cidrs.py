"""Convert CIDRs to interval sets for exact set arithmetic."""

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network

from meshproof.analysis.policy.sets.intervals import IntervalSet
from meshproof.model.cidr import IpAddress

ALL_IPV4 = IntervalSet(((0, 2**32 - 1),))
_IPV6_OFFSET = 2**32
ALL_IPV6 = IntervalSet(((_IPV6_OFFSET, _IPV6_OFFSET + 2**128 - 1),))
"""IPv6 addresses are numbered after those of IPv4, so that one set can hold both families."""


def ipv4_set(cidrs: Iterable[str | IPv4Network]) -> IntervalSet:
    """Return the IPv4 addresses in the CIDRs, ignoring host bits and IPv6 CIDRs.

    Raises:
        ValueError: a CIDR is invalid.
    """
    parsed = (cidr if isinstance(cidr, IPv4Network) else parse_cidr(cidr) for cidr in cidrs)
    return IntervalSet.of(
        (int(each.network_address), int(each.broadcast_address)) for each in parsed if isinstance(each, IPv4Network)
    )


def dual_stack_set(cidrs: Iterable[str | IpAddress | IPv4Network | IPv6Network]) -> IntervalSet:
    """Return the addresses in CIDRs of both families, numbered as in `ALL_IPV4` and `ALL_IPV6`.

    Raises:
        ValueError: a CIDR is invalid.
    """
    intervals = []
    for each in (ip_network(cidr, strict=False) for cidr in cidrs):
        first = address_number(each.network_address)
        intervals.append((first, first + each.num_addresses - 1))
    return IntervalSet.of(intervals)


def address_number(address: IpAddress) -> int:
    """Return the member of a dual-stack set that represents an address."""
    return int(address) + (_IPV6_OFFSET if isinstance(address, IPv6Address) else 0)


def address_at(number: int) -> IPv4Address | IPv6Address:
    """Return the address that a member of a dual-stack set represents."""
    return IPv4Address(number) if number < _IPV6_OFFSET else IPv6Address(number - _IPV6_OFFSET)


@lru_cache(maxsize=4096)
def parse_cidr(text: str) -> IPv4Network | IPv6Network:
    """Parse an IPv4 or IPv6 CIDR; a bare address becomes a /32 or /128.

    Raises:
        ValueError: the CIDR is invalid.
    """
    return ip_network(text, strict=False)
