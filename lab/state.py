"""Register, list, stop and remove the current user's labs."""

import contextlib
import json
import math
import os
import select
import shutil
import signal
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from filelock import FileLock

from meshproof.lab.runtime import cgroups
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.runtime.pidfd import pidfd_open, pidfd_send_signal
from meshproof.lab.runtime.stages import Stage, milestones
from meshproof.model.suggestions import did_you_mean
from meshproof.provision.errors import ProvisionError
from meshproof.provision.files import labs_root
from meshproof.provision.process import Process

STARTING = "starting"
DEAD = "dead"
"""The lab's processes have exited, but its directory remains."""

STOP_TIMEOUT = timedelta(seconds=30)


@dataclass(frozen=True)
class LabState:
    """The name, profile, process and API servers of a lab, as stored in its state.json.

    Attributes:
        process: the outer `unshare` process; the lab stops when it exits.
        created: RFC 3339 timestamp.
        api: API server URL by region; empty until the container starts.
        cgroups: the cgroup directories of the lab.
    """

    name: str
    profile: str
    process: Process
    created: str
    api: Mapping[str, str]
    cgroups: Sequence[str] = ()


@dataclass(frozen=True)
class Lab:
    """A registered lab, running or not."""

    folder: LabFolder
    state: LabState

    @property
    def stage(self) -> str:
        """The latest `Stage` value, "starting" or "dead"."""
        reached = milestones(self.folder.stages)
        if reached and reached[-1].stage is Stage.FAILED:
            return Stage.FAILED.value
        if not self.state.process.alive:
            return DEAD
        return reached[-1].stage.value if reached else STARTING

    @property
    def container(self) -> Process:
        """The lab's PID 1, the target for `nsenter`. Raises ProvisionError if the lab is not running."""
        # Until the container starts, `process` is the launcher, whose children are unrelated.
        children = children_of(self.state.process) if self.state.api else ()
        if not children:
            raise ProvisionError(
                "the lab is not running",
                where=self.state.name,
                observed=f"state: {self.stage}",
                remedy=f"check {self.folder.logs}, then run `meshproof lab down {self.state.name}` and start it again",
            )
        return children[0]


def children_of(process: Process) -> tuple[Process, ...]:
    """Return a process's children, without scanning the whole process table as psutil would; () if it has exited."""
    if process.alive:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            text = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()
            return tuple(Process.of(int(pid)) for pid in text.split())
    return ()


def write_state(folder: LabFolder, state: LabState) -> None:
    """Write state.json atomically."""
    temporary = folder.state.with_suffix(".new")
    temporary.write_text(json.dumps(asdict(state), indent=2) + "\n")
    temporary.replace(folder.state)


def read_lab(folder: LabFolder) -> Lab | None:
    """Load a lab, or return None if its state.json is missing or invalid."""
    try:
        data = json.loads(folder.state.read_text())
        return Lab(folder, LabState(**{**data, "process": Process(**data["process"])}))
    except OSError, ValueError, TypeError, KeyError:
        return None


def all_labs() -> tuple[Lab, ...]:
    """Return the user's named labs, sorted by name."""
    root = labs_root()
    folders = sorted(path for path in root.iterdir() if path.is_dir()) if root.is_dir() else []
    return tuple(lab for lab in (read_lab(LabFolder(path)) for path in folders) if lab)


def find_lab(name: str) -> Lab:
    """Return the named lab. Raises ProvisionError if it does not exist."""
    labs = {lab.state.name: lab for lab in all_labs()}
    if name in labs:
        return labs[name]
    names = ", ".join(labs) or "none"
    raise ProvisionError(
        f"no such lab{did_you_mean(name, labs)}",
        where=name,
        expected=f"an existing lab: {names}",
        cause="labs belong to root; repeat the command with sudo" if os.geteuid() else "",
        remedy=f"meshproof lab up lab:PROFILE --name {name}",
    )


def claim(name: str) -> LabFolder:
    """Reserve a lab name and create the lab's directory, replacing that of a dead lab.

    Raises:
        ProvisionError: a lab with this name is starting or running.
    """
    root = labs_root()
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder = LabFolder(root / name)
    with FileLock(root / ".lock"):
        lab = read_lab(folder)
        if lab and lab.state.process.alive:
            raise ProvisionError(
                "the lab already exists",
                where=name,
                observed=f"{lab.stage}, since {lab.state.created}",
                remedy=f"use it, or meshproof lab down {name}, or choose another --name",
            )
        if folder.path.exists():
            shutil.rmtree(folder.path)
        folder.path.mkdir(mode=0o700)
        # The launcher's PID holds the reservation until the container starts.
        starting = LabState(
            name=name,
            profile="",
            process=Process.of(os.getpid()),
            created=datetime.now(UTC).isoformat(timespec="seconds"),
            api={},
        )
        write_state(folder, starting)
    return folder


def delete_directory(folder: LabFolder) -> None:
    """Delete the directory of a lab that is not running."""
    shutil.rmtree(folder.path, ignore_errors=True)


def stop(lab: Lab) -> None:
    """Kill the lab, if it is running, and wait for its processes. Raises ProvisionError after `STOP_TIMEOUT`."""
    outer = lab.state.process
    # Kill PID 1 first: it exits only after all other processes in its namespace. Killing the outer process first would
    # leave PID 1 to be reaped by the host's init.
    inner = children_of(outer) if lab.state.api else ()
    targets = [process for process in (*inner, outer) if process.pid != os.getpid()]
    groups = [Path(cgroup) for cgroup in lab.state.cgroups]
    if not all([_kill(process, groups) for process in targets]):  # noqa: C419 - a failure must not skip the others
        raise ProvisionError(
            "the lab's processes did not exit",
            where=lab.state.name,
            observed=f"process {outer.pid} still exists after SIGKILL",
            cause="a process is in uninterruptible sleep",
            remedy=f"inspect it with `ps -o pid,stat,wchan --ppid {outer.pid}`",
        )
    with contextlib.suppress(ChildProcessError):
        os.waitpid(outer.pid, 0)  # reap it if this process is its parent
    cgroups.remove(groups)


def remove(lab: Lab) -> None:
    """Stop the lab and delete its directory. Raises ProvisionError, and keeps the directory, if it does not stop."""
    stop(lab)
    delete_directory(lab.folder)


def _kill(process: Process, groups: list[Path]) -> bool:
    """Send SIGKILL and return whether the process exited in time."""
    try:
        descriptor = pidfd_open(process.pid)
    except ProcessLookupError:
        return True
    try:
        if not process.alive:  # check after pidfd_open to rule out PID reuse
            return True
        pidfd_send_signal(descriptor, signal.SIGKILL)
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        for _ in range(math.ceil(STOP_TIMEOUT.total_seconds())):
            if poller.poll(1000):
                return True
            cgroups.thaw(groups)
        return False
    except ProcessLookupError:
        return True
    finally:
        os.close(descriptor)
