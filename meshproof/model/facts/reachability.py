"""Facts from connectivity probes: the pod-to-pod matrix, Services, egress, latency and throughput."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from enum import Enum
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address
from operator import attrgetter

from meshproof.model.availability import Down
from meshproof.model.cidr import IpAddress
from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.quality import PayloadComparison, RttSample, ServicePropagation, ThroughputSample
from meshproof.model.sampling import (
    NodeSample,
)
from meshproof.model.verdict import GapReason


class ProbeOutcome(str, Enum):
    """The result of a probe.

    OPEN: the target responded.
    REFUSED: a TCP reset, or ICMP port unreachable from the target.
    DROPPED: no response before the timeout.
    PROHIBITED: ICMP administratively prohibited, host unreachable or network unreachable.
    INCONCLUSIVE: a probe error, which is no evidence about the network.
    """

    OPEN = "open"
    REFUSED = "refused"
    DROPPED = "dropped"
    PROHIBITED = "prohibited"
    INCONCLUSIVE = "inconclusive"


@dataclass(frozen=True)
class IcmpMessage:
    """The type and code of an ICMP error (RFC 792; RFC 1812, 5.2.7.1). The agent converts those of ICMPv6."""

    type: int
    code: int

    @property
    def filtered(self) -> bool:
        """Whether the error is "administratively prohibited"."""
        return (self.type, self.code) in ((3, 9), (3, 10), (3, 13))

    @property
    def unreachable(self) -> bool:
        """Whether the error is "network unreachable" or "host unreachable"."""
        return (self.type, self.code) in ((3, 0), (3, 1))

    @property
    def unroutable(self) -> bool:
        """Whether the error is "network unreachable" or "time to live exceeded"."""
        return (self.type, self.code) in ((3, 0), (11, 0))


class ProbeProtocol(str, Enum):
    """The IP protocol of a probe."""

    ICMP = "icmp"
    TCP = "tcp"
    UDP = "udp"


class ProbeScope(str, Enum):
    """The location of a probe's target relative to its source."""

    BETWEEN_CLUSTERS = "pods of different clusters"
    INSIDE_CLUSTER = "pods on different nodes of one cluster"
    ON_ONE_NODE = "pods on one node"
    BETWEEN_HOSTS = "nodes, not their pods"


@dataclass(frozen=True)
class ProbeEndpoint:
    """The source or target of a probe: a probe pod or, with `on_host`, a node's host network.

    `ipv6_address` is set only in an IPv6 matrix.
    """

    region: str
    node: str
    name: str
    address: IPv4Address
    on_host: bool = False
    ipv6_address: IPv6Address | None = None

    @property
    def ip(self) -> IpAddress:
        """The address that was probed."""
        return self.ipv6_address or self.address


@dataclass(frozen=True, slots=True)
class Probe:
    """One probe and its result.

    Attributes:
        source: index into `ReachabilityMatrix.endpoints`.
        target: index into `ReachabilityMatrix.endpoints`.
        rtt: the round-trip time in seconds, if the outcome is OPEN.
        seen_source: the source address that the listener observed.
        ttl: the remaining TTL of the ICMP echo reply, which is sent with 64.
        detail: the agent's explanation of an outcome other than OPEN.
    """

    source: int
    target: int
    protocol: ProbeProtocol
    port: int
    outcome: ProbeOutcome
    rtt: float | None = None
    seen_source: IpAddress | None = None
    ttl: int | None = None
    detail: str = ""


@dataclass(frozen=True)
class ProbeColumns:
    """One list per field of `Probe`, in probe order, for checks that scan hundreds of thousands of probes."""

    source: Sequence[int]
    target: Sequence[int]
    protocol: Sequence[ProbeProtocol]
    port: Sequence[int]
    outcome: Sequence[ProbeOutcome]
    rtt: Sequence[float | None]
    seen_source: Sequence[IpAddress | None]
    ttl: Sequence[int | None]
    detail: Sequence[str]

    @classmethod
    def of(cls, probes: Sequence[Probe]) -> ProbeColumns:
        """Transpose probes into columns."""
        return cls(*(list(map(attrgetter(field.name), probes)) for field in fields(cls)))


class ProbeSelection:
    """A subset of the reachability matrix's probes. A property named after a `Probe` field lists it for each probe."""

    def __init__(self, probes: Sequence[Probe], columns: ProbeColumns, indexes: Sequence[int]) -> None:
        self._probes = probes
        self._columns = columns
        self._indexes = indexes

    def __len__(self) -> int:
        return len(self._indexes)

    def __iter__(self) -> Iterator[Probe]:
        return iter(self._pick(self._probes))

    def _pick[Value](self, column: Sequence[Value]) -> list[Value]:
        return list(map(column.__getitem__, self._indexes))

    @cached_property
    def source(self) -> Sequence[int]:
        """The source of each selected probe, as an index into `ReachabilityMatrix.endpoints`."""
        return self._pick(self._columns.source)

    @cached_property
    def target(self) -> Sequence[int]:
        """The target of each selected probe, as an index into `ReachabilityMatrix.endpoints`."""
        return self._pick(self._columns.target)

    @cached_property
    def outcome(self) -> Sequence[ProbeOutcome]:
        """The outcome of each selected probe."""
        return self._pick(self._columns.outcome)

    @cached_property
    def seen_source(self) -> Sequence[IpAddress | None]:
        """The source address that the listener observed for each selected probe, or None."""
        return self._pick(self._columns.seen_source)

    @cached_property
    def rtt(self) -> Sequence[float | None]:
        """The round-trip time of each selected probe in seconds, or None."""
        return self._pick(self._columns.rtt)

    @cached_property
    def lost(self) -> Sequence[Probe]:
        """The probes whose outcome is not OPEN."""
        outcomes = zip(self._indexes, self.outcome, strict=True)
        return tuple(self._probes[index] for index, outcome in outcomes if outcome is not ProbeOutcome.OPEN)

    @cached_property
    def pairs(self) -> frozenset[tuple[int, int]]:
        """The (source, target) pairs of all probes."""
        return frozenset(zip(self.source, self.target, strict=True))

    @cached_property
    def open_pairs(self) -> frozenset[tuple[int, int]]:
        """The (source, target) pairs of the successful probes."""
        if not self.lost:
            return self.pairs
        rows = zip(self.source, self.target, self.outcome, strict=True)
        return frozenset((source, target) for source, target, outcome in rows if outcome is ProbeOutcome.OPEN)


@dataclass(frozen=True)
class AgentHealth:
    """The health of a probe agent. A failed probe counts as evidence only between healthy agents.

    Attributes:
        endpoint: index into `ReachabilityMatrix.endpoints`.
        loopback_ok: the agent reached its own listener before and after its probes (the positive control).
        retries: the number of repeated attempts to start the agent. Measurements are not repeated.
        error: the reason why the agent or its positive control failed, or "".
        reason: the category of `error`, if the agent could not be run.
    """

    endpoint: int
    loopback_ok: bool
    retries: int = 0
    error: str = ""
    reason: GapReason | None = None


@dataclass(frozen=True)
class Sampling:
    """The size and seed of a sample of pod pairs (see `meshproof.analysis.reachability.sampling`).

    Attributes:
        seed: reproduces the sample, given the same endpoints.
        node_pairs: the number of ordered pairs of distinct nodes that the sample covers.
        pod_pairs: the number of ordered pod pairs in the sample.
        all_pod_pairs: the number of ordered pod pairs in the full matrix.
    """

    seed: str
    node_pairs: int
    pod_pairs: int
    all_pod_pairs: int


@dataclass(frozen=True)
class ReachabilityMatrix(FactFamily):
    """Probe results for every ordered pair of endpoints and every protocol.

    Probes run from pod to pod and, if node probes are enabled, from node to node. With `sampling`, only some pod pairs
    were probed, but they cover every ordered pair of nodes or, with `node_sample`, every pair of that sample. `ipv6` is
    the pods' matrix over IPv6, with dual stack.
    """

    endpoints: tuple[ProbeEndpoint, ...]
    probes: tuple[Probe, ...]
    agents: tuple[AgentHealth, ...]
    probes_per_second: float | None = None
    gaps: tuple[Gap, ...] = ()
    sampling: Sampling | None = None
    ipv6: ReachabilityMatrix | None = None
    node_sample: NodeSample | None = None

    def select(self, scope: ProbeScope, protocol: ProbeProtocol) -> ProbeSelection:
        """Return the probes of a scope and protocol."""
        return self._selections[scope, protocol]

    @cached_property
    def columns(self) -> ProbeColumns:
        """The probes in columnar form."""
        return ProbeColumns.of(self.probes)

    @cached_property
    def observed_sources(self) -> Mapping[tuple[int, str, IpAddress], int]:
        """Counts of successful cross-cluster probes by (source index, target region, observed source address)."""
        regions = [endpoint.region for endpoint in self.endpoints]
        counts: Counter[tuple[int, str, IpAddress]] = Counter()
        for protocol in ProbeProtocol:
            probes = self.select(ProbeScope.BETWEEN_CLUSTERS, protocol)
            rows = zip(probes.source, probes.target, probes.seen_source, probes.outcome, strict=True)
            counts.update(
                (source, regions[target], address)
                for source, target, address, outcome in rows
                if address is not None and outcome is ProbeOutcome.OPEN
            )
        return counts

    @cached_property
    def _selections(self) -> Mapping[tuple[ProbeScope | None, ProbeProtocol], ProbeSelection]:
        indexes: dict[tuple[ProbeScope | None, ProbeProtocol], list[int]] = {
            (scope, protocol): [] for scope in (*ProbeScope, None) for protocol in ProbeProtocol
        }
        rows = zip(self.columns.source, self.columns.target, self.columns.protocol, strict=True)
        for index, (source, target, protocol) in enumerate(rows):
            indexes[scope_of(self.endpoints[source], self.endpoints[target]), protocol].append(index)
        return {key: ProbeSelection(self.probes, self.columns, selected) for key, selected in indexes.items()}


def scope_of(source: ProbeEndpoint, target: ProbeEndpoint) -> ProbeScope | None:
    """Return how two probe endpoints relate, such as pods of different clusters; None for a pod and a node."""
    if source.on_host or target.on_host:
        return ProbeScope.BETWEEN_HOSTS if source.on_host and target.on_host else None
    if source.region != target.region:
        return ProbeScope.BETWEEN_CLUSTERS
    return ProbeScope.INSIDE_CLUSTER if source.node != target.node else ProbeScope.ON_ONE_NODE


@dataclass(frozen=True)
class ServiceProbe:
    """A DNS query from a pod to a kube-dns ClusterIP.

    Attributes:
        answered_by: the responding region; "" if unknown.
        other_sender: the address or "port N" from which a reply came instead of the ClusterIP's, if any.
    """

    source: ProbeEndpoint
    target_region: str
    address: IPv4Address
    protocol: ProbeProtocol
    outcome: ProbeOutcome
    answered_by: str = ""
    detail: str = ""
    other_sender: str = ""


@dataclass(frozen=True)
class EgressProbe:
    """A TCP connection from a pod to the egress target; `seen_source` is the address that the target reports."""

    source: ProbeEndpoint
    address: IPv4Address
    port: int
    outcome: ProbeOutcome
    seen_source: IPv4Address | None = None
    detail: str = ""


@dataclass(frozen=True)
class Paths(FactFamily):
    """The results of Service and egress probes."""

    services: tuple[ServiceProbe, ...]
    egress: tuple[EgressProbe, ...]
    gaps: tuple[Gap, ...] = ()
    propagation: tuple[ServicePropagation, ...] = ()
    down: tuple[Down, ...] = ()
    """The pods of kube-proxy that are not Ready, or its DaemonSet if it has none."""


@dataclass(frozen=True)
class RegionPairPerformance:
    """Pod-to-pod and node-to-node latency and throughput from one region to another.

    RTTs are medians of `samples` probes, in seconds. Throughput is in bytes per second. None means not measured.
    `pod_ceiling` is the pod throughput without the time spent waiting for the receiver to read. `pod_fastest` is the
    lowest pod RTT, and `node_slow` the 90th percentile of the node RTT.
    """

    source_region: str
    target_region: str
    samples: int
    pod_rtt: float | None
    node_rtt: float | None
    pod_throughput: float | None = None
    node_throughput: float | None = None
    detail: str = ""
    pod_ceiling: float | None = None
    pod_fastest: float | None = None
    node_slow: float | None = None

    @property
    def rtt_overhead(self) -> float | None:
        """The lowest pod RTT minus the 90th percentile of the node RTT, in seconds; None without either's median.

        Comparing these extremes keeps the RTT variation among the nodes' own paths from counting as overhead.
        An extreme that was not measured is replaced by the median.
        """
        if self.pod_rtt is None or self.node_rtt is None:
            return None
        return (self.pod_fastest or self.pod_rtt) - (self.node_slow or self.node_rtt)


@dataclass(frozen=True)
class PathPerformance(FactFamily):
    """Latency and throughput for every ordered pair of regions, and for node pairs that cover every node."""

    EXTRA_PARTS = ("latency", "throughput", "throughput ratio")

    pairs: tuple[RegionPairPerformance, ...]
    gaps: tuple[Gap, ...] = ()
    rtts: tuple[RttSample, ...] = ()
    transfers: tuple[ThroughputSample, ...] = ()
    sent_bytes: int = 0
    payloads: tuple[PayloadComparison, ...] = ()
