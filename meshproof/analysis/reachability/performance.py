"""The node pairs of the loss, latency, throughput and idle probes, and the limits relative to the node baseline."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from itertools import combinations
from statistics import median

from meshproof.analysis.reachability.localization import Cells, Place, localize
from meshproof.model.facts import NodePair, PayloadExchange, RttSample, ThroughputSample
from meshproof.model.formatting import NodeKey, grouped, missing_pair_gaps
from meshproof.model.layer import Layer
from meshproof.model.plan import Budgets, Plan
from meshproof.model.statistics import percentile
from meshproof.model.subjects import PathRef, RegionRef
from meshproof.model.verdict import Finding

MAX_PEERS = 4
"""Peers of a node in each other region. Regions of up to this size are probed as a full mesh."""

MAX_FAN_IN = 64
"""The limit on peers that probe one node. Each costs it over 100 entries of its connection table."""

RTT_SPREAD_RATIO = 0.25
"""The share by which a path's RTT may exceed its peers'. Long paths differ by more than a fixed budget."""


def plan_pairs(nodes: Iterable[NodeKey], peers: int = MAX_PEERS) -> list[NodePair]:
    """Return the node pairs to measure, in both directions: for each node, usually `peers` nodes of each other region.

    No node is paired with more than about `MAX_FAN_IN` nodes of one region. Some nodes of a much larger region then get
    fewer than `peers`, or none.
    In that case, or if `peers` > 1, the nodes within each region are also paired in a ring. Those pairs tell a faulty
    node from a faulty uplink of its region.
    """
    regions = grouped((node[0], node) for node in sorted(nodes))
    links = [link for first, second in combinations(regions.values(), 2) for link in _links(first, second, peers)]
    sizes = [len(nodes) for nodes in regions.values()]
    if peers > 1 or max(sizes, default=0) > MAX_FAN_IN * min(sizes, default=0):
        links += [(ring[index - 1], node) for ring in regions.values() for index, node in enumerate(ring)]
    return list(dict.fromkeys(NodePair(*ends) for a, b in links if a != b for ends in ((a, b), (b, a))))


def _links(first: Sequence[NodeKey], second: Sequence[NodeKey], peers: int) -> Iterator[tuple[NodeKey, NodeKey]]:
    smaller, larger = sorted((len(first), len(second)))
    limit = MAX_FAN_IN * smaller
    for index in range(min(larger, limit)):
        for step in range(max(1, min(peers, limit // larger))):
            yield first[index % len(first)], second[(index + step) % len(second)]


def affordable_pairs(nodes: Iterable[NodeKey], limit: float) -> list[NodePair]:
    """Return at most `limit` node pairs to probe, with as many peers per node as fit; [] if not even one peer fits."""
    nodes = list(nodes)
    plans = (plan_pairs(nodes, peers) for peers in range(MAX_PEERS, 0, -1))
    return next((pairs for pairs in plans if len(pairs) <= limit), [])


def group_by_regions[Value](values: Iterable[tuple[NodePair, Value]]) -> dict[str, list[Value]]:
    """Group values by "SOURCE -> TARGET" region, in alphabetical order. Pairs within a region are left out."""
    groups = grouped((pair.regions, value) for pair, value in values)
    return {PathRef(RegionRef(a), RegionRef(b)): groups[a, b] for a, b in sorted(groups) if a != b}


def unmeasured_regions(plan: Plan, pairs: Iterable[NodePair]) -> list[Finding]:
    """Return a "not measured" finding for each (source, target) pair of regions that none of the node `pairs` joins."""
    measured = {pair.regions for pair in pairs}
    return missing_pair_gaps(plan, measured, "a measurement", "not measured")


def unanswered(plan: Plan, answered: Mapping[NodePair, bool], observed: str) -> list[Finding]:
    """Return inconclusive findings for the paths on which no probe was answered, and for unprobed region pairs.

    `answered` says for each probed node pair whether it got an answer. `observed` is the message for a silent path.
    """
    places = localize({pair: (not works, 1) for pair, works in answered.items()})
    return [Finding(place.name, "a working path", observed) for place in places] + unmeasured_regions(plan, answered)


def in_underlay(place: Place, cells: Cells, limit: float) -> bool:
    """Return whether the failing node pairs of `place` also fail in the host network, at a rate above `limit`.

    `cells` has (failures, trials) by node pair.
    """
    hosts = [cells[host] for pair in place.pairs if (host := replace(pair, on_host=True)) in cells]
    return sum(failures for failures, _ in hosts) > limit * sum(trials for _, trials in hosts)


def path_layer(underlay: bool) -> Layer | None:
    """Return `Layer.UNDERLAY` if a fault also affects the nodes' own traffic; otherwise None, for any layer."""
    return Layer.UNDERLAY if underlay else None


def throughput_limits(budgets: Budgets, samples: Iterable[ThroughputSample]) -> dict[NodePair, float]:
    """Return each node pair's minimum throughput (bytes/s): the budget, or a share of its region pair's median.

    Within a region only the budget applies: there, the speed of the CPUs decides.
    """
    rates: defaultdict[tuple[str, str], dict[NodePair, float]] = defaultdict(dict)
    for sample in samples:
        rates[sample.pair.regions][sample.pair] = sample.rate
    limits: dict[NodePair, float] = {}
    for (source, target), peers in rates.items():
        relative = budgets.peer_throughput_ratio * median(peers.values()) if source != target else 0
        limits |= dict.fromkeys(peers, max(budgets.throughput, relative))
    return limits


def delayed_pairs(budgets: Budgets, samples: Sequence[RttSample]) -> list[NodePair]:
    """Return the node pairs with round trips over a latency or jitter limit, those with the most first."""
    samples = [sample for sample in samples if sample.microseconds]
    limits, counts = rtt_limits(budgets, samples), Counter[NodePair]()
    for sample in samples:
        jitter = min(sample.microseconds) + to_microseconds(budgets.jitter)
        limit = min(limits[sample.pair.regions], to_microseconds(budgets.rtt), jitter)
        counts.update(sample.pair for rtt in sample.microseconds if rtt > limit)
    return [pair for pair, _ in counts.most_common()]


def exchange_rtt_limits(budgets: Budgets, exchanges: Iterable[PayloadExchange]) -> dict[PayloadExchange, float]:
    """Return the RTT limit (microseconds) of each timed payload exchange between two different nodes.

    `rtt_limits` derives the limit from all such exchanges between the same two regions.
    """
    remote = (exchange for exchange in exchanges if exchange.pair.source != exchange.pair.target)
    timed = [exchange for exchange in remote if exchange.attempts[0].sent]
    limits = rtt_limits(budgets, (RttSample(exchange.pair, (exchange.rtt_us,)) for exchange in timed))
    return {exchange: limits[exchange.pair.regions] for exchange in timed}


def delayed_exchanges(budgets: Budgets, limits: Mapping[PayloadExchange, float]) -> set[PayloadExchange]:
    """Return the exchanges whose RTT exceeds the budget, or their limit from `exchange_rtt_limits`."""
    budget = to_microseconds(budgets.rtt)
    return {exchange for exchange, limit in limits.items() if exchange.rtt_us > min(budget, limit)}


def rtt_limits(budgets: Budgets, samples: Iterable[RttSample]) -> dict[tuple[str, str], float]:
    """Return the RTT limit (microseconds) by region pair: the lower quartile of the samples' medians, plus a margin."""
    medians = grouped((sample.pair.regions, median(sample.microseconds)) for sample in samples)
    references = {regions: percentile(values, 25) for regions, values in medians.items()}
    spread = to_microseconds(budgets.rtt_spread)
    return {regions: rtt + max(spread, RTT_SPREAD_RATIO * rtt) for regions, rtt in references.items()}


def to_microseconds(time: timedelta) -> float:
    """Return a duration in microseconds, the unit of the latency samples."""
    return time / timedelta(microseconds=1)
