"""An inter-process readers-writer lock built on two flock(2) files.

A writer holds the turnstile lock while it waits for readers to finish, so that new readers cannot starve it. The kernel
releases the locks of a process that dies.
"""

import fcntl
import hashlib
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from meshproof.model.fleet import Fleet


@contextmanager
def hold_lock(folder: Path, *, exclusive: bool) -> Iterator[None]:
    """Hold the inter-process readers-writer lock in `folder`, shared or exclusive. Blocks without a timeout."""
    mode = fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH
    with lock_file(folder / ".turnstile", mode) as turnstile, lock_file(folder / ".inside", mode):
        if not exclusive:
            fcntl.flock(turnstile, fcntl.LOCK_UN)
        yield


@contextmanager
def lock_file(path: Path, mode: int = fcntl.LOCK_EX) -> Iterator[int]:
    """Hold flock(2) on a file and yield its descriptor. Another thread may release it. Blocks without a timeout."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, mode)
        yield descriptor
    finally:
        os.close(descriptor)


def lease_folder(fleet: Fleet) -> Path:
    """Create and return the user's private lock directory for an environment, the same for every run.

    It is inside the provider's state directory if there is one, so that both are deleted together.

    Raises:
        PermissionError: another user owns the parent directory.
    """
    if fleet.state_dir is not None:
        folder = Path(fleet.state_dir) / "lease"
        folder.mkdir(mode=0o700, exist_ok=True)
        return folder
    base = Path(os.environ.get("XDG_RUNTIME_DIR") or tempfile.gettempdir()) / f"meshproof-{os.getuid()}"
    apis = "\n".join(f"{handle.kubeconfig} {handle.context}" for handle in fleet.clusters)
    readable = re.sub(r"[^\w.-]+", "_", fleet.plan.name)
    folder = base / f"{readable}-{hashlib.sha256(apis.encode()).hexdigest()[:12]}"
    base.mkdir(mode=0o700, exist_ok=True)
    if base.lstat().st_uid != os.getuid():  # lstat: do not follow another user's symlink
        raise PermissionError(f"{base} is owned by another user; remove it or set XDG_RUNTIME_DIR")
    folder.mkdir(mode=0o700, exist_ok=True)
    return folder


def hold_pod_ip_lock(fleet: Fleet, *, exclusive: bool) -> AbstractContextManager[None]:
    """Return the lock that a check holds while it creates pods on a region's last node.

    With `exclusive`, no other check can create such pods, so a pod IP address that this check frees stays unused.
    """
    folder = lease_folder(fleet) / "pod-ips"
    folder.mkdir(mode=0o700, exist_ok=True)
    return hold_lock(folder, exclusive=exclusive)
