"""Polling for lab tests."""

from tenacity import Retrying, retry_if_result, stop_after_delay, wait_fixed

TIMEOUT_S = 60


def eventually(poll, predicate=bool):
    """Return the first result of `poll` that satisfies the predicate, or the last one on timeout."""
    attempts = Retrying(
        retry=retry_if_result(lambda value: not predicate(value)),
        stop=stop_after_delay(TIMEOUT_S),
        wait=wait_fixed(0.2),
        retry_error_callback=lambda state: state.outcome.result(),
    )
    return attempts(poll)
