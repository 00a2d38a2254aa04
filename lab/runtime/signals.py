"""Stop or resume all processes of lab pods, and wait for the signal to take effect.

Usage, inside the lab: `python -m meshproof.lab.runtime.signals STOP|CONT PREFIX...`. Prefixes match netns names,
which have the form "REGION.NAMESPACE.POD". Pause processes are not signalled.
"""

import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path

from meshproof.lab.runtime.netns import NETNS_DIR
from meshproof.polling import poll

TIMEOUT = timedelta(seconds=10)
_POLL_INTERVAL_S = 0.01
_STOPPED = "T"
_EXITED = "ZX"


def processes(prefixes: Sequence[str]) -> dict[int, str]:
    """Return {PID: state letter} of the processes in the network namespaces whose names start with one of `prefixes`.

    Zombies and the pods' pause processes are left out.
    """
    namespaces = {
        (entry.stat().st_dev, entry.stat().st_ino)
        for entry in NETNS_DIR.iterdir()
        if entry.name.startswith(tuple(prefixes)) and entry.exists()
    }
    return {pid: state for pid, state in _processes_in(namespaces) if state not in _EXITED}


def send(number: signal.Signals, prefixes: Sequence[str]) -> dict[int, str]:
    """Send SIGSTOP to the running processes, or SIGCONT to the stopped ones, in some network namespaces.

    `prefixes` selects the namespaces by the start of their names. Return {PID: state letter before the signal} for
    the processes that were signalled.
    """
    stopping = number is signal.SIGSTOP
    pending = {pid: state for pid, state in processes(prefixes).items() if (state == _STOPPED) != stopping}
    for pid in pending:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
    return pending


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
    """Return whether the fields of /proc/PID/status are those of a pod's pause process: catatonit as PID 1.

    Every container has a PID 1, so the name is checked too.
    """
    return status["NSpid"].split()[-1] == "1" and status["Name"].strip() == "catatonit"


def main() -> None:
    """Stop or resume the processes in some network namespaces. The arguments are STOP or CONT, then name prefixes.

    Repeat until the signal has reached all processes, including new ones; exit with 1 on timeout.
    """
    action, *prefixes = sys.argv[1:]
    attempt = partial(send, signal.Signals[f"SIG{action}"], prefixes)
    if remaining := poll(attempt, until=lambda pending: not pending, within=TIMEOUT, wait=_POLL_INTERVAL_S):
        details = ", ".join(f"{pid} in state {state}" for pid, state in remaining.items())
        sys.exit(f"signal had no effect after {TIMEOUT.total_seconds():g} s: {details}")


if __name__ == "__main__":
    main()
