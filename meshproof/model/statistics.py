"""Exact binomial tests and percentiles, for verdicts that rest on samples."""

from collections.abc import Sequence
from math import ceil, exp, lgamma, log, log1p


def binomial_tail(events: int, trials: int, probability: float) -> float:
    """Return the probability of `events` or more events in `trials` independent trials, each with `probability`."""
    if events <= 0 or probability >= 1:
        return 1.0
    if probability <= 0 or events > trials:
        return 0.0
    if events <= trials * probability:  # sum the shorter tail
        return 1 - binomial_tail(trials - events + 1, trials, 1 - probability)
    total, rest = 0.0, trials - events
    term = exp(
        lgamma(trials + 1)
        - lgamma(events + 1)
        - lgamma(rest + 1)
        + events * log(probability)
        + rest * log1p(-probability)
    )
    while term > total * 1e-12:
        total += term
        term *= (trials - events) / (events + 1) * probability / (1 - probability)
        events += 1
    return total


def upper_bound(events: int, trials: int, confidence: float) -> float:
    """Return the one-sided upper confidence bound of a rate (Clopper and Pearson, 1934)."""
    low, high = 0.0, 1.0
    for _ in range(30):
        middle = (low + high) / 2
        low, high = (middle, high) if binomial_tail(events + 1, trials, middle) < confidence else (low, middle)
    return high


def percentile(values: Sequence[float], percent: float) -> float:
    """Return a percentile by the nearest-rank method. `values` must not be empty."""
    return sorted(values)[max(0, ceil(len(values) * percent / 100) - 1)]
