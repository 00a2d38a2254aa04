"""Create and remove a lab's cgroups, which the kernel does not clean up with its namespaces.

Host settings that the nodes need are changed only if necessary, and restored when the last lab has ended.
"""

import contextlib
import fcntl
import os
import secrets
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from typing import TextIO

from meshproof.provision.errors import ProvisionError

ROOT = Path("/sys/fs/cgroup")
INOTIFY_LIMIT = Path("/proc/sys/fs/inotify/max_user_instances")
ORIGINAL_SETTINGS = Path("/run/meshproof-original-settings")
"""A line `VALUE FILE` for each change to undo. Every lab's reaper holds a shared lock on it."""

_PREFIX = "meshproof-"
_V2_CONTROLLERS = frozenset({"cpu", "memory", "pids"})
_V1_CONTROLLERS = _V2_CONTROLLERS | {"cpuset"}
_STARTUP_GRACE_S = 300
THAW = "(echo THAWED | find {} -name freezer.state -exec tee {{}} +) >/dev/null 2>&1 || true"
"""A shell command that thaws cgroups and their descendants; format it with the shell words of their directories.

runc freezes a container while it signals its processes, and leaves it frozen if it is killed in that time. With
cgroup v1, SIGKILL does not end a frozen process, so its PID namespace never ends.
"""

_REAPER = f"""\
cat >/dev/null
settings=$1
shift
for group; do
    for attempt in $(seq 300); do
        [ ! -d "$group" ] || find "$group" -depth -type d -delete && break
        {THAW.format('"$@"')}
        sleep 0.1
    done
done
flock --exclusive --nonblock 1 || exit
tac "$settings" | while read -r value file; do echo "$value" >"$file"; done
: >"$settings"
"""
"""A shell script whose standard input ends with the lab and whose standard output is the locked `ORIGINAL_SETTINGS`."""


def parents(membership: str, root: Path = ROOT) -> list[Path]:
    """Return the parent directory for a lab's cgroup in each hierarchy.

    With v1 that is the caller's own cgroup, whose limits then apply. With v2 it is the root, since a cgroup that has
    processes cannot delegate controllers.

    Args:
        membership: the content of /proc/self/cgroup.
        root: where cgroups are mounted.

    Raises:
        OSError: a directory is read-only, or cannot provide a controller that the kubelet needs.
    """
    if (root / "cgroup.controllers").exists():
        directories, missing = [root], set(_V2_CONTROLLERS - _words(root / "cgroup.controllers"))
        # Only the host's root cgroup, which has no type, can both have processes and delegate controllers.
        if (root / "cgroup.type").exists() and _words(root / "cgroup.procs"):
            raise OSError(f"{root} is a container's own cgroup and has processes")
    else:
        directories, missing = [], set(_V1_CONTROLLERS)
        for _, controllers, current in (line.split(":", 2) for line in membership.splitlines()):
            # A hybrid host also has v2 without controllers. Cilium attaches its socket programs to a node's root there.
            mount = root / (controllers.removeprefix("name=") or "unified")
            if mount.is_dir():
                # A container without a cgroup namespace has only its own subtree mounted.
                directories.append(mount / current[1:] if (mount / current[1:]).is_dir() else mount)
                missing -= set(controllers.split(","))
    if missing:
        raise OSError(f"{root} lacks the controllers {', '.join(sorted(missing))}")
    if read_only := [directory for directory in directories if not os.access(directory, os.W_OK)]:
        raise OSError(f"{read_only[0]} is read-only")
    return directories


def create(nodes: int) -> tuple[list[Path], int]:
    """Create a lab's cgroups, with the CPU weight of one process for each node, and prepare the host for the nodes.

    Returns:
        the cgroups, and a file descriptor. When its last copy is closed, a detached process (the reaper) removes the
        cgroups and restores the host's settings.

    Raises:
        ProvisionError: a cgroup cannot be created, or a setting cannot be changed.
    """
    name = _PREFIX + secrets.token_hex(4)
    reader, writer = os.pipe()
    with contextlib.ExitStack() as on_error:
        on_error.callback(os.close, writer)
        try:
            with os.fdopen(reader) as lifetime, ORIGINAL_SETTINGS.open("a", buffering=1) as originals:
                groups = [parent / name for parent in parents(Path("/proc/self/cgroup").read_text(), ROOT)]
                fcntl.flock(originals, fcntl.LOCK_SH)
                reaper = ["setsid", "--fork", "sh", "-c", _REAPER, "cgroup-reaper", originals.name, *map(str, groups)]
                subprocess.run(reaper, stdin=lifetime, stdout=originals, stderr=subprocess.DEVNULL, cwd="/", check=True)
                _prepare_host(nodes, originals)
            for group in groups:
                remove(filter(_is_abandoned, group.parent.glob(f"{_PREFIX}*")))
                _create(group, min(nodes, 100))
        except OSError as error:
            raise ProvisionError("cannot create the lab's cgroups", observed=str(error)) from None
        on_error.pop_all()
    return groups, writer


def remove(groups: Iterable[Path]) -> None:
    """Remove the cgroups and their descendants, skipping those that still have processes."""
    for group in groups:
        for directory, _, _ in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):
                Path(directory).rmdir()


def thaw(groups: Iterable[Path]) -> None:
    """Unfreeze these cgroups and their descendants (cgroup v1 freezer), so that their processes can be killed."""
    for group in groups:
        subprocess.run(["sh", "-c", THAW.format('"$0"'), group], check=False)


def _prepare_host(nodes: int, originals: TextIO) -> None:
    """Enable the controllers of cgroup v2, and raise the limit of inotify instances, which is 128 on many hosts.

    The limit is raised only if it is too low for this many `nodes`. The values that undo each change are written to
    `originals`.
    """
    delegated = ROOT / "cgroup.subtree_control"
    if delegated.exists():
        for controller in sorted(_V2_CONTROLLERS - _words(delegated)):
            _change(delegated, f"-{controller}", f"+{controller}", originals)
    # A node's daemons take about 15. With cgroup v2, containerd takes one more for each container, to see OOM kills.
    needed = 128 + nodes * (64 if delegated.exists() else 20)
    if (limit := int(INOTIFY_LIMIT.read_text())) < needed:
        _change(INOTIFY_LIMIT, str(limit), "8192", originals)  # enough for several labs


def _change(file: Path, old: str, new: str, originals: TextIO) -> None:
    originals.write(f"{old} {file}\n")
    try:
        file.write_text(new)
    except OSError as error:
        raise ProvisionError(
            "cannot change a setting that the nodes need",
            where=str(file),
            observed=str(error.strerror),
            remedy=f"on the host: echo {new} | sudo tee {file}",
        ) from None


def _words(file: Path) -> set[str]:
    return set(file.read_text().split())


def _create(group: Path, weight: int) -> None:
    group.mkdir()
    settings = {"cpu.shares": str(1024 * weight), "cpu.weight": str(100 * weight)}
    if (group / "cgroup.controllers").exists():
        controllers = (group / "cgroup.controllers").read_text().split()
        settings["cgroup.subtree_control"] = " ".join(f"+{controller}" for controller in controllers)
    elif (group / "cpuset.cpus").exists():  # a new v1 cpuset is empty
        settings |= {name: (group.parent / name).read_text() for name in ("cpuset.cpus", "cpuset.mems")}
        settings["cgroup.clone_children"] = "1"
    for name, value in settings.items():
        if (group / name).exists():
            (group / name).write_text(value)


def _is_abandoned(group: Path) -> bool:
    """Return whether a lab's cgroup is left over: it has no processes and is older than the start-up grace period.

    That happens if a lab is killed together with its reaper, the process that cleans up after it.
    """
    try:
        old = time.time() - group.stat().st_mtime > _STARTUP_GRACE_S
        return old and not any(file.read_text() for file in group.rglob("cgroup.procs"))
    except OSError:
        return False
