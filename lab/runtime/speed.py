"""Measure how much slower this host is than the one for which the lab's budgets and timeouts were chosen.

The workload has nothing to do with a lab, and is timed before one starts: a broken lab cannot loosen its own budgets.
"""

import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from statistics import median

REFERENCE_S = 0.135
"""The duration of one round on two idle cores of a 2 GHz Xeon."""

MAX_SLOWDOWN = 4.0
"""The highest slowdown. Beyond it, the throughput budgets would come too close to the rates of planted faults."""

_CORES = 2
"""The number of cores that a lab needs. With fewer, or with a lower CPU quota, a round takes longer."""

_ROUNDS = 5


@cache
def host_slowdown() -> float:
    """Return how many times slower this host is than the reference host. The first call measures for a second."""
    return slowdown_of(time_rounds())


def time_rounds() -> list[float]:
    """Time several rounds of compressing 1 MB on two cores at once, and return each one's wall-clock seconds.

    The wall clock also counts the time that the hypervisor steals.
    """
    data = " ".join(str(number * number) for number in range(100_000)).encode()
    seconds = []
    with ThreadPoolExecutor(_CORES) as pool:
        for _ in range(_ROUNDS):
            start = time.monotonic()
            list(pool.map(zlib.compress, [data] * _CORES))  # zlib releases the GIL
            seconds.append(time.monotonic() - start)
    return seconds


def slowdown_of(seconds: list[float]) -> float:
    """Return the median of `seconds` divided by `REFERENCE_S`, in steps of 0.5 from 1 to `MAX_SLOWDOWN`.

    The factor scales a lab's budgets. It is rounded so that all runs on one host get the same budgets.
    """
    factor = round(2 * median(seconds) / REFERENCE_S) / 2
    return min(max(1.0, factor), MAX_SLOWDOWN)
