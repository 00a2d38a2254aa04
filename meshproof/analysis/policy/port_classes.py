"""Partition the port space into ranges that all policies treat identically.

A decision can change only at a port that a rule, container or Service refers to, so one flow per range covers all
65,535 ports.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any

from meshproof.analysis.policy.model import PolicySnapshot

type PortInterval = tuple[int, int]
"""Inclusive (first, last)."""

ALL_PORTS: PortInterval = (1, 65535)
_PORT_KEYS = {"port", "endPort", "ports", "notPorts", "number", "start", "end", "portNumber", "destinationPort"}


def partition_ports(snapshot: PolicySnapshot, extra_ports: Iterable[int] = ()) -> tuple[PortInterval, ...]:
    """Split ports 1-65535 into sorted ranges that all policies treat alike. Each of `extra_ports` is its own range."""
    ranges = {(port, port) for port in extra_ports}
    ranges |= {(number, number) for endpoint in snapshot.endpoints for _, _, number in endpoint.ports}
    ranges |= {(number, number) for service in snapshot.services for *_, number in service.backends}
    for policy in snapshot.policies:
        for spec in policy.specs:
            ranges.update(_referenced_ports(spec, ""))
    lowest, highest = ALL_PORTS
    starts = {lowest, highest + 1}
    for first, last in ranges:
        starts |= {first, last + 1}
    return tuple(
        (first, after - 1) for first, after in pairwise(sorted(s for s in starts if lowest <= s <= highest + 1))
    )


def _referenced_ports(value: Any, key: str) -> Iterator[PortInterval]:
    """Yield (first, last) for every port and port range in a policy spec.

    A number that is mistaken for a port is harmless: it only splits the ranges of `partition_ports` further.
    """
    if isinstance(value, Mapping):
        if "port" in value and value.get("endPort") is not None:
            yield from _parse_range(f"{value['port']}:{value['endPort']}")
        if "start" in value and "end" in value:
            yield from _parse_range(f"{value['start']}:{value['end']}")
        for name, child in value.items():
            yield from _referenced_ports(child, name)
    elif isinstance(value, list | tuple):
        for child in value:
            yield from _referenced_ports(child, key)
    elif key in _PORT_KEYS:
        yield from _parse_range(str(value))


def _parse_range(text: str) -> Iterator[PortInterval]:
    first, _, last = text.partition(":")
    if first.isdecimal() and (last or first).isdecimal():
        yield int(first), int(last or first)
