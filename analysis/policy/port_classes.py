"""Port ranges within which the policies decide alike.

A verdict can change only at a port that some rule names or some container calls its own. Between two such edges it is
the same for every port, so one flow for each stretch tells of all 65,535.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any, TypeAlias

from analysis.policy.model import Endpoint, World

Span: TypeAlias = tuple[int, int]
"""First and last of a run of ports, both included."""

ALL_PORTS: Span = (1, 65535)
_DNS_LABEL = "k8s-app"
_PORT_KEYS = {"port", "endPort", "ports", "notPorts", "number", "start", "end", "portNumber", "destinationPort"}


def is_dns(endpoint: Endpoint) -> bool:
    """Whether the pod is a DNS server of its cluster."""
    return endpoint.labels.get(_DNS_LABEL) == "kube-dns"


def port_edges(world: World, more: Iterable[int] = ()) -> tuple[Span, ...]:
    """All ports, cut into stretches within which every verdict is the same.

    Args:
        world: whose rules, containers and services name ports.
        more: ports that are to stand by themselves too.
    """
    spans = {(port, port) for port in more}
    spans |= {(number, number) for endpoint in world.endpoints for _, _, number in endpoint.ports}
    spans |= {(number, number) for service in world.services for *_, number in service.backends}
    for policy in world.policies:
        for spec in policy.specs:
            spans.update(_named_ports(spec, ""))
    lowest, highest = ALL_PORTS
    starts = {lowest, highest + 1}
    for first, last in spans:
        starts |= {first, last + 1}
    return tuple(
        (first, after - 1) for first, after in pairwise(sorted(s for s in starts if lowest <= s <= highest + 1))
    )


def _named_ports(value: Any, key: str) -> Iterator[Span]:
    """Every port and range that a policy's document names, whatever product it is for: a superset does no harm."""
    if isinstance(value, Mapping):
        if "port" in value and value.get("endPort") is not None:
            yield from _span(f"{value['port']}:{value['endPort']}")
        if "start" in value and "end" in value:
            yield from _span(f"{value['start']}:{value['end']}")
        for name, inner in value.items():
            yield from _named_ports(inner, name)
    elif isinstance(value, list | tuple):
        for inner in value:
            yield from _named_ports(inner, key)
    elif key in _PORT_KEYS:
        yield from _span(str(value))


def _span(text: str) -> Iterator[Span]:
    first, _, last = text.partition(":")
    if first.isdecimal() and (last or first).isdecimal():
        yield int(first), int(last or first)
