"""Find the periods in which one client's service was down or unreliable. A few successes do not end such a period."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

type Interval = tuple[float, float]
"""(from, until) in seconds on the monotonic clock."""

STABLE_S = 10.0
"""Service has resumed when it has had no error and no stall for this long (s)."""

NEGLIGIBLE_S = 5.0
"""Errors and stalls that add up to no more than this (s), such as one reconnection, are not an interruption."""


@dataclass(frozen=True)
class Interruption:
    """A period of unreliable service: errors and stalls less than `STABLE_S` apart. Times are monotonic seconds.

    Attributes:
        since: the last acknowledgement before the errors and stalls, or the start of the window.
        until: the first acknowledgement after them, or the end of the window.
        unavailable: the part of that time that the errors and stalls took up (s).
    """

    since: float
    until: float
    unavailable: float

    @property
    def seconds(self) -> float:
        """The length in seconds, including the short periods of service within the interruption."""
        return self.until - self.since


def find_interruptions(
    responses: Sequence[float], errors: Sequence[float], *, since: float, until: float, stall: float
) -> list[Interruption]:
    """Return the periods of a window in which database operations failed or stalled. Times are monotonic seconds.

    Args:
        responses: the sorted times at which the database served an operation.
        errors: the sorted times at which an operation failed.
        since: the start of the window.
        until: the end of the window.
        stall: a longer interval (s) between two responses is a stall.
    """
    times = [since, *(at for at in responses if since < at < until), until]
    return join_interruptions(_unavailable_intervals(times, errors, stall))


def join_interruptions(unavailable: Iterable[Interval]) -> list[Interruption]:
    """Merge sorted downtime intervals less than `STABLE_S` apart, and drop the results with negligible downtime."""
    found: list[Interruption] = []
    for start, end in unavailable:
        if found and start - found[-1].until < STABLE_S:
            found[-1] = Interruption(found[-1].since, end, unavailable=found[-1].unavailable + end - start)
        else:
            found.append(Interruption(start, end, unavailable=end - start))
    return [interruption for interruption in found if interruption.unavailable > NEGLIGIBLE_S]


def is_within(at: float, intervals: Iterable[Interval]) -> bool:
    """Return whether a time is in any of the intervals."""
    return any(since <= at <= until for since, until in intervals)


def overlap(interval: Interval, others: Iterable[Interval]) -> float:
    """Return how much (s) of an interval the others cover. They may overlap each other."""
    position, end = interval
    covered = 0.0
    for since, until in sorted(others):
        covered += max(0.0, min(until, end) - max(since, position))
        position = max(position, until)
    return covered


def _unavailable_intervals(
    times: Sequence[float], errors: Sequence[float], stall: float
) -> Iterator[tuple[float, float]]:
    for start, end in pairwise(times):
        has_error = bisect_right(errors, end) > bisect_right(errors, start)
        if has_error or end - start > stall:
            yield start, end
