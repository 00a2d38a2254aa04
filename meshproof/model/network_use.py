"""What an observer or a check declares about its traffic, so that a run does not disturb its own measurements."""

from enum import Flag, auto


class NetworkUse(Flag):
    """The kind of traffic of an observer or check. A `BULK` use and a `QUIET` use never run at the same time."""

    LIGHT = 0
    """A few packets on each path, with a result that no queue changes. Such a use never waits."""

    BULK = auto()
    """The traffic can fill a link's queue: with transfers, a port scan, or writes that the database replicates."""

    QUIET = auto()
    """A measurement of delay, loss or throughput, which needs a path without the run's own bulk traffic."""
