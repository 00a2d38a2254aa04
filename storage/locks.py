"""A readers-writer lock between processes, of two flock files in a folder.

One that wants to be alone waits at the turnstile and keeps it closed while it waits for the others to leave, so that no
stream of newcomers can starve it. The kernel releases what a dead process held.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from analysis.core.fleet import Fleet


@contextmanager
def hold(folder: Path, *, alone: bool) -> Iterator[None]:
    """Hold the lock kept in that folder, shared or alone; waits until it is free."""
    mode = fcntl.LOCK_EX if alone else fcntl.LOCK_SH
    with _locked(folder / ".turnstile", mode) as turnstile, _locked(folder / ".inside", mode):
        if not alone:
            fcntl.flock(turnstile, fcntl.LOCK_UN)
        yield


@contextmanager
def _locked(path: Path, mode: int) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, mode)
        yield descriptor
    finally:
        os.close(descriptor)


def lease_folder(fleet: Fleet) -> Path:
    """The folder of the environment's lease on this machine, private to the user; the same for every run.

    It is the provider's folder where there is one, and goes with it.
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
    if base.lstat().st_uid != os.getuid():  # a link counts as its maker's
        raise PermissionError(f"{base} belongs to somebody else; remove it or set XDG_RUNTIME_DIR")
    folder.mkdir(mode=0o700, exist_ok=True)
    return folder
