"""Poll until a condition holds or a timeout expires."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from tenacity import Retrying, retry_if_result, stop_after_attempt, stop_after_delay, stop_all, wait_incrementing
from tenacity.wait import wait_base

T = TypeVar("T")

POLL_BACKOFF = wait_incrementing(start=0.1, increment=0.05, max=0.5)
"""Seconds between polls. Short at first, because most changes take effect immediately."""


def poll(
    fetch: Callable[[], T],
    *,
    until: Callable[[T], bool],
    within: timedelta,
    wait: wait_base | None = None,
    min_attempts: int = 1,
) -> T:
    """Call `fetch` until its result satisfies `until` or `within` has elapsed; return the last result in both cases.

    The timeout applies only after `min_attempts` calls. Exceptions propagate.
    """
    attempts = Retrying(
        wait=wait or POLL_BACKOFF,
        stop=stop_all(stop_after_delay(within.total_seconds()), stop_after_attempt(min_attempts)),
        retry=retry_if_result(lambda result: not until(result)),
        retry_error_callback=lambda state: state.outcome.result() if state.outcome else None,
    )
    return attempts(fetch)
