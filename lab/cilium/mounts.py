"""Project the Cluster Mesh Secrets into each node's /var/lib/cilium/clustermesh, and watch it with inotify.

A file is rewritten only when its Secret value changes, so a fault can break the configuration of a single node.
"""

from __future__ import annotations

import asyncio
import base64
import ctypes
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from meshproof.lab.cilium.names import CLIENT_FILE_PREFIX, CLUSTERMESH_SECRET, REMOTE_SECRET
from meshproof.lab.cilium.watch import NAMESPACE, CiliumWatch

_COMMON_FILES = {
    "ca.crt": f"{CLIENT_FILE_PREFIX}-ca.crt",
    "tls.crt": f"{CLIENT_FILE_PREFIX}.crt",
    "tls.key": f"{CLIENT_FILE_PREFIX}.key",
}

_libc = ctypes.CDLL(None, use_errno=True)
_IN_CLOSE_WRITE, _IN_MOVED_FROM, _IN_MOVED_TO, _IN_DELETE = 8, 0x40, 0x80, 0x200
_CHANGES = _IN_CLOSE_WRITE | _IN_MOVED_FROM | _IN_MOVED_TO | _IN_DELETE


class SettingsMounts:
    """Writes a cluster's etcd configurations and client certificate to `folders`, one per node."""

    def __init__(self, watch: CiliumWatch, folders: Sequence[Path]) -> None:
        self._watch = watch
        self._folders = folders
        self._changed = asyncio.Event()
        self._written: dict[str, bytes] = {}

    async def run(self) -> None:
        """Run until cancelled."""
        await self._watch.secrets.synced.wait()
        self._watch.secrets.add_handler(lambda _change: self._changed.set())
        while True:
            self._changed.clear()
            files = self._files()
            if files != self._written:
                await asyncio.to_thread(self._write, files)
                self._written = files
            await self._changed.wait()

    def _files(self) -> dict[str, bytes]:
        files = dict(self._data(CLUSTERMESH_SECRET))
        certificate = self._data(REMOTE_SECRET)
        return files | {name: certificate[key] for key, name in _COMMON_FILES.items() if key in certificate}

    def _data(self, name: str) -> Mapping[str, bytes]:
        data = (self._watch.secrets.get(name, NAMESPACE) or {}).get("data") or {}
        return {key: base64.b64decode(value) for key, value in data.items()}

    def _write(self, files: Mapping[str, bytes]) -> None:
        for folder in self._folders:
            folder.mkdir(parents=True, exist_ok=True)
            folder.chmod(0o700)
            for name in self._written.keys() - files.keys():
                (folder / name).unlink(missing_ok=True)
            # Write the certificates before the configuration files that reference them.
            for name in sorted(files, key=lambda name: "." not in name):
                if self._written.get(name) != files[name]:
                    temporary = folder / f".{name}.new"
                    temporary.touch(mode=0o600)
                    temporary.write_bytes(files[name])
                    temporary.rename(folder / name)


class FolderWatch:
    """Watches directories with one inotify instance. Use it as a context manager inside an event loop.

    Raises:
        OSError: the limit on inotify instances is reached.
    """

    def __init__(self) -> None:
        self._descriptor = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), f"inotify: {os.strerror(ctypes.get_errno())}")
        self._callbacks: dict[int, Callable[[], None]] = {}

    def __enter__(self) -> Self:
        asyncio.get_running_loop().add_reader(self._descriptor, self._read_events)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        asyncio.get_running_loop().remove_reader(self._descriptor)
        os.close(self._descriptor)

    def add(self, folder: Path, changed: Callable[[], None]) -> None:
        """Create the directory if needed, and call `changed` after every change in it.

        Raises:
            OSError: the limit on inotify watches is reached.
        """
        folder.mkdir(parents=True, exist_ok=True)
        watch = _libc.inotify_add_watch(self._descriptor, bytes(folder), _CHANGES)
        if watch < 0:
            raise OSError(ctypes.get_errno(), f"inotify: {os.strerror(ctypes.get_errno())}", str(folder))
        self._callbacks[watch] = changed

    def _read_events(self) -> None:
        data = os.read(self._descriptor, 1 << 16)
        position, triggered = 0, set()
        while position < len(data):
            triggered.add(int.from_bytes(data[position : position + 4], "little", signed=True))
            position += 16 + int.from_bytes(data[position + 12 : position + 16], "little")
        for watch in triggered & self._callbacks.keys():
            self._callbacks[watch]()
