"""Polling with a timeout, for start-up dependencies between lab processes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta

DEFAULT_TIMEOUT = timedelta(minutes=2)

POLL_INTERVAL_S = 0.02

_MAX_SHELL_POLLS = 3000


async def wait_until(
    condition: Callable[[], Awaitable[bool]], description: str, timeout: timedelta = DEFAULT_TIMEOUT
) -> None:
    """Poll until the condition holds. Raises TimeoutError, with `description` as the awaited object."""
    try:
        async with asyncio.timeout(timeout.total_seconds()):
            while not await condition():
                await asyncio.sleep(POLL_INTERVAL_S)
    except TimeoutError:
        raise TimeoutError(f"timed out after {timeout.total_seconds():g} s waiting for {description}") from None


def shell_wait_until(condition: str) -> str:
    """Return shell code that polls a condition for at least a minute, then exits with 1.

    Exiting makes a missing configuration visible as a restart in the pod's status.
    """
    return (
        f"polls=0; until {condition}; do polls=$((polls + 1)); "
        f"test $polls -lt {_MAX_SHELL_POLLS} || exit 1; sleep {POLL_INTERVAL_S}; done"
    )
