"""Looking again and again: what is seen in the end counts, whether or not it is what was waited for."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from tenacity import Retrying, retry_if_result, stop_after_attempt, stop_after_delay, stop_all, wait_incrementing
from tenacity.wait import wait_base

T = TypeVar("T")

LOOK_AGAIN = wait_incrementing(start=0.1, increment=0.05, max=0.5)
"""Between two looks (s): little at first, since most changes are seen at once and have only to be confirmed."""


def poll(
    ask: Callable[[], T],
    *,
    until: Callable[[T], bool],
    within: timedelta,
    wait: wait_base | None = None,
    looks: int = 1,
) -> T:
    """Ask again and again until the answer will do, or time is over; the last answer.

    Args:
        ask: gives an answer; what it raises ends this.
        until: whether an answer will do.
        within: for how long it is asked again.
        wait: between two questions; `LOOK_AGAIN` if nothing else is said.
        looks: so many answers are had at least before time can be over, however long one takes.
    """
    attempts = Retrying(
        wait=wait or LOOK_AGAIN,
        stop=stop_all(stop_after_delay(within.total_seconds()), stop_after_attempt(looks)),
        retry=retry_if_result(lambda answer: not until(answer)),
        retry_error_callback=lambda state: state.outcome.result() if state.outcome else None,
    )
    return attempts(ask)
