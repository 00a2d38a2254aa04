"""Define the CNI-independent form of compiled policy: ordered per-pod rules that match on IP addresses."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address, IPv4Network


class FilterAction(str, Enum):
    """The verdict for a matching packet."""

    ACCEPT = "accept"
    DROP = "drop"
    PASS = "pass"  # noqa: S105 - a verdict
    """Continue with the next chain, as between Calico tiers."""


@dataclass(frozen=True)
class PacketMatch:
    """The match criteria of a rule. All must match; None matches anything and an empty collection nothing.

    The `not_` fields list exclusions.

    Attributes:
        peers: source CIDRs for ingress, destination CIDRs for egress.
        protocol: "tcp", "udp", "sctp", "icmp" or a protocol number as a string.
        ports: inclusive (first, last) ranges of destination ports.
    """

    peers: frozenset[IPv4Network] | None = None
    not_peers: frozenset[IPv4Network] = frozenset()
    protocol: str | None = None
    not_protocol: str | None = None
    ports: tuple[tuple[int, int], ...] | None = None
    not_ports: tuple[tuple[int, int], ...] = ()
    source_ports: tuple[tuple[int, int], ...] | None = None
    icmp_type: int | None = None
    icmp_code: int | None = None


@dataclass(frozen=True)
class FilterRule:
    """A packet filter rule. `comment` names the originating policy in `nft list` output."""

    action: FilterAction
    match: PacketMatch
    comment: str = ""


@dataclass(frozen=True)
class FilterChain:
    """The rules of one direction. The first match wins, and `default_action` applies if there is none.

    PASS continues with `next_chain`, or accepts if that is None.
    """

    rules: tuple[FilterRule, ...]
    default_action: FilterAction = FilterAction.DROP
    next_chain: FilterChain | None = None


@dataclass(frozen=True)
class PodRules:
    """The compiled policy of one pod.

    Attributes:
        device: the host-side veth.
        ingress: None if no policy is enforced in that direction; likewise `egress`.
    """

    device: str
    address: IPv4Address
    ingress: FilterChain | None
    egress: FilterChain | None
