"""Process identity that can be stored in a file, on Linux and macOS."""

from contextlib import suppress
from dataclasses import dataclass

import psutil


@dataclass(frozen=True)
class Process:
    """A process, as distinct from a later one that reuses its PID.

    Attributes:
        pid: its PID on the host.
        birth: psutil's hash of PID and start time. Unlike `create_time()`, it is unaffected by steps of the system
            clock (since psutil 7.1), which would make a live owner of an outage look dead.
    """

    pid: int
    birth: str

    @classmethod
    def of(cls, pid: int) -> Process:
        """Return the process that has this PID now. Raises `ProcessLookupError` if there is none, or only a zombie."""
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            if process.status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD):
                return cls(pid, str(hash(process)))
        raise ProcessLookupError(pid)

    @property
    def alive(self) -> bool:
        """Whether the process is still running."""
        try:
            return Process.of(self.pid) == self
        except ProcessLookupError:
            return False
