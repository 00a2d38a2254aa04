"""Create and remove the cgroups of a kubeadm lab, which the kernel does not clean up with its namespaces."""

from __future__ import annotations

import contextlib
import os
import secrets
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

from lab.runtime.host import LabUnavailableError

ROOT = Path("/sys/fs/cgroup")

_PREFIX = "meshproof-"
_REQUIRED_CONTROLLERS = frozenset({"cpu", "cpuset", "memory", "pids"})
_STARTUP_GRACE_S = 300
_REAPER = """\
cat
for group; do
    for attempt in $(seq 300); do [ ! -d "$group" ] || find "$group" -depth -type d -delete && break; sleep 0.1; done
done
"""


def parents(membership: str, root: Path = ROOT) -> list[Path]:
    """Return the parent directory for a lab's cgroup in each hierarchy.

    With v1 that is the caller's own cgroup, whose limits then apply. With v2 it is the root, since a cgroup that has
    processes cannot delegate controllers.

    Args:
        membership: the content of /proc/self/cgroup.
        root: where cgroups are mounted.

    Raises:
        LabUnavailableError: a controller that the kubelet needs is not available.
    """
    if (root / "cgroup.controllers").exists():
        directories, available = [root], set((root / "cgroup.subtree_control").read_text().split())
    else:
        directories, available = [], set()
        for _, controllers, current in (line.split(":", 2) for line in membership.splitlines()):
            mount = root / controllers.removeprefix("name=")
            if controllers and mount.is_dir():
                # A container without a cgroup namespace has only its own subtree mounted.
                directories.append(mount / current[1:] if (mount / current[1:]).is_dir() else mount)
                available.update(controllers.split(","))
    if missing := sorted(_REQUIRED_CONTROLLERS - available):
        raise LabUnavailableError(
            f"the kubelet needs cgroup controllers that are not enabled: {', '.join(missing)}",
            remedy=f"with cgroup v2: echo +{' +'.join(missing)} > {root}/cgroup.subtree_control "
            "(in Docker: --privileged --cgroupns=host)",
        )
    return directories


def check_inotify_limit(nodes: int) -> None:
    """Raise LabUnavailableError if the nodes would run out of inotify instances.

    A node's daemons take about 15. With cgroup v2, containerd takes one more for each container, to see OOM kills.
    """
    needed = nodes * (64 if (ROOT / "cgroup.controllers").exists() else 20)
    if (limit := int(Path("/proc/sys/fs/inotify/max_user_instances").read_text())) < needed:
        raise LabUnavailableError(
            "fs.inotify.max_user_instances is too low",
            expected=f"at least {needed} for {nodes} nodes",
            observed=str(limit),
            remedy=f"sysctl fs.inotify.max_user_instances={max(needed, 1024)}",
        )


def create(nodes: int) -> tuple[list[Path], int]:
    """Create a lab's cgroups, with the CPU weight of one process for each node.

    Returns:
        the cgroups, and a descriptor. A detached process removes them when the last copy of the descriptor is closed.

    Raises:
        LabUnavailableError: they cannot be created.
    """
    name = _PREFIX + secrets.token_hex(4)
    groups = [parent / name for parent in parents(Path("/proc/self/cgroup").read_text())]
    reader, writer = os.pipe()
    reaper = ["setsid", "--fork", "sh", "-c", _REAPER, "cgroup-reaper", *map(str, groups)]
    subprocess.run(reaper, stdin=reader, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, cwd="/", check=True)
    os.close(reader)
    try:
        for group in groups:
            remove(filter(_is_abandoned, group.parent.glob(f"{_PREFIX}*")))
            _create(group, min(nodes, 100))
    except OSError as error:
        os.close(writer)
        raise LabUnavailableError(
            "cannot create cgroups", observed=str(error), remedy="in Docker: --privileged --cgroupns=host"
        ) from None
    return groups, writer


def remove(groups: Iterable[Path]) -> None:
    """Remove the cgroups and their descendants, skipping those that still have processes."""
    for group in groups:
        for directory, _, _ in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):
                Path(directory).rmdir()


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
    """Return whether the cgroup was left by a lab that was killed together with its reaper."""
    try:
        old = time.time() - group.stat().st_mtime > _STARTUP_GRACE_S
        return old and not any(file.read_text() for file in group.rglob("cgroup.procs"))
    except OSError:
        return False
