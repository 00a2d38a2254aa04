"""Replicas that are on their way when somebody looks: rebalancing never ends, and half of a move proves nothing."""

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
"""For a range, which is half a gigabyte at most."""

COUNTED_WITHIN = timedelta(seconds=20)
"""Nodes count their ranges every ten seconds."""


def in_transit(unit: Placement) -> bool:
    """Whether replicas of it come or go: some learn, or its voters are even in number, as no range is meant to stay."""
    return unit.moving or sum(replica.voter for replica in unit.replicas) % 2 == 0


def at_rest(look: Callable[[], Sequence[Placement]]) -> tuple[tuple[Placement, ...], bool]:
    """Where replicas are: of each unit as it was when none of its own was on its way, if that comes in time.

    Returns:
        the placement, and whether it had to be waited for.
    """
    settled: dict[str, Placement] = {}
    looks = 0

    def again() -> tuple[Placement, ...]:
        nonlocal looks
        looks += 1
        placed = look()
        settled.update({unit.unit: unit for unit in placed if not in_transit(unit)})
        return tuple(settled.get(unit.unit, unit) for unit in placed)

    return patiently(again, lambda placed: not any(map(in_transit, placed)), ARRIVES_WITHIN), looks > 1


def patiently(look: Callable[[], T], done: Callable[[T], bool], within: timedelta) -> T:
    """What is seen once that can be said of it, or when time is over."""
    return poll(look, until=done, within=within, wait=wait_fixed(LOOK_EVERY))
