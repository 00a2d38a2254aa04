"""Addresses as sets of intervals: exact subtraction of networks."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network

from analysis.policy.sets.intervals import IntervalSet

ALL_ADDRESSES = IntervalSet(((0, 2**32 - 1),))
_IPV6_OFFSET = 2**32
ALL_IPV6 = IntervalSet(((_IPV6_OFFSET, _IPV6_OFFSET + 2**128 - 1),))
"""IPv6 addresses are numbered after those of IPv4, so that one set can hold both families."""


def addresses(networks: Iterable[str | IPv4Network]) -> IntervalSet:
    """The IPv4 addresses of networks in CIDR notation; those of IPv6 are left out, host bits are overlooked.

    Raises:
        ValueError: a text is no network.
    """
    read = (network if isinstance(network, IPv4Network) else any_network(network) for network in networks)
    return IntervalSet.of(
        (int(each.network_address), int(each.broadcast_address)) for each in read if isinstance(each, IPv4Network)
    )


def dual_stack(networks: Iterable[str | IPv4Address | IPv4Network | IPv6Network]) -> IntervalSet:
    """The addresses of networks of both families, numbered as in `ALL_ADDRESSES` and `ALL_IPV6`.

    Raises:
        ValueError: a text is no network.
    """
    intervals = []
    for each in (ip_network(network, strict=False) for network in networks):
        first = int(each.network_address) + (_IPV6_OFFSET if isinstance(each, IPv6Network) else 0)
        intervals.append((first, first + each.num_addresses - 1))
    return IntervalSet.of(intervals)


def address_at(number: int) -> IPv4Address | IPv6Address:
    """The address that `dual_stack` gives this number."""
    return IPv4Address(number) if number < _IPV6_OFFSET else IPv6Address(number - _IPV6_OFFSET)


def any_network(text: str) -> IPv4Network | IPv6Network:
    """A network of either family; an address alone is a network of one.

    Raises:
        ValueError: the text is no network.
    """
    return ip_network(text, strict=False)
