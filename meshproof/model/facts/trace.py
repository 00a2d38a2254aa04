"""Facts about traced flows: the headers of our own probes, as the nodes captured them, or their ICMP errors."""

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address

from meshproof.model.cni import Encapsulation
from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.reachability import IcmpMessage, ProbeOutcome, ProbeProtocol
from meshproof.model.subjects import Place

TRACES = "traces"
"""The name of the file in facts/. No check reads it."""

FULL_TTL = 64
"""The TTL of an ordinary packet: Linux's default."""

_TIME_EXCEEDED, _PARAMETER_PROBLEM = 11, 12


@dataclass(frozen=True)
class TracedFlow:
    """The source pod, target and TCP or UDP port of traced traffic. `target` is empty if it is outside the clusters."""

    source: Place
    source_address: IPv4Address
    target: Place
    target_address: IPv4Address
    protocol: ProbeProtocol
    port: int


@dataclass(frozen=True)
class CapturePoint:
    """A place of packet capture on a node: its uplinks or its pods' interfaces, in one direction."""

    region: str
    node: str
    uplink: bool
    outgoing: bool


@dataclass(frozen=True)
class TracedPacket:
    """A request or its reply at a capture point.

    Attributes:
        fields: (name, value) of the inner header fields that forwarding should not change.
        tunnel_endpoint: the outer destination, if it is encapsulated.
    """

    point: CapturePoint
    interface: str
    reply: bool
    fields: tuple[tuple[str, str], ...] = ()
    encapsulation: Encapsulation = Encapsulation.NONE
    tunnel_endpoint: IPv4Address | None = None


@dataclass(frozen=True)
class TraceAttempt:
    """One SYN or datagram from a source port of its own: the result at the sender, and what was captured."""

    outcome: ProbeOutcome
    packets: tuple[TracedPacket, ...]


@dataclass(frozen=True)
class TracedRoute:
    """A node's routing decision for the request or the reply.

    Attributes:
        route: "via GATEWAY dev DEVICE", or the type of a route or rule that discards the packet, such as "blackhole".
        rules: the policy routing rule (`ip rule`) that selected a table other than main, if any. For a discarded
            packet, the kernel reports no table, so this lists all non-default rules that match the packet.
    """

    region: str
    node: str
    reply: bool
    route: str
    rules: tuple[str, ...] = ()


class ProbeRole(str, Enum):
    """The purpose of a probe in a trace without capture.

    FLOW: imitates the traced flow, with the same protocol and addresses, and similar ports.
    CONTROL: other traffic of the same sender. It shows which hops answer.
    PEER: the flow's traffic from a third node. It shows whether the receiving node accepts such traffic at all.
    """

    FLOW = "flow"
    CONTROL = "control"
    PEER = "peer"


@dataclass(frozen=True)
class TtlProbe:
    """One packet with a given TTL, and the ICMP error that it caused, if any.

    Attributes:
        sender: the source address of the error.
        node: the node that has this address, or only its cluster if the node is unknown. None for a router.
        by_option: the packet has a full TTL, and `ttl` is the hop at which its IP timestamp option overflows. With
            `FULL_TTL`, it has the option and can reach the target. A tunnel does not copy options to its outer header.
    """

    role: ProbeRole
    ttl: int
    outcome: ProbeOutcome
    icmp: IcmpMessage | None = None
    sender: IPv4Address | None = None
    node: Place | None = None
    by_option: bool = False

    @property
    def expired(self) -> bool:
        """Whether the error is "time to live exceeded" or, with `by_option`, "parameter problem"."""
        expected = _PARAMETER_PROBLEM if self.by_option else _TIME_EXCEEDED
        return self.icmp is not None and self.icmp.type == expected


@dataclass(frozen=True)
class TtlProbes:
    """The conclusive probes of a trace without capture, in the order in which each pod sent them.

    Attributes:
        replies: packets like the replies. Only a target that is a probe pod sends any.
        arrived: how many of the dropped attempts reached the target; None unless that is a probe pod.
        from_probe_pod: the source is a pod of the run, and so has no routes or filters of its own.
    """

    requests: tuple[TtlProbe, ...]
    replies: tuple[TtlProbe, ...] = ()
    arrived: int | None = None
    from_probe_pod: bool = False


@dataclass(frozen=True)
class OtherPaths:
    """The numbers of working and failing paths between one end of a flow and the other end's cluster.

    The paths lead to or from that cluster's other nodes, and count only if they carry the same traffic as the flow.
    """

    working: int = 0
    failing: int = 0


@dataclass(frozen=True)
class Trace:
    """The trace of one failed flow: its packet captures or, if `ttl` is set, its probes with a low TTL.

    Attributes:
        controls: attempts between the probe pods on the same nodes. They show which packets the captures can see.
        tunnelled: the plan has a tunnel between the two nodes.
        pcap: the packets of `attempts` on all interfaces, as a base64-encoded pcapng file; pcap in older facts.
        gaps: the nodes whose capture failed or was incomplete. None of their packets is included.
        policy: the decision of network policy, with its rules; "" if it is unknown.
        requirements: the violated requirements in whose facts the flow failed.
        source_paths, target_paths: how many other paths of each end work and fail in the reachability matrix, if the
            flow failed there.
    """

    flow: TracedFlow
    attempts: tuple[TraceAttempt, ...]
    controls: tuple[TraceAttempt, ...] = ()
    routes: tuple[TracedRoute, ...] = ()
    tunnelled: bool = False
    pcap: str = ""
    gaps: tuple[Gap, ...] = ()
    policy: str = ""
    requirements: tuple[str, ...] = ()
    ttl: TtlProbes | None = None
    source_paths: OtherPaths = OtherPaths()
    target_paths: OtherPaths = OtherPaths()


@dataclass(frozen=True)
class Traces(FactFamily):
    """The traces of a failed run. The gaps say why failed flows were not traced."""

    traces: tuple[Trace, ...] = ()
    gaps: tuple[Gap, ...] = ()
