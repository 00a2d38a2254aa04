"""The public addresses of nodes, and the observations made while a peering is removed.

A refused connection shows that a port is unfiltered. That passes between nodes, where other requirements cover the
listener, and fails from the internet. A timeout from the internet counts only if a control probe reached the address.
"""

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Network

from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import (
    Gap,
    ProbeOutcome,
    Underlay,
)
from meshproof.model.fleet import VantageKind

PRIVATE_CIDRS = tuple(
    IPv4Network(text)
    for text in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "169.254.0.0/16", "127.0.0.0/8")
)
"""CIDRs that are not routed on the internet: RFC 1918, RFC 6598, link-local and loopback."""
UNFILTERED = frozenset({ProbeOutcome.OPEN, ProbeOutcome.REFUSED})
"""Outcomes that require a round trip to the target."""


def confirmed_public_addresses(underlay: Underlay) -> frozenset[str]:
    """Return the public addresses and host names that responded to an administrator's probe.

    These probes are the positive control for timeouts from the internet. Private addresses are excluded, because an
    administrator may reach them through a VPN or bastion host.
    """
    return frozenset(
        probe.address
        for probe in underlay.outside
        if probe.vantage is VantageKind.ADMIN and probe.outcome in UNFILTERED and not _is_unroutable(probe.address)
    )


def _is_unroutable(text: str) -> bool:
    """Return whether `text` is a private IP address. A host name is assumed to be routable."""
    address = parse_ipv4(text)
    return address is not None and any(address in cidr for cidr in PRIVATE_CIDRS)


class PeeringPhase(str, Enum):
    """A phase of the peering removal experiment."""

    BEFORE = "before"
    WITHOUT = "without the peering"
    AFTER = "after"


@dataclass(frozen=True)
class RegionPing:
    """The result of a node-to-node ping between two regions in one phase."""

    phase: PeeringPhase
    source: str
    target: str
    outcome: ProbeOutcome
    detail: str = ""


@dataclass(frozen=True)
class PeeringLoss:
    """The results of removing and restoring the peering between regions `a` and `b`."""

    a: str
    b: str
    pings: tuple[RegionPing, ...]
    gaps: tuple[Gap, ...] = ()
