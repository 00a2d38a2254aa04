"""Limit a rate, by default that of the requests to one API server."""

import threading
import time

REQUESTS_PER_SECOND = 50
BURST = 300
"""The limits with which kubectl reads a cluster's API groups."""


class TokenBucket:
    """Admits `burst` units at once, and `rate` per second on average. Thread-safe."""

    def __init__(self, rate: float = REQUESTS_PER_SECOND, burst: float = BURST) -> None:
        self._rate = rate
        self._burst = burst
        self._tokens = float(burst)
        self._updated = time.monotonic()
        self._lock = threading.Lock()

    def acquire(self, units: float = 1) -> None:
        """Wait until that many requests or bytes may be sent. Callers are served in order."""
        with self._lock:
            now = max(time.monotonic(), self._updated)
            self._tokens = min(self._burst, self._tokens + (now - self._updated) * self._rate) - units
            self._updated = now
            delay = -self._tokens / self._rate
        if delay > 0:
            time.sleep(delay)
