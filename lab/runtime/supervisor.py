"""Supervise the processes of a lab as its PID 1.

It exits when the launcher's pipe closes, on SIGTERM or SIGINT, or when a daemon dies, because a partial lab would
produce wrong verdicts. The kernel then kills all other processes in the PID namespace.
"""

import json
import os
import resource
import select
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from meshproof.lab.runtime import kernel
from meshproof.lab.runtime.netns import NETNS_DIR, loopback_up
from meshproof.lab.runtime.paths import RUNTIME_DIR, LabFolder
from meshproof.lab.runtime.stages import Stage, StageRecord, record

DETACH = b"stay"
"""Sent on the launcher's pipe to keep the lab running after the launcher exits."""

_LOG_TAIL = 20


class StartError(Exception):
    """A start-up step failed; reported without a traceback."""


@dataclass(frozen=True)
class ContainerConfig:
    """Parameters that the launcher passes to PID 1.

    Attributes:
        launched_at: launch time on the monotonic clock, in seconds.
        launcher_pipe: read end of the launcher's pipe; EOF stops the lab.
        listeners: descriptors of the API servers' listening sockets on the host's loopback.
    """

    folder: Path
    launched_at: float
    launcher_pipe: int
    listeners: tuple[int, ...]

    def to_json(self) -> str:
        """Serialize as a command-line argument."""
        return json.dumps([str(self.folder), self.launched_at, self.launcher_pipe, self.listeners])

    @classmethod
    def from_json(cls, text: str) -> ContainerConfig:
        """Parse the output of `to_json`."""
        folder, launched_at, launcher_pipe, listeners = json.loads(text)
        return cls(Path(folder), launched_at, launcher_pipe, tuple(listeners))


class Supervisor:
    """Starts daemons and one-shot tasks, each with a log file, and records the lab's stages."""

    def __init__(self, config: ContainerConfig) -> None:
        self._config = config
        self._folder = LabFolder(config.folder)
        self._names: dict[int, str] = {}
        self._daemons: list[subprocess.Popen[bytes]] = []
        self._on_success: dict[int, Callable[[], None]] = {}

    def run(self, start: Callable[[], None]) -> None:
        """Mount the private file systems, call `start`, and block until the lab stops."""
        wakeup = _wake_on_signals()
        mount_private_trees()
        _raise_open_file_limit()
        start()
        self._supervise(wakeup)

    def record(self, stage: Stage, error: str = "") -> None:
        """Record that the lab has reached a stage."""
        record(self._folder.stages, StageRecord(stage, round(time.monotonic() - self._config.launched_at, 3), error))

    def start(self, name: str, module: str, *arguments: str, listeners: bool = False) -> None:
        """Start a daemon as `python -m MODULE ARGUMENTS`. With `listeners`, it takes over the API servers' sockets."""
        with self._log(name).open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", module, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                pass_fds=self._config.listeners if listeners else (),
                cwd="/",
                start_new_session=True,
            )
        if listeners:
            for descriptor in self._config.listeners:
                os.close(descriptor)
        self._daemons.append(process)  # keep a reference, or Popen's cleanup would race with `_reap`
        self._names[process.pid] = name

    def fork(self, name: str, task: Callable[[], None], on_success: Callable[[], None] = lambda: None) -> None:
        """Run a one-shot task in a forked child, which is cheaper than a new interpreter."""
        pid = os.fork()
        if pid:
            self._names[pid] = name
            self._on_success[pid] = on_success
            return
        status = 1
        try:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            log = os.open(self._log(name), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            os.dup2(log, 1)
            os.dup2(log, 2)
            task()
            status = 0
        except (kernel.KernelError, StartError) as error:
            print(error, file=sys.stderr)  # noqa: T201
        except BaseException:
            traceback.print_exc()
        finally:
            sys.stderr.flush()
            os._exit(status)

    def _supervise(self, wakeup: int) -> None:
        poller = select.poll()
        poller.register(wakeup, select.POLLIN)
        poller.register(self._config.launcher_pipe, select.POLLIN)
        while True:
            for descriptor, _ in poller.poll():
                if descriptor == wakeup:
                    signals = os.read(wakeup, 64)
                    if signal.SIGTERM in signals or signal.SIGINT in signals:
                        return
                elif os.read(descriptor, len(DETACH)) == DETACH:
                    poller.unregister(descriptor)
                else:
                    return
            if not self._reap():
                return

    def _reap(self) -> bool:
        """Reap all exited children. Return False if a daemon exited or a one-shot task failed."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return True
            if pid == 0:
                return True
            name = self._names.pop(pid, None)
            if name is None:
                continue
            on_success = self._on_success.pop(pid, None)
            if on_success is None or status != 0:
                self.record(Stage.FAILED, self._describe_exit(name, status))
                return False
            on_success()

    def _describe_exit(self, name: str, status: int) -> str:
        code = os.waitstatus_to_exitcode(status)
        reason = f"exit code {code}" if code >= 0 else signal.Signals(-code).name
        tail = "\n".join(self._log(name).read_text(errors="replace").splitlines()[-_LOG_TAIL:])
        return f"{name} exited with {reason}:\n{tail}" if tail else f"{name} exited with {reason} and no output"

    def _log(self, name: str) -> Path:
        return self._folder.logs / f"{name}.log"


def mount_private_trees() -> None:
    """Mount a private /run and /proc. /sys stays the host's, because nodes need its cgroups.

    Raises:
        subprocess.CalledProcessError: a mount failed.
    """
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=0755", "tmpfs", "/run"], check=True)
    # Propagate network namespaces that are created later to slave mount namespaces.
    subprocess.run(["mount", "--make-shared", "/run"], check=True)
    NETNS_DIR.mkdir()
    RUNTIME_DIR.mkdir(mode=0o755)
    subprocess.run(["mount", "-t", "proc", "proc", "/proc"], check=True)
    loopback_up()


def _raise_open_file_limit() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _wake_on_signals() -> int:
    """Return a descriptor from which the numbers of received signals can be read."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer)
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: None)  # PID 1 receives only the signals that it has a handler for
    return reader
