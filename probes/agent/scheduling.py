"""Measure for how long the agent was kept from running, to tell its own delays from those of the network."""

from __future__ import annotations

import time

SCHEDULING_TICK = 0.05  # seconds; a delay shorter than the wait that it falls into goes unnoticed


class SchedulingDelay:
    """A counter of the `total` seconds for which the process was kept from running, apart from its own waits.

    That covers the run queue and CPU throttling, and also what /proc/self/schedstat and cpu.stat omit: a frozen cgroup
    and a paused virtual machine.
    """

    def __init__(self) -> None:
        self.total = 0.0
        self.idle = time.monotonic() - time.process_time()

    def update(self, waited: float) -> float:
        """Return the seconds for which the process was kept from running since the last call, and add them to `total`.

        `waited` is how many seconds the process itself asked to wait in that time.
        """
        before, self.idle = self.idle, time.monotonic() - time.process_time()
        delay = max(0.0, self.idle - before - waited)
        self.total += delay
        return delay
