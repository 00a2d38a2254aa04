"""What an observer or a check declares about its traffic, so that a run does not disturb its own measurements."""

from enum import Flag, auto


class NetworkUse(Flag):
    """`BULK` and `QUIET` never run at the same time. `BULK | QUIET` runs beside neither."""

    LIGHT = 0
    """It sends a few packets on each path, and a queue does not change its result. It never waits."""

    BULK = auto()
    """It can fill a link's queue: with transfers, a port scan, or writes that the database replicates."""

    QUIET = auto()
    """It measures delay, loss or throughput, so it needs a path without the run's own bulk traffic."""
