"""MTU facts: results of path MTU (PMTU) probes and bulk TCP transfers."""

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address

from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.quality import PayloadExchange
from meshproof.model.facts.reachability import ProbeEndpoint

TCP_HEADERS = 40
"""Size of the IPv4 and TCP headers without options, in bytes."""


class OversizeFailure(str, Enum):
    """The failure mode of a packet that exceeds the PMTU."""

    LOCAL = "local"
    """The sender's kernel returns EMSGSIZE."""

    FRAGMENTATION_NEEDED = "fragmentation-needed"
    """A hop returns ICMP type 3 code 4 (RFC 1191)."""

    SILENT_DROP = "silence"
    """The packet is dropped without an error: a PMTU black hole (RFC 2923)."""


@dataclass(frozen=True)
class PathMtu:
    """The result of a PMTU search with DF set. Sizes are in bytes and, except for the MSS, include the IP header.

    Attributes:
        interface_mtu: MTU of the sender's egress interface; None if unknown.
        route_mtu: MTU of the sender's route; None if it sets none.
        largest: the largest size that got a reply; None if none did.
        refused: the smallest size that failed.
        refusal: the failure mode at that size.
        refused_by: source of the ICMP error, for FRAGMENTATION_NEEDED.
        reported: the MTU given in the error, for LOCAL and FRAGMENTATION_NEEDED.
        mss: TCP_MAXSEG of a connection on this path; None if not measured.
        detail: the reason for any missing value.
        tcp_options: the size of the options in every segment, which `mss` excludes. Linux uses timestamps by default.
        cached: the PMTU that the sender's kernel assumed before the search; None if unknown.
    """

    source: ProbeEndpoint
    target: ProbeEndpoint
    interface_mtu: int | None
    route_mtu: int | None
    largest: int | None
    refused: int | None
    refusal: OversizeFailure | None
    refused_by: IPv4Address | None = None
    reported: int | None = None
    mss: int | None = None
    detail: str = ""
    tcp_options: int = 12
    cached: int | None = None

    @property
    def tcp_packet_size(self) -> int:
        """The size of a packet with a full TCP segment; 0 if the MSS was not measured."""
        return self.mss + self.tcp_options + TCP_HEADERS if self.mss else 0

    @property
    def effective_mtu(self) -> int | None:
        """The MTU that the sender's kernel applies. A route MTU overrides the interface MTU."""
        return self.route_mtu or self.interface_mtu


@dataclass(frozen=True)
class BulkTransfer:
    """The result of a bulk TCP transfer between two pods.

    Attributes:
        requested: bytes to send.
        sent: bytes acknowledged by the receiver.
        seconds: duration; 0 if the transfer did not start.
        longest_stall: longest interval without an acknowledgement, in seconds.
        retransmits: retransmitted segments; None if unknown.
        changed: received bytes that differ from those sent; None if the receiver did not report them.
    """

    source: ProbeEndpoint
    target: ProbeEndpoint
    requested: int
    sent: int
    seconds: float
    longest_stall: float
    retransmits: int | None = None
    detail: str = ""
    changed: int | None = None


@dataclass(frozen=True)
class DatabasePodMtu:
    """The MTUs in a real database pod, in bytes, and the exchanges of full-size segments that were sent from it.

    Attributes:
        interface_mtu: the MTU of the pod's interface towards other regions.
        route_mtu: the MTU of its route to them; None if the route sets none.
        node_interface: the name and MTU of the node's end of that interface; None unless it is a veth or netkit pair.
        exchanges: the full-size exchanges with database pods of other regions, because policy allows no other probe.
    """

    region: str
    node: str
    name: str
    interface_mtu: int
    route_mtu: int | None
    node_interface: tuple[str, int] | None
    exchanges: tuple[PayloadExchange, ...] = ()


@dataclass(frozen=True)
class Mtu(FactFamily):
    """Cross-region PMTUs and bulk transfers. `Endpoint.on_host` distinguishes node paths from pod paths."""

    paths: tuple[PathMtu, ...] = ()
    transfers: tuple[BulkTransfer, ...] = ()
    gaps: tuple[Gap, ...] = ()
    database_pods: tuple[DatabasePodMtu, ...] = ()
