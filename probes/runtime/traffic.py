"""Limit the rate of a run's traffic from one region to another, whatever the number of nodes that send it."""

import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from functools import partial

from meshproof.kube.rate_limit import TokenBucket

TRANSFER_RATE = 12_500_000
"""Bytes per second of TCP transfers: 100 Mbit/s."""

PROBE_RATE = 3_125_000
"""Bytes per second of other probes: 25 Mbit/s. They have no congestion control, and their loss would be a finding."""

BURST_S = 0.5
"""The seconds of traffic that may start at once."""

PACKET_BYTES = 120
"""A small packet with its tunnel headers."""


class TrafficLimit:
    """A token bucket of `rate` bytes per second for each ordered pair of regions. Thread-safe.

    `sleep` waits for some seconds, or until the run is cancelled.
    """

    def __init__(self, rate: float, sleep: Callable[[float], object]) -> None:
        self._sleep = sleep
        self._buckets = defaultdict[tuple[str, str], TokenBucket](partial(TokenBucket, rate, rate * BURST_S))
        self._lock = threading.Lock()

    def wait(self, source: str, targets: Iterable[str], size: float) -> None:
        """Wait until a node of the region `source` may send `size` bytes to each target, given by its region."""
        counts = Counter(target for target in targets if target != source)
        with self._lock:
            delays = [self._buckets[source, target].reserve(count * size) for target, count in counts.items()]
        if any(delays):
            self._sleep(max(delays))
