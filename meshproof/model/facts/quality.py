"""Facts about paths that work, but badly: loss, delay, throughput, idle connections and the paths to the database."""

from dataclasses import dataclass
from enum import Enum, IntEnum
from ipaddress import IPv4Address
from math import ceil

from meshproof.model.facts.gap import FactFamily, Gap

HEARTBEAT_INTERVAL_S = 0.1

MAX_TABLE_USE = 0.8
"""The share of a connection table that may be in use."""

DIAL_TIMEOUT_S = 4.0
"""CockroachDB's default for COCKROACH_RPC_DIAL_TIMEOUT, which covers the DNS lookup and both handshakes."""


@dataclass(frozen=True)
class NodePair:
    """A source and a target node, each as (region, name). Traffic is between their pods, unless `on_host` is set."""

    source: tuple[str, str]
    target: tuple[str, str]
    on_host: bool = False

    @property
    def regions(self) -> tuple[str, str]:
        """The source and the target region."""
        return self.source[0], self.target[0]


@dataclass(frozen=True)
class LossSample:
    """The packet loss between two nodes in one round of UDP echoes and TCP flows, each from its own source port.

    Attributes:
        delivered: the flows whose data was acknowledged.
        delayed: those of them that lost a handshake packet or needed extra time.
        stuck: the source ports of the flows that no retransmission delivered, while others worked.
        segments: the data packets of the delivered flows, with retransmissions. `lost_segments` is one-way loss.
        datagrams: the UDP echo requests, each sent once. `lost_datagrams` is round-trip loss.
        held: retransmissions kept each flow's hash, and so its ECMP path through a UDP tunnel. That needs Linux 5.18.
        failing_ports: (first, last, flows tried) of each range of source ports in which several flows failed and none
            worked. This includes extra flows sent from ports next to `stuck` ones.
            None if the kernel chose the ports.
    """

    pair: NodePair
    flows: int
    delivered: int
    delayed: int
    stuck: tuple[int, ...]
    segments: int
    lost_segments: int
    datagrams: int
    lost_datagrams: int
    held: bool = True
    failing_ports: tuple[tuple[int, int, int], ...] | None = None


@dataclass(frozen=True)
class PacketLoss(FactFamily):
    """The packet loss samples of node pairs.

    A pair whose pods lost packets has two more samples: a larger one, and one between the nodes' host networks.
    """

    EXTRA_PARTS = ("loss",)

    samples: tuple[LossSample, ...] = ()
    sent_bytes: int = 0
    gaps: tuple[Gap, ...] = ()


@dataclass(frozen=True)
class RttSample:
    """The round-trip times of TCP handshakes without a retransmission, in microseconds, as the kernel measured them."""

    pair: NodePair
    microseconds: tuple[int, ...]


class TcpOption(IntEnum):
    """The bits of tcpi_options (linux/tcp.h)."""

    TIMESTAMPS = 1
    SACK = 2
    WINDOW_SCALE = 4


@dataclass(frozen=True)
class TcpEnd:
    """One end's view of a TCP handshake.

    Attributes:
        offered: the `TcpOption`s that its sysctls enable; `agreed` has those that it uses on this connection.
        own_scale: the shift of the windows that it sends; `peer_scale` is that of those it receives.
        own_mss: the bytes of a segment that its interface, route and known path MTU allow; it sends with `mss`.
    """

    offered: int
    agreed: int
    own_scale: int
    peer_scale: int
    own_mss: int
    mss: int


@dataclass(frozen=True)
class PayloadComparison:
    """The number of bytes that completed transfers between two nodes delivered, and how many arrived changed."""

    pair: NodePair
    compared: int
    changed: int


@dataclass(frozen=True)
class ThroughputSample:
    """The throughput of the best TCP transfer between two nodes, in bytes per second.

    Attributes:
        rate: the throughput over the time in which data was in flight.
        sustained: the best throughput over at least one round trip, at most `steady`; 0 if it was not measured.
        steady: the throughput without the round trips of TCP slow start. It is an estimate, and proves no rate.
        ceiling: `steady` without the time spent waiting for the receiver to read. The path itself is not faster.
        stalled: no transfer delivered a full-size segment.
        rtt: the lowest RTT of the fastest transfer, in seconds. `mss` and `size` are its segment and total bytes.
        sender: the sender's view of that transfer's handshake, or None if that is unknown; `receiver` likewise.
    """

    pair: NodePair
    rate: float
    steady: float
    ceiling: float
    transfers: int = 1
    stalled: bool = False
    rtt: float = 0.0
    mss: int = 0
    size: int = 0
    sender: TcpEnd | None = None
    receiver: TcpEnd | None = None
    sustained: float = 0.0

    @property
    def proven(self) -> float:
        """The highest rate at which the path was seen to deliver, in bytes per second."""
        return min(self.steady, max(self.rate, self.sustained))

    @property
    def rounds(self) -> int:
        """The round trips that slow start needs, as it doubles a window of 10 segments (RFC 6928)."""
        return ceil(self.size / (10 * self.mss)).bit_length() if self.mss else 0

    def rate_with(self, round_trips: int) -> float:
        """Return the rate in bytes per second if slow start had taken this many round trips."""
        return self.rate * self._speedup((self.rounds - round_trips) * self.rtt)

    def path_factor(self, rtt: float) -> float:
        """Return the factor by which `rate` would rise with an RTT of `rtt` seconds; 1 unless `rtt` < `self.rtt`."""
        return self._speedup(self.rounds * max(0.0, self.rtt - rtt))

    def _speedup(self, saved: float) -> float:
        return 1 / max(0.01, 1 - saved * self.rate / max(1, self.size))


@dataclass(frozen=True)
class IdleSample:
    """What happened when data was sent on idle connections.

    Attributes:
        seconds: how long they had carried no packet; None if none was established.
        control: a new connection worked at the same time.
    """

    pair: NodePair
    seconds: float | None
    survived: bool
    reset: bool
    control: bool


@dataclass(frozen=True)
class HeartbeatSample:
    """The counts of ICMP echoes sent every 0.1 s between two nodes. A blackout is (Unix time, losses in a row)."""

    pair: NodePair
    sent: int
    answered: int
    blackouts: tuple[tuple[float, int], ...] = ()


@dataclass(frozen=True)
class IdleConnections(FactFamily):
    """The results of connections that stayed idle for the whole run, and of the ICMP heartbeat in that time."""

    EXTRA_PARTS = ("idle connections", "heartbeat")

    samples: tuple[IdleSample, ...] = ()
    gaps: tuple[Gap, ...] = ()
    heartbeats: tuple[HeartbeatSample, ...] = ()
    sent_bytes: int = 0


class DataPlane(str, Enum):
    """The technology that filters the traffic of a node's pods. If a node has several, the first listed here counts."""

    CALICO_EBPF = "Calico's eBPF data plane"
    AWS_EBPF = "the eBPF policy agent of the Amazon VPC CNI"
    VPP = "VPP"
    OVS = "Open vSwitch"
    CILIUM = "Cilium"
    UNKNOWN = "an unidentified data plane"
    NETFILTER = "netfilter"


@dataclass(frozen=True)
class ConntrackTable:
    """A connection table of a node.

    Attributes:
        timeout: the idle timeout of established TCP connections, in seconds.
        bpf_map: the name of Cilium's map ("ct4_global"); empty for netfilter's table.
    """

    region: str
    node: str
    entries: int
    limit: int
    timeout: int
    loose: bool
    bpf_map: str = ""

    @property
    def name(self) -> str:
        """The table's name on the node."""
        return f"cilium_{self.bpf_map}" if self.bpf_map else "nf_conntrack"

    @property
    def data_plane(self) -> DataPlane:
        """The data plane that owns the table."""
        return DataPlane.CILIUM if self.bpf_map else DataPlane.NETFILTER

    @property
    def tracks_tcp(self) -> bool:
        """Whether the table tracks TCP. False for Cilium's maps of the other protocols."""
        return not self.bpf_map.startswith("ct_any")


@dataclass(frozen=True)
class Conntrack(FactFamily):
    """The nodes' connection tracking.

    Attributes:
        untracked: the number of nodes without netfilter's kernel module.
        data_planes: (region, node, its data plane).
    """

    tables: tuple[ConntrackTable, ...] = ()
    untracked: int = 0
    data_planes: tuple[tuple[str, str, DataPlane], ...] = ()
    gaps: tuple[Gap, ...] = ()


@dataclass(frozen=True)
class PayloadAttempt:
    """The result of a full-size TCP exchange with a database port; see the agent's `payloads.exchange_payload`.

    `acked`, `received`, `mss`, the MTUs and `lost_size` are in bytes; `sent` and `lost` count small packets.
    """

    outcome: str
    sent: int = 0
    lost: int = 0
    acked: int = 0
    received: int = 0
    unacked: bool = False
    mss: int = 0
    rtt_us: int = 0
    route_mtu: int = 0
    path_mtu: int = 0
    lost_size: int = 0


@dataclass(frozen=True)
class DialAttempt:
    """One TLS connection to a database port; see `meshproof.probes.agent.dial.attempt_dial`."""

    outcome: str
    seconds: float


@dataclass(frozen=True)
class PayloadExchange:
    """The connections from a pod to a port of a database pod, alternately with the full and a small MSS."""

    pair: NodePair
    pod: str
    port: int
    attempts: tuple[PayloadAttempt, ...]
    dials: tuple[DialAttempt, ...] = ()
    """The TLS connections, alternately with a ClientHello as large as Go's and a small one."""
    later_rtts_us: tuple[int, ...] = ()
    """The RTTs of further handshakes, in microseconds. They follow a connection whose RTT was over its limit."""

    @property
    def rtt_us(self) -> int:
        """The lowest RTT of the first connection and of the later handshakes, in microseconds."""
        return min((self.attempts[0].rtt_us, *self.later_rtts_us))

    @property
    def size_dependent(self) -> bool:
        """Whether only the connections with full-size segments stalled, and did so twice."""
        return [attempt.outcome for attempt in self.attempts] == ["stalled", "answered", "stalled", "answered"]


class SampleKind(str, Enum):
    """The target of a `ServiceSample`: the pods' resolver, a DNS pod, a remote zone's upstream or the SQL Service."""

    RESOLVER = "resolver"
    SERVER = "server"
    SERVER_OVER_TCP = "server over TCP"
    UPSTREAM = "upstream"
    DATABASE = "database"


@dataclass(frozen=True)
class ServiceSample:
    """Repeated requests from the probe pod of a node, given as (region, name). UDP is not retransmitted.

    Attributes:
        target: a description of the target for messages, such as "DNS pod coredns-0 on node-1".
        zone: the remote region whose zone was queried, or "".
        rounds: (failures, trials). A second round follows only a failure.
        error: an RCODE, a `ProbeOutcome` or a lost SYN of the first round, or "".
        delayed: the failures that are connections which succeeded, but only with a retransmitted SYN.
    """

    source: tuple[str, str]
    kind: SampleKind
    target: str
    zone: str = ""
    rounds: tuple[tuple[int, int], ...] = ()
    error: str = ""
    delayed: int = 0

    @property
    def failures(self) -> int:
        """The number of failed requests in all rounds."""
        return sum(failures for failures, _ in self.rounds)

    @property
    def trials(self) -> int:
        """The number of requests in all rounds."""
        return sum(trials for _, trials in self.rounds)


@dataclass(frozen=True)
class ServicePropagation:
    """The result of the last request for a new test Service: from a node, or to the DNS server `pod` on that node.

    Attributes:
        service: the Service's ClusterIP and port, or its DNS name.
        seconds: the age of the Service when the request was made. Failures are repeated for `budgets.convergence`.
        failure: an RCODE, "no record" or a `ProbeOutcome`; "" if the Service was known.
        control_failure: how the positive control failed, or "". The control is a direct connection to the backends,
            or a query for a name that existed before.
        lacks_endpoint_slice: the Service had no EndpointSlice after that failure. False if they could not be listed.
    """

    region: str
    node: str
    service: str
    pod: str = ""
    seconds: float = 0.0
    failure: str = ""
    control_failure: str = ""
    lacks_endpoint_slice: bool = False


@dataclass(frozen=True)
class DatabasePorts(FactFamily):
    """Full-size exchanges with the database's own pods, and connections to its Service.

    Attributes:
        traffic_limits: (region, pod, "KEY: VALUE") of each annotation that limits the traffic of a database pod.
        between_members: exchanges that database pods themselves began, with `probes.workload_access`.
    """

    EXTRA_PARTS = ("database ports",)

    exchanges: tuple[PayloadExchange, ...] = ()
    sent_bytes: int = 0
    gaps: tuple[Gap, ...] = ()
    samples: tuple[ServiceSample, ...] = ()
    traffic_limits: tuple[tuple[str, str, str], ...] = ()
    between_members: tuple[PayloadExchange, ...] = ()


def forwards(route: str) -> bool:
    """Return whether a route in the notation of `ip route`, such as `RouteLookup.route`, has an output device."""
    return "dev" in route.split()


@dataclass(frozen=True)
class RouteLookup:
    """The kernel's routing decision on `pair.source` for a database pod on `pair.target`, as by `ip route get`.

    Attributes:
        origin: the local pod whose packet is forwarded; None for the node's own.
        ports: the TCP ports with this result.
        route: "via GATEWAY dev DEVICE", or the type of a route or rule that discards the packet, such as "blackhole".
        reference: the route to the probe pod on the target node; "" if there is none, or the target is local or
            in the host network.
    """

    pair: NodePair
    pod: str
    address: IPv4Address
    origin: IPv4Address | None
    ports: tuple[int, ...]
    route: str
    reference: str = ""

    @property
    def discarded(self) -> bool:
        """Whether the kernel does not forward the packet."""
        return not forwards(self.route)


@dataclass(frozen=True)
class DatabaseRoutes(FactFamily):
    """The routing decisions of every node for the database pods."""

    EXTRA_PARTS = ("routes to the database",)

    lookups: tuple[RouteLookup, ...] = ()
    gaps: tuple[Gap, ...] = ()
