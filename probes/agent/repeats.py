"""Repeat a probe that a busy server may have cut short.

Such a server lets its accept queue overflow, answers late, or closes connections whose handshake takes too long.
"""

from __future__ import annotations

import time
from typing import Any, Callable

PAUSES = (0.2, 1.0)  # seconds before the second and the third try
REPEAT_WITHIN = 6.0  # seconds; two tries that took longer get no third, so that a real fault is still reported soon


def repeat_if_cut_short(attempt: Callable[[], Any], is_cut_short: Callable[[Any], bool], deadline: float) -> Any:
    """Return the first result of `attempt` that was not cut short, or the last one.

    No try starts that would pass `deadline` if it took as long as all earlier ones.
    """
    started = time.monotonic()
    result = attempt()
    for number, pause in enumerate(PAUSES):
        now = time.monotonic()
        elapsed = now - started
        if not is_cut_short(result) or now + pause + elapsed > deadline or (number and elapsed > REPEAT_WITHIN):
            break
        time.sleep(pause)
        result = attempt()
    return result
