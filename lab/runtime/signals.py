"""Stop or resume all processes of lab pods, and wait for the signal to take effect.

Usage, inside the lab: `python -m meshproof.lab.runtime.signals STOP|CONT PREFIX...`. Prefixes match netns names,
which have the form "REGION.NAMESPACE.POD". Pause processes are not signalled.
"""

import os
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from meshproof.lab.runtime.netns import NETNS_DIR
from meshproof.polling import poll

TIMEOUT = timedelta(seconds=10)
_POLL_INTERVAL_S = 0.01
_STOPPED = "T"
_EXITED = "ZX"


class SignalTimeoutError(Exception):
    """A signal had no effect on some processes within the timeout."""


def processes(prefixes: Sequence[str]) -> dict[int, str]:
    """Return {PID: state letter} for the matching pods, without zombies and pause processes."""
    namespaces = {
        (entry.stat().st_dev, entry.stat().st_ino)
        for entry in NETNS_DIR.iterdir()
        if entry.name.startswith(tuple(prefixes)) and entry.exists()
    }
    return {pid: state for pid, state in _processes_in(namespaces) if state not in _EXITED}


def stop(prefixes: Sequence[str]) -> None:
    """Send SIGSTOP until all processes are stopped, including new ones. Raises SignalTimeoutError."""

    def stop_running() -> dict[int, str]:
        running = {pid: state for pid, state in processes(prefixes).items() if state != _STOPPED}
        _send(running, signal.SIGSTOP)
        return running

    _repeat(stop_running)


def resume(prefixes: Sequence[str]) -> None:
    """Send SIGCONT to all stopped processes. Raises SignalTimeoutError."""

    def resume_stopped() -> dict[int, str]:
        stopped = {pid: state for pid, state in processes(prefixes).items() if state == _STOPPED}
        _send(stopped, signal.SIGCONT)
        return stopped

    _repeat(resume_stopped)


ACTIONS: dict[str, Callable[[Sequence[str]], None]] = {"STOP": stop, "CONT": resume}


def _processes_in(namespaces: set[tuple[int, int]]) -> Iterator[tuple[int, str]]:
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # the process has exited
                namespace = (entry / "ns/net").stat()
                if (namespace.st_dev, namespace.st_ino) in namespaces:
                    status = dict(line.split(":", 1) for line in (entry / "status").read_text().splitlines())
                    if not _is_pause(status):
                        yield int(entry.name), status["State"].split()[0]


def _is_pause(status: dict[str, str]) -> bool:
    """Identify a pause process. Every container has a PID 1, so the name is checked too."""
    return status["NSpid"].split()[-1] == "1" and status["Name"].strip() == "catatonit"


def _send(targets: dict[int, str], number: signal.Signals) -> None:
    for pid in targets:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


def _repeat(send: Callable[[], dict[int, str]]) -> None:
    if remaining := poll(send, until=lambda pending: not pending, within=TIMEOUT, wait=_POLL_INTERVAL_S):
        details = ", ".join(f"{pid} in state {state}" for pid, state in remaining.items())
        raise SignalTimeoutError(f"signal had no effect after {TIMEOUT.total_seconds():g} s: {details}")


def main() -> None:
    """Run the action given on the command line; exit with 1 on timeout."""
    action, *prefixes = sys.argv[1:]
    try:
        ACTIONS[action](prefixes)
    except SignalTimeoutError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
