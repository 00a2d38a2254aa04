"""Polling with a timeout, for start-up dependencies between lab processes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta

PARTS_WITHIN = timedelta(minutes=2)

LOOK_EVERY_S = 0.02

_LOOKS_FROM_SHELL = 3000


async def wait_until(
    condition: Callable[[], Awaitable[bool]], description: str, within: timedelta = PARTS_WITHIN
) -> None:
    """Poll until the condition holds. Raises TimeoutError, with `description` as the awaited object."""
    try:
        async with asyncio.timeout(within.total_seconds()):
            while not await condition():
                await asyncio.sleep(LOOK_EVERY_S)
    except TimeoutError:
        raise TimeoutError(f"timed out after {within.total_seconds():g} s waiting for {description}") from None


def until_in_shell(condition: str) -> str:
    """Return shell code that polls a condition for at least a minute, then exits with 1.

    Exiting makes a missing configuration visible as a restart in the pod's status.
    """
    return (
        f"polls=0; until {condition}; do polls=$((polls + 1)); "
        f"test $polls -lt {_LOOKS_FROM_SHELL} || exit 1; sleep {LOOK_EVERY_S}; done"
    )
