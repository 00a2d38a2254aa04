"""The limits for pod latency and throughput, relative to the node-to-node baseline."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from datetime import timedelta
from statistics import median

from meshproof.model.facts import NodePair, RttSample, ThroughputSample
from meshproof.model.formatting import grouped
from meshproof.model.plan import Budgets
from meshproof.model.statistics import percentile

RTT_SPREAD_RATIO = 0.25
"""Paths between distant regions differ by more than a fixed budget."""


def throughput_limits(budgets: Budgets, samples: Iterable[ThroughputSample]) -> dict[NodePair, float]:
    """Return each pair's minimum in bytes per second. Its peers have the same source and target region.

    Within a region only the budget applies: there, the speed of the CPUs decides.
    """
    rates: defaultdict[tuple[str, str], dict[NodePair, float]] = defaultdict(dict)
    for sample in samples:
        rates[sample.pair.regions][sample.pair] = sample.rate
    limits: dict[NodePair, float] = {}
    for (source, target), peers in rates.items():
        relative = budgets.peer_throughput_ratio * median(peers.values()) if source != target else 0
        limits |= dict.fromkeys(peers, max(budgets.throughput_mbps * 1e6 / 8, relative))
    return limits


def delayed_pairs(budgets: Budgets, samples: Sequence[RttSample]) -> list[NodePair]:
    """Return the pairs with round trips over a latency or jitter limit, those with the most first."""
    samples = [sample for sample in samples if sample.microseconds]
    limits, counts = rtt_limits(budgets, samples), Counter[NodePair]()
    for sample in samples:
        jitter = min(sample.microseconds) + to_microseconds(budgets.jitter)
        limit = min(limits[sample.pair.regions], to_microseconds(budgets.rtt), jitter)
        counts.update(sample.pair for rtt in sample.microseconds if rtt > limit)
    return [pair for pair, _ in counts.most_common()]


def rtt_limits(budgets: Budgets, samples: Iterable[RttSample]) -> dict[tuple[str, str], float]:
    """Return the limit in microseconds by (source, target) region, relative to the lower quartile of the medians."""
    medians = grouped((sample.pair.regions, median(sample.microseconds)) for sample in samples)
    references = {regions: percentile(values, 25) for regions, values in medians.items()}
    spread = to_microseconds(budgets.rtt_spread)
    return {regions: rtt + max(spread, RTT_SPREAD_RATIO * rtt) for regions, rtt in references.items()}


def to_microseconds(time: timedelta) -> float:
    """Convert a duration to the unit of the latency samples."""
    return time / timedelta(microseconds=1)
