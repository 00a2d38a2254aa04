"""PID 1 of a lab: mount private file systems, then start and supervise the lab's processes.

    unshare -Urnmpf --kill-child --propagation private PYTHON -m lab.boot.container CONFIG

It exits when the launcher's pipe closes, on SIGTERM or SIGINT, or when a daemon dies, because a partial lab would
produce wrong verdicts. The kernel then kills all other processes in the PID namespace.
"""

from __future__ import annotations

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
from types import FrameType

from lab.network import fabric
from lab.runtime import kernel
from lab.runtime.agents_config import FABRIC_READY
from lab.runtime.netns import NETNS_DIR
from lab.runtime.paths import RUNTIME_DIR, LabFolder
from lab.runtime.stages import Stage, StageRecord, record
from lab.topology import topology_from_spec

DETACH = b"stay"
"""Sent on the launcher's pipe to keep the lab running after the launcher exits."""

_BACKGROUND_NICENESS = 19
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
        return json.dumps(
            {
                "folder": str(self.folder),
                "requested": self.launched_at,
                "lifeline": self.launcher_pipe,
                "listeners": self.listeners,
            }
        )

    @classmethod
    def from_json(cls, text: str) -> ContainerConfig:
        """Parse the output of `to_json`."""
        data = json.loads(text)
        return cls(Path(data["folder"]), data["requested"], data["lifeline"], tuple(data["listeners"]))


@dataclass(frozen=True)
class Daemon:
    """A supervised process, run as `python -m MODULE ARGUMENTS`.

    Attributes:
        listeners: whether it inherits the API servers' listening sockets.
    """

    name: str
    module: str
    arguments: tuple[str, ...] = ()
    listeners: bool = False
    niceness: int = 0


class LabContainer:
    """The init process of a lab."""

    private_sysfs = True

    def __init__(self, config: ContainerConfig) -> None:
        self._config = config
        self._folder = LabFolder(config.folder)
        self._topology = topology_from_spec(json.loads(self._folder.spec.read_text()))
        self._names: dict[int, str] = {}
        self._daemons: list[subprocess.Popen[bytes]] = []
        self._on_success: dict[int, Callable[[], None]] = {}

    def run(self) -> None:
        """Start the lab and block until it stops."""
        wakeup = _wake_on_signals()
        mount_private_trees(sysfs=self.private_sysfs)
        _raise_open_file_limit()
        self._start_daemons()
        self._supervise(wakeup)

    def _start_daemons(self) -> None:
        self._start(Daemon("apiserver", self._api_server_module(), (str(self._folder.apiserver),), listeners=True))
        self._start(Daemon("agents", "lab.boot.agents", (str(self._folder.agents),)))
        self._fork("fabric", self._build_fabric, on_success=self._start_network_daemons)
        self._fork("readiness", self._await_readiness)

    def _api_server_module(self) -> str:
        real = "assets" in json.loads(self._folder.apiserver.read_text())
        return "lab.kube.real" if real else "lab.kube.apiserver"

    def _build_fabric(self) -> None:
        fabric.build(self._topology)
        FABRIC_READY.touch()
        self._record(Stage.FABRIC)

    def _start_internet(self) -> None:
        self._start(Daemon("internet", "lab.network.internet"))
        self._start(Daemon("resolver", "lab.network.resolver", (str(self._topology.plan.external_name),)))

    def _start_network_daemons(self) -> None:
        self._start_internet()
        self._start(Daemon("ssh", "lab.network.ssh", (str(self._folder.path),), niceness=_BACKGROUND_NICENESS))

    def _await_readiness(self) -> None:
        # Import in the forked child: these imports take longer than building the fabric.
        from lab.cluster import readiness
        from lab.kube.reader import UnreadableError

        try:
            readiness.await_api(self._folder, self._topology)
            self._record(Stage.API)
            readiness.await_mesh(self._folder, self._topology)
            self._record(Stage.READY)
        except (readiness.NotReadyError, UnreadableError) as error:
            raise StartError(str(error)) from None

    def _record(self, stage: Stage, error: str = "") -> None:
        record(self._folder.stages, StageRecord(stage, round(time.monotonic() - self._config.launched_at, 3), error))

    def _start(self, daemon: Daemon) -> None:
        with self._log(daemon.name).open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", daemon.module, *daemon.arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                pass_fds=self._config.listeners if daemon.listeners else (),
                cwd="/",
                start_new_session=True,
            )
        if daemon.listeners:
            for descriptor in self._config.listeners:
                os.close(descriptor)
        if daemon.niceness:
            os.setpriority(os.PRIO_PROCESS, process.pid, daemon.niceness)
        self._daemons.append(process)  # keep a reference, or Popen's cleanup would race with `_reap`
        self._names[process.pid] = daemon.name

    def _fork(self, name: str, task: Callable[[], None], on_success: Callable[[], None] = lambda: None) -> None:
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
                self._record(Stage.FAILED, self._describe_exit(name, status))
                return False
            on_success()

    def _describe_exit(self, name: str, status: int) -> str:
        code = os.waitstatus_to_exitcode(status)
        reason = f"exit code {code}" if code >= 0 else signal.Signals(-code).name
        tail = "\n".join(self._log(name).read_text(errors="replace").splitlines()[-_LOG_TAIL:])
        return f"{name} exited with {reason}:\n{tail}" if tail else f"{name} exited with {reason} and no output"

    def _log(self, name: str) -> Path:
        return self._folder.logs / f"{name}.log"


def mount_private_trees(*, sysfs: bool = True) -> None:
    """Mount a private /run, /proc and, optionally, /sys.

    Raises:
        subprocess.CalledProcessError: /run or the loopback interface cannot be set up.
    """
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=0755", "tmpfs", "/run"], check=True)
    # Propagate network namespaces that are created later to slave mount namespaces.
    subprocess.run(["mount", "--make-shared", "/run"], check=True)
    NETNS_DIR.mkdir()
    RUNTIME_DIR.mkdir(mode=0o755)
    for kind, mount_point in (("proc", "/proc"), *([("sysfs", "/sys")] if sysfs else [])):
        # This fails in a user namespace if the host masks paths in them, as Docker does. The host's mounts suffice.
        subprocess.run(["mount", "-t", kind, kind, mount_point], stderr=subprocess.DEVNULL)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def _raise_open_file_limit() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def _wake_on_signals() -> int:
    """Return a descriptor from which the numbers of received signals can be read."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer)
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _noop_handler)
    return reader


def _noop_handler(_number: int, _frame: FrameType | None) -> None:
    """Do nothing: PID 1 receives only the signals that it has a handler for."""


if __name__ == "__main__":
    LabContainer(ContainerConfig.from_json(sys.argv[1])).run()
