"""Waits of the lab's own processes for one another: each ends, and says what did not come."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta

PARTS_WITHIN = timedelta(minutes=2)
"""For a part of the lab that another one needs. Whoever brings a lab up has given up long before."""

LOOK_EVERY_S = 0.02

_LOOKS_FROM_SHELL = 3000


async def wait_until(holds: Callable[[], Awaitable[bool]], what: str, within: timedelta = PARTS_WITHIN) -> None:
    """Return once it holds.

    Args:
        holds: asked again and again.
        what: is waited for ("the nodes' networks"), for the error.
        within: for how long.

    Raises:
        TimeoutError: it does not hold in time.
    """
    try:
        async with asyncio.timeout(within.total_seconds()):
            while not await holds():
                await asyncio.sleep(LOOK_EVERY_S)
    except TimeoutError:
        raise TimeoutError(f"{what}: not there within {within.total_seconds():g} s") from None


def until_in_shell(condition: str) -> str:
    """Shell commands that wait until a condition holds, for a minute at least; then the script fails.

    A container that ends for want of its configuration is started again by its kubelet, which tells it in the pod's
    status: nobody has to guess why it does nothing.
    """
    return (
        f"looks=0; until {condition}; do looks=$((looks + 1)); "
        f"test $looks -lt {_LOOKS_FROM_SHELL} || exit 1; sleep {LOOK_EVERY_S}; done"
    )
