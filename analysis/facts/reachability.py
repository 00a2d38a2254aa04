"""What probes saw: reachability, paths that lead elsewhere, speed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from enum import Enum
from functools import cached_property
from ipaddress import IPv4Address
from operator import attrgetter
from typing import TypeVar

from analysis.facts.gap import Gap

Value = TypeVar("Value")


class ProbeOutcome(str, Enum):
    """What one probe saw. Only `OPEN` proves a path; only `INCONCLUSIVE` says nothing about the network.

    DROPPED: no answer until the deadline. REFUSED: a reset, or port unreachable from the target itself.
    PROHIBITED: an ICMP error said so (administratively prohibited, host or net unreachable).
    """

    OPEN = "open"
    REFUSED = "refused"
    DROPPED = "dropped"
    PROHIBITED = "prohibited"
    INCONCLUSIVE = "inconclusive"


class ProbeProtocol(str, Enum):
    """How a probe knocks."""

    ICMP = "icmp"
    TCP = "tcp"
    UDP = "udp"


class Scope(str, Enum):
    """What the ends of a probe are to each other."""

    BETWEEN_CLUSTERS = "pods of different clusters"
    INSIDE_CLUSTER = "pods on different nodes of one cluster"
    ON_ONE_NODE = "pods on one node"
    BETWEEN_HOSTS = "nodes, not their pods"


@dataclass(frozen=True)
class Endpoint:
    """A place that probes start from or aim at: a probe pod, or a node (its host network)."""

    region: str
    node: str
    name: str
    address: IPv4Address
    on_host: bool = False


@dataclass(frozen=True, slots=True)
class Probe:
    """One probe and what came of it.

    Attributes:
        source: index into `ReachabilityMatrix.endpoints`.
        target: index into `ReachabilityMatrix.endpoints`.
        rtt: seconds, for an open probe.
        seen_source: the source address that the listener saw.
        ttl: time to live left in the answer (ICMP), from a start value of 64.
        detail: what the instrument said, for anything but open.
    """

    source: int
    target: int
    protocol: ProbeProtocol
    port: int
    outcome: ProbeOutcome
    rtt: float | None = None
    seen_source: IPv4Address | None = None
    ttl: int | None = None
    detail: str = ""


@dataclass(frozen=True)
class ProbeColumns:
    """One list per field of `Probe`, in probe order, for judges that scan hundreds of thousands of probes."""

    source: Sequence[int]
    target: Sequence[int]
    protocol: Sequence[ProbeProtocol]
    port: Sequence[int]
    outcome: Sequence[ProbeOutcome]
    rtt: Sequence[float | None]
    seen_source: Sequence[IPv4Address | None]
    ttl: Sequence[int | None]
    detail: Sequence[str]

    @classmethod
    def of(cls, probes: Sequence[Probe]) -> ProbeColumns:
        """These probes, column by column."""
        return cls(*(list(map(attrgetter(field.name), probes)) for field in fields(cls)))


class ProbeSelection:
    """Some of many probes. A column of theirs is picked when it is first looked at."""

    def __init__(self, probes: Sequence[Probe], columns: ProbeColumns, places: Sequence[int]) -> None:
        self._probes = probes
        self._columns = columns
        self._places = places

    def __len__(self) -> int:
        return len(self._places)

    def __iter__(self) -> Iterator[Probe]:
        return iter(self._pick(self._probes))

    def _pick(self, column: Sequence[Value]) -> list[Value]:
        return list(map(column.__getitem__, self._places))

    @cached_property
    def source(self) -> Sequence[int]:
        """The source of each; this and the following as in `Probe`."""
        return self._pick(self._columns.source)

    @cached_property
    def target(self) -> Sequence[int]:
        """The target of each."""
        return self._pick(self._columns.target)

    @cached_property
    def outcome(self) -> Sequence[ProbeOutcome]:
        """The outcome of each."""
        return self._pick(self._columns.outcome)

    @cached_property
    def seen_source(self) -> Sequence[IPv4Address | None]:
        """Under which address each was seen."""
        return self._pick(self._columns.seen_source)

    @cached_property
    def ttl(self) -> Sequence[int | None]:
        """The time to live left in the answer to each."""
        return self._pick(self._columns.ttl)

    @cached_property
    def lost(self) -> Sequence[Probe]:
        """Those that did not come through."""
        outcomes = zip(self._places, self.outcome, strict=True)
        return tuple(self._probes[place] for place, outcome in outcomes if outcome is not ProbeOutcome.OPEN)

    @cached_property
    def pairs(self) -> frozenset[tuple[int, int]]:
        """Source and target of each."""
        return frozenset(zip(self.source, self.target, strict=True))

    @cached_property
    def opened(self) -> frozenset[tuple[int, int]]:
        """Source and target of those that came through."""
        if not self.lost:
            return self.pairs
        rows = zip(self.source, self.target, self.outcome, strict=True)
        return frozenset((source, target) for source, target, outcome in rows if outcome is ProbeOutcome.OPEN)


@dataclass(frozen=True)
class AgentHealth:
    """The instrument's own state while it probed: a pod whose agent was unwell proves nothing about the network.

    Attributes:
        endpoint: index into `ReachabilityMatrix.endpoints`.
        loopback_ok: the agent reached its own listener before and after its probes (the positive control).
        retries: how often the instrument (never the measurement) had to be tried again.
        error: why the agent gave no result, "" when it did.
    """

    endpoint: int
    loopback_ok: bool
    retries: int = 0
    error: str = ""


@dataclass(frozen=True)
class Sampling:
    """Which pairs of pods were to be probed where all of them were too many (`analysis.reachability.sampling`).

    Attributes:
        seed: what the sample was drawn from: with it and the endpoints, anybody can draw it again.
        node_pairs: ordered pairs of distinct nodes; the sample has a pair of pods for each.
        pod_pairs: ordered pairs of pods in the sample.
        all_pod_pairs: ordered pairs of pods that there are.
    """

    seed: str
    node_pairs: int
    pod_pairs: int
    all_pod_pairs: int


@dataclass(frozen=True)
class ReachabilityMatrix:
    """Every ordered pair of probe endpoints, by protocol, or a sample of them.

    `probes` holds pod-to-pod probes and, where node probes are allowed, node-to-node ones; pods and nodes are told
    apart by `Endpoint.on_host` and never mixed in one probe. With a `sampling`, not every pair of pods was probed, but
    every ordered pair of nodes.
    """

    endpoints: tuple[Endpoint, ...]
    probes: tuple[Probe, ...]
    agents: tuple[AgentHealth, ...]
    probes_per_second: float | None = None
    gaps: tuple[Gap, ...] = ()
    sampling: Sampling | None = None

    def among(self, scope: Scope, protocol: ProbeProtocol) -> ProbeSelection:
        """The probes of that protocol whose ends stand so to each other."""
        return self._sorted[scope, protocol]

    @cached_property
    def columns(self) -> ProbeColumns:
        """The probes, column by column."""
        return ProbeColumns.of(self.probes)

    @cached_property
    def senders_seen(self) -> Mapping[tuple[int, str, IPv4Address], int]:
        """How often listeners in each other cluster saw a pod under an address: by pod, cluster and address."""
        regions = [endpoint.region for endpoint in self.endpoints]
        seen: Counter[tuple[int, str, IPv4Address]] = Counter()
        for protocol in ProbeProtocol:
            probes = self.among(Scope.BETWEEN_CLUSTERS, protocol)
            rows = zip(probes.source, probes.target, probes.seen_source, probes.outcome, strict=True)
            seen.update(
                (source, regions[target], address)
                for source, target, address, outcome in rows
                if address is not None and outcome is ProbeOutcome.OPEN
            )
        return seen

    @cached_property
    def _sorted(self) -> Mapping[tuple[Scope | None, ProbeProtocol], ProbeSelection]:
        # Pods on one node stand alike to all others, and nodes are few.
        homes = [(endpoint.region, endpoint.node, endpoint.on_host) for endpoint in self.endpoints]
        examples = dict(zip(homes, self.endpoints, strict=True))
        from_home = {home: [scope_of(source, target) for target in self.endpoints] for home, source in examples.items()}
        scopes = [from_home[home] for home in homes]
        places: dict[tuple[Scope | None, ProbeProtocol], list[int]] = {
            (scope, protocol): [] for scope in (*Scope, None) for protocol in ProbeProtocol
        }
        rows = zip(self.columns.source, self.columns.target, self.columns.protocol, strict=True)
        for place, (source, target, protocol) in enumerate(rows):
            places[scopes[source][target], protocol].append(place)
        return {key: ProbeSelection(self.probes, self.columns, those) for key, those in places.items()}


def scope_of(source: Endpoint, target: Endpoint) -> Scope | None:
    """What two endpoints are to each other; nothing, where one is a pod and the other a node."""
    if source.on_host or target.on_host:
        return Scope.BETWEEN_HOSTS if source.on_host and target.on_host else None
    if source.region != target.region:
        return Scope.BETWEEN_CLUSTERS
    return Scope.INSIDE_CLUSTER if source.node != target.node else Scope.ON_ONE_NODE


@dataclass(frozen=True)
class ServiceProbe:
    """A knock on a remote cluster's kube-dns ClusterIP (DNS over TCP and UDP, port 53) from a pod."""

    source: Endpoint
    target_region: str
    address: IPv4Address
    protocol: ProbeProtocol
    outcome: ProbeOutcome
    answered_by: str = ""
    detail: str = ""


@dataclass(frozen=True)
class EgressProbe:
    """A knock on the egress target from a pod; `seen_source` is the address that the target reports."""

    source: Endpoint
    address: IPv4Address
    port: int
    outcome: ProbeOutcome
    seen_source: IPv4Address | None = None
    detail: str = ""


@dataclass(frozen=True)
class Paths:
    """Probes that go elsewhere than from pod to pod."""

    services: tuple[ServiceProbe, ...]
    egress: tuple[EgressProbe, ...]
    gaps: tuple[Gap, ...] = ()


@dataclass(frozen=True)
class RegionPairQuality:
    """Round trips and throughput from one region to another, pod to pod and node to node.

    Round-trip times are medians in seconds over `samples` echoes; throughput is in bytes per second, None when not
    measured.
    """

    source_region: str
    target_region: str
    samples: int
    pod_rtt: float | None
    node_rtt: float | None
    pod_throughput: float | None = None
    node_throughput: float | None = None
    detail: str = ""


@dataclass(frozen=True)
class PathQuality:
    """Speed of every ordered pair of regions, measured pod to pod and node to node in turn."""

    pairs: tuple[RegionPairQuality, ...]
    gaps: tuple[Gap, ...] = ()
