"""Wait for replica moves to finish, so that a transient placement is not evaluated."""

from collections.abc import Callable, Sequence
from datetime import timedelta

from meshproof.model.facts import Placement
from meshproof.polling import poll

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

    found = poll(
        sample, until=lambda units: not any(map(is_rebalancing, units)), within=REBALANCE_TIMEOUT, wait=POLL_INTERVAL
    )
    return found, polls > 1
