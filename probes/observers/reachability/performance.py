"""Measure latency and throughput between the pods of every node and, as a baseline, between nodes."""

import math
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import cached_property
from statistics import median

from meshproof.analysis.reachability.performance import delayed_pairs, group_by_regions, throughput_limits
from meshproof.model.changes import Dependency
from meshproof.model.database_condition import DatabaseCondition
from meshproof.model.facts import (
    Gap,
    NodePair,
    PathPerformance,
    PayloadComparison,
    RegionPairPerformance,
    RttSample,
    TcpEnd,
    ThroughputSample,
)
from meshproof.model.formatting import grouped
from meshproof.model.network_use import NetworkUse
from meshproof.model.plan import Budgets
from meshproof.model.statistics import percentile
from meshproof.probes.messages import BatchSpec, TransferRound
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.observers.reachability.pairs import QUEUE_DRAIN_S, PairProber
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import first_try_rtts
from meshproof.probes.runtime.clusters import MAX_ACTIVE_AGENTS, Clusters
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.traffic import PACKET_BYTES

TIMEOUT_S = 2.0
HANDSHAKES = 16
"""RTT samples for each node pair and direction."""

HANDSHAKES_BYTES = HANDSHAKES * 6 * PACKET_BYTES

MAX_ROUNDS = 8
"""The maximum number of transfers for a pair that is too slow."""

MAX_PASSES = 3
"""The limit of passes over slow pairs. Repeats raise the median of a pair's peers, and with it the pair's limit."""

MAX_REPEATED_PEERS = 16
"""The limit of unsuspected pairs measured again, per region pair. One late round trip must not repeat thousands."""

MAX_HOST_PAIRS = 4
"""The node pairs that are measured in the host network too: of each region pair, and of those that are slow."""

TRANSFER_BYTES, TRANSFER_SECONDS = 4 << 20, 1.0
NODE_TRANSFER_BYTES, NODE_TRANSFER_SECONDS = 448 << 10, 0.25
FIRST_TRANSFER_BYTES, FIRST_NODE_TRANSFER_BYTES = 512 << 10, 128 << 10
"""The bytes of first transfers. They can show that a path is fast enough, but not that it is too slow."""

WINDOWS, REPEAT_WINDOWS = 4, 8
"""The least size of a transfer that proves a rate, and of its repeats, in windows of that rate times the RTT.

Slow start doubles the data in flight, so at most half of a transfer passes in its last round trip. A repeat is long
enough for a slow path to fall short even without the round trips of slow start.
"""

INITIAL_WINDOW = 14000
"""The bytes that TCP sends in its first round trip (RFC 6928). The runner cannot import the agent's constant."""

NEAR_RTT_US = 5000
"""The RTT in microseconds above which `FIRST_TRANSFER_BYTES` hardly leave slow start, and would pass a slow tunnel."""

FIRST_MARGIN = 2
"""The factor by which a first transfer must exceed its limit."""

MAX_RETRIED_SHARE = 0.2
"""The share of slow first transfers up to which they are retried. A larger share is unlikely to be chance."""

NODES_PER_SOURCE, MAX_FIRST_SOURCES = 16, 8
"""A region's nodes per first sender, and the limit of first senders. So few hardly compete on any link."""

OVERHEAD = 1.1
"""Bytes on the wire for each byte of a transfer."""

AGENT_TIMEOUT = timedelta(minutes=3)

Rtts = Mapping[NodePair, Sequence[int]]
"""Round-trip times in microseconds."""


@observer(
    "performance",
    phase=Phase.LAST,
    network=NetworkUse.BULK | NetworkUse.QUIET,
    cross_region=True,
    depends_on=Dependency.DATABASE,  # transfers that were withheld during its restart must be repeated
)
def observe_performance(clusters: Clusters, probe_set: ProbeSet) -> PathPerformance:
    """Measure latency and throughput between the pods of node pairs and, for a few pairs, between the nodes.

    Latency is never measured during a transfer. Transfers go only to reachable targets, and from no more sources at
    once than the links carry without slowing them down.
    """
    prober, budgets = PairProber(clusters, probe_set), clusters.fleet.plan.budgets
    planned = prober.plan("latency", HANDSHAKES_BYTES)
    compared = _compared_pairs(planned)
    baseline = [pair for pairs in compared.values() for pair in pairs]
    hosts = prober.between_hosts(baseline)
    rtts = _round_trips(prober, [*planned, *hosts], "tcp")
    suspects = suspected_delays(budgets, rtts, compared.values())
    repeated = _measure_again(prober, rtts, suspects)
    prober.spend("throughput repeats", len(repeated) * HANDSHAKES_BYTES)
    rtts = combine_rounds(rtts, repeated, suspects)
    delayed = delayed_pairs(budgets, [sample for sample in rtts if not sample.pair.on_host])[:MAX_HOST_PAIRS]
    rtts += _round_trips(prober, prober.between_hosts(pair for pair in delayed if pair not in baseline), "tcp")
    handshakes = {sample.pair: sample.microseconds for sample in rtts}
    # Firewalls often admit only the tunnel and ICMP between nodes.
    pings = _round_trips(prober, [pair for pair in (*baseline, *hosts) if not handshakes.get(pair)], "icmp")
    round_trips = handshakes | {sample.pair: sample.microseconds for sample in pings}
    lowest_rtts = {pair: min(values, default=None) for pair, values in handshakes.items()}
    transfers = Transfers(prober, budgets.throughput, lowest_rtts)
    last_pairs = [pairs[-1] for pairs in compared.values()]
    samples, throughputs = _measure_throughput(transfers, last_pairs, budgets, clusters.database_condition())
    errors = {pair: gap.error for gap in prober.gaps for pair in (*baseline, *hosts) if gap.region == pair.source[0]}
    summaries = (summarize(pairs, round_trips, throughputs, errors | transfers.errors) for pairs in compared.values())
    sent = (len(rtts) + len(repeated)) * HANDSHAKES_BYTES + round(transfers.sent * OVERHEAD)
    # The region pairs do not depend on the nodes that lack a probe pod.
    gaps = [replace(gap, parts=gap.parts or ("latency", "throughput")) for gap in prober.gaps]
    absent = set(clusters.regions) - {region for region, _ in prober.nodes()}
    gaps += (Gap.of(region, "latency and throughput", probe_set.absence(region)) for region in sorted(absent))
    payloads = tuple(PayloadComparison(pair, n, transfers.changed[pair]) for pair, n in transfers.compared.items())
    return PathPerformance(tuple(summaries), tuple(gaps), tuple(rtts), tuple(samples), sent, payloads)


def _measure_throughput(
    transfers: Transfers, compared: list[NodePair], budgets: Budgets, condition: DatabaseCondition
) -> tuple[list[ThroughputSample], dict[NodePair, ThroughputSample]]:
    """Measure throughput, and return (short samples that cover every node, samples by pair for `compared`).

    The `compared` pairs are measured between both their pods and their nodes, unless the database is degraded. The
    short samples are then taken only if the cause of the degradation is unknown, because it may be a slow path.
    """
    samples = [] if condition.explained else _measure_nodes(transfers, budgets)  # first: it finds the pods' MSS
    if not condition.degraded:
        return samples, _compare_with_nodes(transfers, compared, budgets.throughput_ratio)
    parts = ("throughput ratio", "throughput") if condition.explained else ("throughput ratio",)
    transfers.prober.gaps.append(condition.withheld("bulk transfers", *parts))
    return samples, {}


def suspected_delays(
    budgets: Budgets, rtts: Sequence[RttSample], compared: Iterable[Sequence[NodePair]]
) -> set[NodePair]:
    """Return the node pairs that seem too slow, and so need a second RTT measurement.

    A pair is included if its pod RTT exceeds its limit. A whole group in `compared` is included if its pod RTT exceeds
    its host-network RTT by more than the budget.
    """
    suspects = set(delayed_pairs(budgets, [sample for sample in rtts if not sample.pair.on_host]))
    by_pair = {sample.pair: sample.microseconds for sample in rtts}
    for pairs in compared:
        overhead = summarize(pairs, by_pair, {}, {}).rtt_overhead or 0
        if overhead > budgets.rtt_overhead.total_seconds():
            suspects.update(pairs)
    return suspects


def _measure_again(prober: PairProber, rtts: Sequence[RttSample], suspects: set[NodePair]) -> Rtts:
    """Measure again the RTTs of the `suspects`, which seemed too slow, and of the pairs that set their limits."""
    if not suspects:
        return {}
    time.sleep(QUEUE_DRAIN_S)
    pairs = with_peers(suspects, [sample.pair for sample in rtts if sample.microseconds])
    return {sample.pair: sample.microseconds for sample in _round_trips(prober, pairs, "tcp")}


def with_peers(suspects: set[NodePair], pairs: Sequence[NodePair]) -> list[NodePair]:
    """Return the node pairs whose RTT to measure again: the `suspects`, which seemed too slow, and reference pairs.

    The reference pairs are the host-network pairs, and a few other pod pairs, between the same regions.
    """
    regions = {pair.regions for pair in suspects}
    related = [pair for pair in pairs if pair.regions in regions]
    others = grouped((pair.regions, pair) for pair in related if not pair.on_host and pair not in suspects)
    omitted = {pair for peers in others.values() for pair in peers[:-MAX_REPEATED_PEERS]}
    return [pair for pair in related if pair not in omitted]


def combine_rounds(first: Iterable[RttSample], second: Rtts, suspects: set[NodePair]) -> list[RttSample]:
    """Merge two rounds of RTT samples into one sample per node pair, so that only a delay in both rounds remains.

    A pair in `suspects`, which seemed too slow at first, gets its second sample even if that is empty, because choosing
    the better sample would hide jitter. Any other pair gets its faster sample.
    """
    combined = []
    for sample in first:
        again = tuple(second.get(sample.pair, ()))
        is_suspect = replace(sample.pair, on_host=False) in suspects
        is_faster = bool(again) and max(again) < max(sample.microseconds)
        combined.append(RttSample(sample.pair, again) if is_suspect or is_faster else sample)
    return combined


def _compared_pairs(planned: Iterable[NodePair]) -> dict[tuple[str, str], list[NodePair]]:
    """Choose, by ordered pair of regions, up to `MAX_HOST_PAIRS` node pairs to compare with the host network.

    The last pairs are chosen, because the last nodes are usually not route reflectors.
    """
    groups: defaultdict[tuple[str, str], list[NodePair]] = defaultdict(list)
    for pair in sorted(planned, key=lambda pair: (pair.regions, pair.source, pair.target)):
        groups[pair.regions].append(pair)
    return {(a, b): pairs[-MAX_HOST_PAIRS:] for (a, b), pairs in groups.items() if a != b}


def summarize(
    pairs: Sequence[NodePair],
    rtts: Rtts,
    throughputs: Mapping[NodePair, ThroughputSample],
    errors: Mapping[NodePair, str],
) -> RegionPairPerformance:
    """Summarize pod and node RTT and throughput for one pair of regions. Throughput is that of the last of `pairs`."""
    pod_rtts = [rtt / 1e6 for pair in pairs for rtt in rtts.get(pair, ())]
    node_rtts = [rtt / 1e6 for pair in pairs for rtt in rtts.get(_on_hosts(pair), ())]
    pods, nodes = throughputs.get(pairs[-1]), throughputs.get(_on_hosts(pairs[-1]))
    details = [
        f"{name}: {errors.get(pair, 'no TCP connection' if times else 'no probe pod, or no reply to TCP or ICMP')}"
        for name, pair, times in (("pods", pairs[-1], pod_rtts), ("nodes", _on_hosts(pairs[-1]), node_rtts))
        if not times or pair not in throughputs
    ]
    # Both sides of the ratio include slow start, so only the time spent waiting for the receiver is taken out.
    ceiling = pods and 1 / (1 / max(1, pods.rate) - 1 / max(1, pods.steady) + 1 / max(1, pods.ceiling))
    scale = pods.path_factor(nodes.rtt) if pods and nodes else 1
    return RegionPairPerformance(
        *pairs[0].regions,
        samples=len(pod_rtts),
        pod_rtt=median(pod_rtts) if pod_rtts else None,
        node_rtt=median(node_rtts) if node_rtts else None,
        pod_throughput=pods.rate * scale if pods else None,
        node_throughput=nodes.rate if nodes else None,
        detail="; ".join(details),
        pod_ceiling=ceiling * scale if ceiling else None,
        pod_fastest=min(pod_rtts, default=None),
        node_slow=percentile(node_rtts, 90) if node_rtts else None,
    )


def _on_hosts(pair: NodePair) -> NodePair:
    return replace(pair, on_host=True)


def _round_trips(prober: PairProber, planned: list[NodePair], kind: str) -> list[RttSample]:
    """Time "tcp" handshakes or "icmp" echoes. The kernel replies to both, so the target's load does not matter."""

    def operations(_source: ProbePod, pairs: list[NodePair]) -> list[Operation[object]]:
        # One at a time: simultaneous handshakes wait in the same queues, and the checks assume independent samples.
        max_failures = 4 if kind == "tcp" else 2
        targets = (prober.target(pair, "tcp") for pair in pairs)
        rows = ((address, port if kind == "tcp" else 0, identity) for address, port, identity in targets)
        batches = [
            BatchSpec(kind=kind, targets=[row] * HANDSHAKES, timeout=TIMEOUT_S, window=1, max_failures=max_failures)
            for row in rows
        ]
        return [ops.probe(batches=batches)]

    live = [pair for pair in planned if not prober.is_dead(pair)]
    samples = [
        RttSample(pair, first_try_rtts(batch))
        for pairs, results in prober.run("latency", live, operations, AGENT_TIMEOUT, size=HANDSHAKES_BYTES)
        if not prober.failed("latency", pairs[0], results)
        for pair, batch in zip(pairs, ops.probe.result(results[0])["batches"], strict=True)
    ]
    return samples + [RttSample(pair, ()) for pair in planned if prober.is_dead(pair)]


class SourceGroups:
    """A queue of node pairs that hands them out in groups of adjustable size.

    A group holds all pairs of a few source nodes from each region.
    """

    def __init__(self, pairs: Iterable[NodePair]) -> None:
        by_source = grouped((pair.source, pair) for pair in pairs)
        self._waiting = dict(grouped((region, own) for (region, _), own in by_source.items()))
        self._before = self._waiting
        self._first_sizes = {
            region: min(MAX_FIRST_SOURCES, 1 + len(sources) // NODES_PER_SOURCE)
            for region, sources in self._waiting.items()
        }
        self._factor, self._max_factor = 1, MAX_ACTIVE_AGENTS // max(self._first_sizes.values(), default=1)

    def take(self) -> list[NodePair]:
        """Remove and return the node pairs of the next group of source nodes; [] if none is left."""
        sizes = {region: size * self._factor for region, size in self._first_sizes.items()}
        self._before = self._waiting
        self._waiting = {region: self._before[region][size:] for region, size in sizes.items()}
        return [pair for region, size in sizes.items() for own in self._before[region][:size] for pair in own]

    @property
    def has_grown(self) -> bool:
        """Whether the group that was taken last has more source nodes from some region than the first group had."""
        taken = {region: len(self._before[region]) - len(self._waiting[region]) for region in self._first_sizes}
        return any(taken[region] > size for region, size in self._first_sizes.items())

    def grow(self) -> None:
        """Double the size of the groups, up to their maximum."""
        self._factor = min(2 * self._factor, self._max_factor)

    def shrink(self) -> None:
        """Halve the size of the groups, and make that their maximum."""
        self._factor = self._max_factor = max(1, self._factor // 2)

    def put_back(self) -> None:
        """Return the node pairs of the last group to the queue, so that `take` hands them out again."""
        self._waiting = self._before


def links_have_room(samples: Iterable[ThroughputSample], rtts: Mapping[NodePair, int | None], floor: float) -> bool:
    """Return whether concurrent transfers reached `FIRST_MARGIN` times `floor` bytes/s, so more can run at once.

    The lower quartile of the slowest pair of regions is compared, so that one slow node does not change the result.
    Rates are corrected for TCP slow start with the idle RTTs in `rtts`, in microseconds, because a full queue inflates
    the RTT during a transfer.
    """

    def rate(sample: ThroughputSample) -> float:
        return replace(sample, rtt=min(sample.rtt, (rtts.get(sample.pair) or math.inf) / 1e6)).rate_with(0)

    by_regions = group_by_regions((sample.pair, rate(sample)) for sample in samples)
    return min((percentile(rates, 25) for rates in by_regions.values()), default=0) >= FIRST_MARGIN * floor


@dataclass
class Transfers:
    """A runner of TCP throughput tests between node pairs, which counts the bytes sent and corrupted, and errors.

    Attributes:
        floor: the lowest acceptable throughput of a connection, in bytes per second.
        rtts: each pair's lowest RTT in microseconds, to add time for TCP slow start. A pair with None is skipped.
        mss: the pods' MSS by pair of regions. Nodes use it too, because larger segments would shorten slow start.
    """

    prober: PairProber
    floor: float
    rtts: dict[NodePair, int | None]
    sent: int = 0
    errors: dict[NodePair, str] = field(default_factory=dict)
    mss: dict[tuple[str, str], int] = field(default_factory=dict)
    compared: Counter[NodePair] = field(default_factory=Counter)
    changed: Counter[NodePair] = field(default_factory=Counter)

    def connects(self, pair: NodePair) -> bool:
        """Return whether a node pair is worth a transfer: False only if all its TCP handshakes have failed."""
        return bool(self.rtts.get(pair, 1))

    def size(self, pair: NodePair, least: int, windows: int) -> int:
        """Return `least` bytes, or more if `windows` of `floor` times the RTT need more.

        Peers get the same size, so that their rates compare, except that a repeat allows for a pair's own longer RTT.
        """
        rtt = self._median_rtts.get(pair.regions, 0)
        if windows == REPEAT_WINDOWS:
            rtt = max(rtt, self.rtts.get(replace(pair, on_host=False)) or 0)
        return max(least, round(windows * self.floor * rtt / 1e6))

    @cached_property
    def _median_rtts(self) -> dict[tuple[str, str], float]:
        rtts = grouped((pair.regions, rtt) for pair, rtt in self.rtts.items() if rtt and not pair.on_host)
        return {regions: median(values) for regions, values in rtts.items()}

    def run(
        self, purpose: str, goals: dict[NodePair, float], size: int, seconds: float, windows: int = 0
    ) -> dict[NodePair, ThroughputSample]:
        """Transfer `size` bytes for each pair, repeatedly while it is slower than its goal in bytes per second.

        With `windows`, a long path gets a larger transfer (see `size`), and the goal is one for its sustained rate.

        The source nodes send in groups, which grow while the links have spare capacity. A group that grew too large
        may have slowed itself down, so its sources send again in smaller groups. If any goal is above 0, the call is
        a repeated measurement whose results are final, and the groups do not grow.
        """
        # Each region starts with the next one, so that two sources rarely send to one node at once.
        planned = sorted(filter(self.connects, goals), key=lambda p: (p.target < p.source, p.target))
        sources, is_repeat = SourceGroups(planned), any(goals.values())
        samples: dict[NodePair, ThroughputSample] = {}
        while group := sources.take():
            measured = self._send(purpose, {pair: goals[pair] for pair in group}, size, seconds, windows)
            samples |= measured
            if is_repeat:
                continue
            if links_have_room(measured.values(), self.rtts, self.floor):
                sources.grow()
            elif sources.has_grown:
                sources.shrink()
                if self.pay_for(sum(self.size(pair, size, windows) for pair in group)):
                    sources.put_back()
        return samples

    def pay_for(self, size: int) -> bool:
        """Deduct transfers of `size` bytes in all from the traffic limit, and return whether they fit."""
        if self.prober.affordable("throughput", OVERHEAD) < size:
            return False
        self.prober.spend("throughput", round(size * OVERHEAD))
        return True

    def _send(
        self, purpose: str, goals: dict[NodePair, float], size: int, seconds: float, windows: int
    ) -> dict[NodePair, ThroughputSample]:
        max_rounds = {pair: MAX_ROUNDS if goal else 1 for pair, goal in goals.items()}
        sizes = {pair: self.size(pair, size, windows) for pair in goals}

        def duration(pair: NodePair) -> float:
            round_trips = max(8, (sizes[pair] // INITIAL_WINDOW).bit_length() + windows) if windows else 8
            return seconds + round_trips * 1e-6 * (self.rtts.get(replace(pair, on_host=False)) or 0)

        def operations(_source: ProbePod, pairs: list[NodePair]) -> list[Operation[object]]:
            return [
                ops.transfer(
                    target=self.prober.target(pair, "sink"),
                    bytes=sizes[pair],
                    goal=goals[pair],
                    goal_is_sustained=bool(windows),
                    seconds=duration(pair),
                    rounds=max_rounds[pair],
                    mss=self.mss.get(pair.regions, 0) * pair.on_host,
                )
                for pair in pairs
            ]

        samples, limit = {}, self.prober.transfer_rate
        most = max(sizes.values()) * OVERHEAD * max(max_rounds.values())
        for pairs, results in self.prober.run(purpose, goals, operations, AGENT_TIMEOUT, size=most, limit=limit):
            for pair, result in zip(pairs, results, strict=True):
                if "error" in result:
                    self.errors[pair] = result["error"]
                else:
                    rounds = ops.transfer.result(result)["rounds"]
                    self._count_bytes(pair, rounds)
                    samples[pair] = read_transfer(pair, rounds)
                    self.mss.setdefault(pair.regions, samples[pair].mss)
        return samples

    def _count_bytes(self, pair: NodePair, rounds: Sequence[TransferRound]) -> None:
        for result in rounds:
            self.sent += result["bytes"]
            if result["changed"] is not None:
                self.compared[pair] += result["bytes"]
                self.changed[pair] += result["changed"]


def read_transfer(pair: NodePair, rounds: Sequence[TransferRound]) -> ThroughputSample:
    """Combine the rounds of a node pair's TCP transfer into one throughput sample with the best rates."""
    rate, sustained, steady, ceiling, arrived = (
        max(result[key] for result in rounds) for key in ("rate", "sustained", "steady", "ceiling", "bytes")
    )
    fastest = max(rounds, key=lambda result: result["rate"])
    return ThroughputSample(
        pair=pair,
        rate=round(rate),
        sustained=round(sustained),
        steady=round(steady),
        ceiling=round(ceiling),
        transfers=len(rounds),
        stalled=arrived < 500,
        rtt=fastest["rtt"],
        mss=fastest["mss"],
        size=fastest["bytes"],
        sender=TcpEnd(**fastest["sender"]) if fastest.get("sender") else None,
        receiver=TcpEnd(**fastest["receiver"]) if fastest.get("receiver") else None,
    )


def _compare_with_nodes(transfers: Transfers, pairs: list[NodePair], ratio: float) -> dict[NodePair, ThroughputSample]:
    """Measure the throughput of each node pair between its pods and on the host network.

    A larger transfer is used if the RTT is long, or if the pods may reach less than `ratio` of the host throughput.
    """
    prober = transfers.prober
    size = min(TRANSFER_BYTES, prober.affordable("throughput ratio", max(1, len(pairs)) * 2 * MAX_ROUNDS * OVERHEAD))

    def run(goals: dict[NodePair, float], size: int) -> dict[NodePair, ThroughputSample]:
        return transfers.run("pairs", goals, size, TRANSFER_SECONDS)

    first = min(size, FIRST_TRANSFER_BYTES)
    near = [pair for pair in pairs if (transfers.rtts.get(pair) or 0) <= NEAR_RTT_US]
    samples = run(dict.fromkeys(near, 0), first)
    samples |= run(dict.fromkeys(prober.between_hosts(near), 0), first)

    def undecided(pair: NodePair) -> bool:
        pods, nodes = samples.get(pair), samples.get(_on_hosts(pair))
        return not (pods and nodes and pods.rate_with(1) >= ratio * nodes.rate_with(1))

    # Load can only slow a transfer down, and a second small one costs less than a large one.
    samples |= run({pair: 0 for pair in near if undecided(pair) and _on_hosts(pair) in samples}, first)
    large = list(filter(undecided, pairs))
    hosts = run(dict.fromkeys(prober.between_hosts(large), 0), size)
    pods = run({pair: ratio * hosts[_on_hosts(pair)].rate for pair in large if _on_hosts(pair) in hosts}, size)
    # Rates compare only at the same size.
    return (
        {pair: sample for pair, sample in samples.items() if replace(pair, on_host=False) not in large} | hosts | pods
    )


def _well_above_limit(budgets: Budgets, first: Mapping[NodePair, ThroughputSample]) -> set[NodePair]:
    limits = throughput_limits(budgets, first.values())
    return {
        pair
        for pair, sample in first.items()
        if sample.rate_with(0) >= FIRST_MARGIN * limits[pair] and sample.proven >= limits[pair]
    }


def _first_transfers(
    transfers: Transfers, budgets: Budgets, planned: Sequence[NodePair]
) -> dict[NodePair, ThroughputSample]:
    """Measure each node pair's throughput with a small transfer, and retry the slow pairs if they are few.

    Among hundreds of transfers, some are slow only because a node is busy. Without a retry, all pairs between the same
    regions would need a larger transfer.
    """

    def run(pairs: Iterable[NodePair]) -> dict[NodePair, ThroughputSample]:
        goals = dict.fromkeys(pairs, 0.0)
        return transfers.run("throughput", goals, FIRST_NODE_TRANSFER_BYTES, NODE_TRANSFER_SECONDS, WINDOWS)

    first = run(planned)
    fast = _well_above_limit(budgets, first)
    slow = [pair for pair in first if pair not in fast and _first_size(transfers, pair) < NODE_TRANSFER_BYTES]
    cost = round(sum(_first_size(transfers, pair) for pair in slow) * OVERHEAD)
    # At least half of the share is left for the repeats that decide a verdict.
    if len(slow) > len(first) * MAX_RETRIED_SHARE or transfers.prober.affordable("throughput repeats", 2) < cost:
        return first
    transfers.prober.spend("throughput repeats", cost)
    return first | run(slow)


def _first_size(transfers: Transfers, pair: NodePair) -> int:
    return transfers.size(pair, FIRST_NODE_TRANSFER_BYTES, WINDOWS)


def undecided_pairs(
    budgets: Budgets, planned: Sequence[NodePair], first: Mapping[NodePair, ThroughputSample]
) -> list[NodePair]:
    """Return the node pairs that need a larger transfer to show whether they reach their minimum throughput.

    `first` has the samples of the small first transfer. If any pair between two regions was not well above its minimum
    there, all pairs between those regions are returned.
    """
    fast = _well_above_limit(budgets, first)
    undecided = {pair.regions for pair in planned if pair not in fast}
    return [pair for pair in planned if pair.regions in undecided]


def below_raised_limit(
    samples: Iterable[ThroughputSample], goals: Mapping[NodePair, float], limits: Mapping[NodePair, float]
) -> list[NodePair]:
    """Return the node pairs, slowest first, that met their throughput goal but are below a limit that has since risen.

    `goals` has the rate that each pair's last transfer aimed for, and `limits` the rate now required, both in bytes/s.
    These pairs need to be measured again.
    """
    slow = (sample for sample in samples if goals.get(sample.pair, 0) <= sample.proven < limits[sample.pair])
    return [sample.pair for sample in sorted(slow, key=lambda sample: sample.rate)]


def _measure_nodes(transfers: Transfers, budgets: Budgets) -> list[ThroughputSample]:
    """Measure pod throughput for node pairs that cover every node, repeating slow and failed transfers."""
    prober = transfers.prober
    both_sizes = FIRST_NODE_TRANSFER_BYTES + NODE_TRANSFER_BYTES
    reserved = max([both_sizes, *(_first_size(transfers, pair) for pair in transfers.rtts)])
    planned = prober.plan("throughput", reserved * OVERHEAD)
    prober.spend("throughput", round(len(planned) * reserved * OVERHEAD))
    first = _first_transfers(transfers, budgets, planned)
    samples = first | _second_transfers(transfers, budgets, planned, first, reserved)
    floor, goals = budgets.throughput, dict[NodePair, float]()
    repeated: dict[NodePair, ThroughputSample] = {}
    for _ in range(MAX_PASSES):
        limits = throughput_limits(budgets, samples.values())
        slow = below_raised_limit(samples.values(), goals, limits)
        slow += (pair for pair in planned if pair in transfers.errors and pair not in samples and pair not in goals)
        if not slow:
            break
        # Most repeats end after one transfer, so what they leave pays for the next batch.
        while slow and (count := _affordable_repeats(transfers, slow) - MAX_HOST_PAIRS) > 0:
            batch, slow = {pair: limits.get(pair, floor) for pair in slow[:count]}, slow[count:]
            goals |= batch
            sent_before = transfers.sent
            for region in dict.fromkeys(pair.source[0] for pair in batch):
                # One region at a time: a full queue also delays the acknowledgements of the opposite direction.
                repeated |= _repeat(transfers, {pair: goal for pair, goal in batch.items() if pair.source[0] == region})
            prober.spend("throughput repeats", round((transfers.sent - sent_before) * OVERHEAD))
        samples |= repeated
    slow = [pair for pair, sample in repeated.items() if sample.ceiling < limits.get(pair, floor)]
    slow = slow[: min(MAX_HOST_PAIRS, _affordable_repeats(transfers, slow))]
    samples |= _repeat(
        transfers, {host: limits.get(pair, floor) for pair in slow for host in prober.between_hosts([pair])}
    )
    prober.gaps += (
        Gap(pair.source[0], f"transfer from {pair.source[1]} to {pair.target[1]}", error, ("throughput",))
        for pair in planned
        if pair not in samples and (error := transfers.errors.get(pair, "no TCP connection or no result"))
    )
    return list(samples.values())


def _second_transfers(
    transfers: Transfers,
    budgets: Budgets,
    planned: Sequence[NodePair],
    first: Mapping[NodePair, ThroughputSample],
    reserved: int,
) -> dict[NodePair, ThroughputSample]:
    """Send `NODE_TRANSFER_BYTES` for the undecided node pairs whose first transfer was smaller.

    `reserved` is the number of bytes that each pair has already taken from the traffic limit.
    """
    connected = [pair for pair in planned if transfers.connects(pair)]
    goals = {
        pair: 0.0
        for pair in undecided_pairs(budgets, connected, first)
        if (size := _first_size(transfers, pair)) < NODE_TRANSFER_BYTES
        and transfers.pay_for(max(0, size + NODE_TRANSFER_BYTES - reserved))
    }
    return transfers.run("throughput", goals, NODE_TRANSFER_BYTES, NODE_TRANSFER_SECONDS, WINDOWS)


def _repeat(transfers: Transfers, goals: dict[NodePair, float]) -> dict[NodePair, ThroughputSample]:
    return transfers.run("throughput", goals, NODE_TRANSFER_BYTES, NODE_TRANSFER_SECONDS, REPEAT_WINDOWS)


def _affordable_repeats(transfers: Transfers, pairs: Iterable[NodePair]) -> int:
    """Return for how many of the pairs the traffic limit still allows `MAX_ROUNDS` transfers."""
    sizes = (transfers.size(pair, NODE_TRANSFER_BYTES, REPEAT_WINDOWS) for pair in pairs)
    return transfers.prober.affordable("throughput repeats", max(sizes, default=1) * OVERHEAD * MAX_ROUNDS)
