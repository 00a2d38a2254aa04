"""Project the Cluster Mesh Secrets into each node's /var/lib/cilium/clustermesh.

A file is rewritten only when its Secret value changes, so a fault can break the configuration of a single node.
"""

import asyncio
import base64
from collections.abc import Mapping, Sequence
from pathlib import Path

from meshproof.lab.cilium.names import CLIENT_FILE_PREFIX, CLUSTERMESH_SECRET, REMOTE_SECRET
from meshproof.lab.cilium.watch import NAMESPACE, CiliumWatch

_COMMON_FILES = {
    "ca.crt": f"{CLIENT_FILE_PREFIX}-ca.crt",
    "tls.crt": f"{CLIENT_FILE_PREFIX}.crt",
    "tls.key": f"{CLIENT_FILE_PREFIX}.key",
}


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
