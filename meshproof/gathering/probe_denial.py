"""Detect a network policy that began to deny the probes after the preflight check. Only a failure prompts this."""

import math
import threading
import time
from collections.abc import Iterable
from datetime import timedelta

from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.runtime.clusters import Clusters

MAX_AGE = timedelta(seconds=3)
"""How long a reading of the policies is reused, so that checks that fail together share one."""

RETRY_DELAY = timedelta(minutes=1)
"""The wait after an incomplete reading of the policies, so that a down API server does not delay every check."""


class ProbeDenial:
    """A per-process cache of whether a network policy denies the probes' traffic. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._reason = ""
        self._expires = -math.inf

    def reason(self, clusters: Clusters) -> str:
        """Return the policy that denies the probes and the remedy; "" if none is known to."""
        with self._lock:
            if not self._reason and time.monotonic() >= self._expires:
                self._read(clusters)
            return self._reason

    def _read(self, clusters: Clusters) -> None:
        traffic = ProbeTraffic(clusters.fleet, read_policies(clusters))
        self._reason = describe_denial(traffic, clusters.regions)
        unread = any(map(traffic.unread, clusters.regions))
        self._expires = time.monotonic() + (RETRY_DELAY if unread else MAX_AGE).total_seconds()


def describe_denial(traffic: ProbeTraffic, regions: Iterable[str]) -> str:
    """Return the first policy that denies the probes in one of the regions, and the remedy; or ""."""
    for region in regions:
        if fatal := [obstacle for obstacle in traffic.obstacles(region) if obstacle.fatal]:
            return f"{region}: {fatal[0].problem}; `meshproof doctor` gives the remedy"
    return ""
