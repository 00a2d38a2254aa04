"""Poll until a condition holds or a timeout expires."""

from collections.abc import Callable
from datetime import timedelta

from tenacity import (
    RetryCallState,
    Retrying,
    nap,
    retry_if_result,
    stop_after_attempt,
    stop_after_delay,
    wait_fixed,
    wait_incrementing,
)
from tenacity.wait import wait_base

from meshproof.logs import describe_error, log

POLL_BACKOFF = wait_incrementing(start=0.1, increment=0.05, max=0.5)
"""Seconds between polls. Short at first, because most changes take effect immediately."""


def poll[T](
    fetch: Callable[[], T],
    *,
    until: Callable[[T], bool] = bool,
    within: timedelta = timedelta.max,
    wait: wait_base | timedelta | float | None = None,
    min_attempts: int = 1,
    transient: Callable[[BaseException], bool] = lambda _: False,
    sleep: Callable[[float], None] = nap.sleep,
) -> T:
    """Call `fetch` until its result satisfies `until` or `within` has elapsed; return the last result in both cases.

    Args:
        fetch: reads the current state.
        until: accepts a result.
        within: the timeout.
        wait: the time between calls, as seconds, a duration or a strategy of tenacity; by default `POLL_BACKOFF`.
        min_attempts: the timeout applies only after this many calls.
        transient: accepts the exceptions after which to go on. Others propagate, as does one of the last call.
        sleep: waits for some seconds, and may raise to cancel.
    """

    def unfinished(state: RetryCallState) -> bool:
        assert state.outcome is not None
        error = state.outcome.exception()
        return not until(state.outcome.result()) if error is None else transient(error)

    def give_up(state: RetryCallState) -> T:
        assert state.outcome is not None
        name = getattr(fetch, "__qualname__", type(fetch).__name__)
        log.debug("stopped waiting for %s after %.1f s", name, state.seconds_since_start)
        result: T = state.outcome.result()
        return result

    attempts = Retrying(
        wait=wait_fixed(wait) if isinstance(wait, timedelta | float | int) else wait or POLL_BACKOFF,
        stop=stop_after_delay(within) & stop_after_attempt(min_attempts),
        retry=unfinished,
        sleep=sleep,
        before_sleep=log_retry,
        retry_error_callback=give_up,
    )
    return attempts(fetch)


def repeat_if_cut_short[T](attempt: Callable[[], T], is_cut_short: Callable[[T], bool]) -> T:
    """Return the first of up to three results that a busy server did not cut short, or the last one.

    Two slow tries get no third, so that a real fault is still reported soon. The agent, which has no tenacity, does the
    same in probes/agent/repeats.py.
    """
    attempts = Retrying(
        wait=wait_incrementing(start=0.2, increment=0.8),
        stop=stop_after_attempt(3) | (stop_after_attempt(2) & stop_after_delay(6)),
        retry=retry_if_result(is_cut_short),
        retry_error_callback=lambda state: state.outcome.result() if state.outcome else None,
    )
    return attempts(attempt)


def log_retry(state: RetryCallState) -> None:
    """Log the error, if any, after which tenacity is about to try again. For its `before_sleep`."""
    if state.outcome and (error := state.outcome.exception()):
        log.info(
            "retrying in %.1f s after attempt %d: %s", state.upcoming_sleep, state.attempt_number, describe_error(error)
        )
