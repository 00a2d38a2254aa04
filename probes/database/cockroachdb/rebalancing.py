"""Wait for replica moves to finish, so that a transient placement is not judged."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import TypeVar

from tenacity import wait_fixed

from meshproof.model.facts import Placement
from meshproof.probes.runtime.polling import poll

T = TypeVar("T")

POLL_INTERVAL = timedelta(seconds=3)
REBALANCE_TIMEOUT = timedelta(minutes=1)
"""Time to move one range, at most 512 MiB by default."""

METRICS_TIMEOUT = timedelta(seconds=20)
"""Nodes refresh their range metrics every 10 s."""


def is_rebalancing(unit: Placement) -> bool:
    """Return whether a range has learners or an even number of voters, both of which are transient."""
    return unit.moving or sum(replica.voter for replica in unit.replicas) % 2 == 0


def await_stable_placement(read: Callable[[], Sequence[Placement]]) -> tuple[tuple[Placement, ...], bool]:
    """Poll until every range has been observed in a stable state, or the timeout expires.

    Rebalancing is continuous, so the ranges need not be stable at the same time.

    Returns:
        The last stable (or else the current) placement of each range, and whether more than one poll was needed.
    """
    settled: dict[str, Placement] = {}
    polls = 0

    def sample() -> tuple[Placement, ...]:
        nonlocal polls
        polls += 1
        placements = read()
        settled.update({unit.unit: unit for unit in placements if not is_rebalancing(unit)})
        return tuple(settled.get(unit.unit, unit) for unit in placements)

    return poll_until(sample, lambda placements: not any(map(is_rebalancing, placements)), REBALANCE_TIMEOUT), polls > 1


def poll_until(read: Callable[[], T], done: Callable[[T], bool], within: timedelta) -> T:
    """Poll until `done` accepts the result or the timeout expires; return the last result."""
    return poll(read, until=done, within=within, wait=wait_fixed(POLL_INTERVAL))
