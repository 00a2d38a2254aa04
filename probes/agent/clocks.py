"""Exchange timestamps with the runner over the exec stream, to measure a node's clock offset."""

from __future__ import annotations

import select
import sys
import time

from meshproof.probes.messages import ClockRequest, ClockResult

CLOCK_MARK = b"\x1eCLOCK\n"
RETRY_PAUSE = 0.5


def clock(operation: ClockRequest, deadline: float) -> ClockResult:
    """Exchange timestamps with the runner until a round trip is within `target_rtt` or `timeout` passes.

    After `rounds` exchanges, also stop as soon as any exchange is accurate to `tolerance`. A distant runner never
    reaches `target_rtt`, and a busy runner can need more than `rounds` exchanges.

    Returns `rounds` of Unix times: [[local before, runner, local after], ...]. Raises OSError if there is no reply.
    """
    rounds: list[list[float]] = []
    deadline = min(deadline, time.monotonic() + operation["timeout"])
    conclusive = False
    while len(rounds) < operation["rounds"] or not conclusive:
        before, started = time.time(), time.monotonic()
        sys.stdout.buffer.write(CLOCK_MARK)
        sys.stdout.buffer.flush()
        # select() cannot miss buffered input: the runner writes only in reply.
        if not select.select([0], [], [], max(0.0, deadline - time.monotonic()))[0]:
            break
        runner_time = float(sys.stdin.buffer.readline())
        rtt = time.monotonic() - started
        rounds.append([before, runner_time, before + rtt])
        conclusive = is_conclusive(rounds, operation["tolerance"])
        if rtt <= operation["target_rtt"] or time.monotonic() >= deadline:
            break
        if len(rounds) >= operation["rounds"] and not conclusive:
            time.sleep(RETRY_PAUSE)  # do not add to the load
    if not rounds:
        raise OSError("the runner sent no timestamp")
    return {"rounds": rounds}


def is_conclusive(rounds: list[list[float]], tolerance: float) -> bool:
    """Return whether the fastest timestamp exchange measures the clock offset from the runner precisely enough.

    Each of `rounds` is [local time before, runner's time, local time after]. An exchange is precise enough if its round
    trip, or the largest offset that it allows, is under `tolerance` seconds. If two nodes have the same time and both
    meet this, their measurements show that they differ by less than twice the tolerance.
    """
    before, runner, after = min(rounds, key=lambda times: times[2] - times[0])
    return min(after - before, max(abs(runner - before), abs(after - runner))) < tolerance
