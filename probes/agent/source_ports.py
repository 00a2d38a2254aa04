"""Choose source ports across the ephemeral range, and find the ranges in which they fail.

Linux gives consecutive connections to one target nearby ports, so a burst covers only a small part of the range.
"""

from __future__ import annotations

import os
from itertools import groupby

PORT_RANGE = "/proc/sys/net/ipv4/ip_local_port_range"
DEFAULT_PORTS = range(32768, 61000)
EDGE = 64  # ports
NEIGHBOURS = 20
MAX_SUSPECTS = 3


def ephemeral_ports() -> range:
    """Return the range from which the kernel chooses source ports, or a default if that cannot be read."""
    try:
        with open(PORT_RANGE, encoding="ascii") as file:
            low, high = map(int, file.read().split())
    except OSError:
        return DEFAULT_PORTS
    return range(low, high + 1)


def spread_ports(ports: range, count: int) -> list[int]:
    """Return a random port from each of `count` equal parts of the range; 0 for a part that is empty.

    The lowest and highest port are close to the ends of the range, where a firewall that allows too few ports begins
    to drop. The order is random, so that a short outage does not look like a blocked range of ports.
    """
    parts = [ports[len(ports) * index // count : len(ports) * (index + 1) // count] for index in range(count)]
    parts[0], parts[-1] = parts[0][:EDGE], parts[-1][-EDGE:]
    chosen = [part[int.from_bytes(os.urandom(4), "big") % len(part)] if part else 0 for part in parts]
    return sorted(chosen, key=lambda _port: os.urandom(4))


def failing_runs(worked: dict[int, bool]) -> list[list[int]]:
    """Group the failed source ports into sequences with no working port in between, and return the longest first.

    `worked` tells, by source port, whether its connection succeeded.
    """
    runs = [list(run) for success, run in groupby(sorted(worked), worked.get) if not success]
    return sorted(runs, key=len, reverse=True)


def neighbour_ports(ports: range, worked: dict[int, bool]) -> list[int]:
    """Return untried source ports next to those that failed, to tell a port filter from a dead ECMP path.

    A filter drops these ports too, whereas ECMP sends them on other paths.
    """
    neighbours: set[int] = set()
    for run in failing_runs(worked)[:MAX_SUSPECTS]:
        middle = (run[0] + run[-1]) // 2
        first = max(ports.start, min(middle - NEIGHBOURS // 2, ports.stop - NEIGHBOURS))
        neighbours.update(range(first, min(first + NEIGHBOURS, ports.stop)))
    return sorted(neighbours - worked.keys())
