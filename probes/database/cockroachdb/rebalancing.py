"""Wait for replica moves to finish, so that a transient placement is not judged."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import TypeVar

from tenacity import wait_fixed

from analysis.facts import Placement
from probes.runtime.polling import poll

T = TypeVar("T")

LOOK_EVERY = timedelta(seconds=3)
ARRIVES_WITHIN = timedelta(minutes=1)
"""Time to move one range, at most 512 MiB by default."""

COUNTED_WITHIN = timedelta(seconds=20)
"""Nodes refresh their range metrics every 10 s."""


def in_transit(unit: Placement) -> bool:
    """Return whether a range has learners or an even number of voters, both of which are transient."""
    return unit.moving or sum(replica.voter for replica in unit.replicas) % 2 == 0


def at_rest(read: Callable[[], Sequence[Placement]]) -> tuple[tuple[Placement, ...], bool]:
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
        settled.update({unit.unit: unit for unit in placements if not in_transit(unit)})
        return tuple(settled.get(unit.unit, unit) for unit in placements)

    return patiently(sample, lambda placements: not any(map(in_transit, placements)), ARRIVES_WITHIN), polls > 1


def patiently(read: Callable[[], T], done: Callable[[T], bool], within: timedelta) -> T:
    """Poll until `done` accepts the result or the timeout expires; return the last result."""
    return poll(read, until=done, within=within, wait=wait_fixed(LOOK_EVERY))
