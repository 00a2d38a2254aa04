"""Limit a rate, by default that of the requests to one API server."""

import threading
import time

REQUESTS_PER_SECOND = 50
BURST = 300
"""With `REQUESTS_PER_SECOND`, the request limits with which kubectl reads a cluster's API groups."""


class TokenBucket:
    """Admits `burst` units at once, and `rate` per second on average. Thread-safe."""

    def __init__(self, rate: float = REQUESTS_PER_SECOND, burst: float = BURST) -> None:
        self._rate = rate
        self._burst = burst
        self._tokens = float(burst)
        self._updated = time.monotonic()
        self._lock = threading.Lock()

    def acquire(self) -> None:
        """Wait until one unit may be sent. Callers are served in order."""
        if delay := self.reserve(1):
            time.sleep(delay)

    def reserve(self, units: float) -> float:
        """Take `units` tokens (requests or bytes) from the bucket, and return the seconds to wait before sending."""
        with self._lock:
            now = max(time.monotonic(), self._updated)
            self._tokens = min(self._burst, self._tokens + (now - self._updated) * self._rate) - units
            self._updated = now
            return max(0.0, -self._tokens / self._rate)
