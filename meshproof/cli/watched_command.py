"""The user's command during `meshproof watch`, and the signals that end either."""

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from meshproof.logs import log


class WatchedCommand:
    """Runs the user's command, if any, for `meshproof watch`. `arguments` are never logged: they can hold credentials.

    Attributes:
        interrupted: whether a signal has arrived.
    """

    def __init__(self, arguments: Sequence[str]) -> None:
        self.arguments = arguments
        self.interrupted = False
        self._started = False
        self._process: subprocess.Popen[bytes] | None = None

    @contextmanager
    def handling_signals(self) -> Iterator[None]:
        """Handle termination signals during the block, by passing the first to the command and killing it on a second.

        Before `start`, the first signal raises KeyboardInterrupt instead. No later one does, so none aborts cleanup.
        """
        numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        handled = [
            signum for signum in numbers if signum != signal.SIGHUP or signal.getsignal(signum) != signal.SIG_IGN
        ]
        previous = {number: signal.signal(number, self._handle) for number in handled}
        try:
            yield
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)

    def start(self) -> None:
        """Start the command with this process's standard streams. Raises OSError."""
        self._started = True
        if self.arguments:
            log.info("starting %s", self.arguments[0])
            self._process = subprocess.Popen(self.arguments)

    def has_ended(self) -> bool:
        """Return whether the command has exited or, without one, a signal has arrived."""
        return self._process.poll() is not None if self._process else self.interrupted

    def wait(self) -> int:
        """Wait for the command to exit and return its exit code; 0 if there is no command.

        The command is never ended early here, because a failure of meshproof must not abort it.
        """
        return self._process.wait() if self._process else 0

    def _handle(self, number: int, _frame: object) -> None:
        repeated = self.interrupted
        self.interrupted = True
        if not (self._started or repeated):
            raise KeyboardInterrupt
        if self._process and repeated:
            self._process.kill()
        elif self._process and not (number == signal.SIGINT and _is_in_foreground()):
            self._process.send_signal(number)


def _is_in_foreground() -> bool:
    """Return whether this process is in the terminal's foreground group, so that SIGINT reaches the command too."""
    with suppress(OSError):
        return os.tcgetpgrp(0) == os.getpgrp()
    return False
