"""Name the Secrets and users of Cluster Mesh, and read and write the etcd client configurations on the nodes.

/var/lib/cilium/clustermesh is a projection of the Secrets, with one file named after each remote cluster.
Only the few YAML keys that Cilium uses are supported.

A file is rewritten only when its Secret value changes, so a fault can break the configuration of a single node.
"""

import asyncio
import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

import yaml

from meshproof.lab.cilium.connection import EtcdError, TlsCredentials
from meshproof.lab.cilium.watch import NAMESPACE, CiliumWatch
from meshproof.lab.topology import MESH_DOMAIN

FOLDER = PurePosixPath("/var/lib/cilium/clustermesh")
"""The directory of the etcd client configurations, both on the node and in the agent's pod."""


CA_SECRET = "cilium-ca"  # noqa: S105 - names of Secrets, not their contents
SERVER_SECRET = "clustermesh-apiserver-server-cert"  # noqa: S105
ADMIN_SECRET = "clustermesh-apiserver-admin-cert"  # noqa: S105
REMOTE_SECRET = "clustermesh-apiserver-remote-cert"  # noqa: S105
CLUSTERMESH_SECRET = "cilium-clustermesh"  # noqa: S105

REMOTE_USER = "remote"
CLIENT_FILE_PREFIX = "common-etcd-client"
_COMMON_FILES = {
    "ca.crt": f"{CLIENT_FILE_PREFIX}-ca.crt",
    "tls.crt": f"{CLIENT_FILE_PREFIX}.crt",
    "tls.key": f"{CLIENT_FILE_PREFIX}.key",
}


class SettingsError(Exception):
    """An etcd client configuration is invalid."""


@dataclass(frozen=True)
class EtcdSettings:
    """An etcd client configuration.

    Attributes:
        endpoints: URLs such as "https://crdb-cilium-westus.mesh.cilium.io:32380".
        ca: the CA bundle that verifies the server.
        certificate: the client certificate, or None to present none.
        key: the client's private key.
    """

    endpoints: tuple[str, ...]
    ca: PurePosixPath | None = None
    certificate: PurePosixPath | None = None
    key: PurePosixPath | None = None

    def to_yaml(self) -> str:
        """Return the etcd client configuration as YAML."""
        files = {"trusted-ca-file": self.ca, "key-file": self.key, "cert-file": self.certificate}
        endpoints = "".join(f"- {endpoint}\n" for endpoint in self.endpoints)
        return f"endpoints:\n{endpoints}" + "".join(f"{name}: '{path}'\n" for name, path in files.items() if path)


def read_settings(text: str) -> EtcdSettings:
    """Parse an etcd client configuration, as written by `EtcdSettings.to_yaml` or the Cilium Helm chart.

    Raises:
        SettingsError: there is no endpoint, or an endpoint is not a URL with a host and a port.
    """
    try:
        document = yaml.safe_load(text)
        endpoints = tuple(map(str, document["endpoints"]))
    except yaml.YAMLError, LookupError, TypeError:
        endpoints = ()
    if not endpoints:
        raise SettingsError("no endpoints are configured")
    for endpoint in endpoints:
        split_endpoint(endpoint)
    files = (document.get(key) for key in ("trusted-ca-file", "cert-file", "key-file"))
    return EtcdSettings(endpoints, *(PurePosixPath(path) if path else None for path in files))


def split_endpoint(endpoint: str) -> tuple[str, str, int]:
    """Split an endpoint URL into (scheme, host, port). Raises SettingsError if it is invalid."""
    url = urlsplit(endpoint)
    try:
        port = url.port
    except ValueError:
        port = None
    if url.scheme not in ("http", "https") or not url.hostname or not port:
        raise SettingsError(f"invalid endpoint {endpoint!r}: expected https://HOST:PORT")
    return url.scheme, url.hostname, port


def configured_clusters(folder: Path) -> Mapping[str, str]:
    """Return the contents of each etcd configuration file in a directory, by cluster name."""
    configs = {}
    if folder.is_dir():
        for path in sorted(folder.iterdir()):
            if path.is_file() and b"endpoints:" in (content := path.read_bytes()):
                configs[path.name] = content.decode(errors="replace")
    return configs


class FileReadError(EtcdError):
    """A file cannot be read. The message imitates Go's."""


def read_file(root: Path, path: PurePosixPath) -> bytes:
    """Read an absolute path under `root`, the root directory of a pod or node. Raises FileReadError."""
    try:
        return (root / path.relative_to("/")).read_bytes()
    except (OSError, ValueError) as error:
        reason = (getattr(error, "strerror", None) or "not an absolute path").lower()
        raise FileReadError(f"open {path}: {reason}") from error


def read_tls(root: Path, settings: EtcdSettings) -> TlsCredentials:
    """Read the certificates and key that an etcd configuration references. Raises FileReadError."""
    ca, certificate, key = (
        read_file(root, path) if path else b"" for path in (settings.ca, settings.certificate, settings.key)
    )
    return TlsCredentials(ca, certificate, key)


class SettingsMounts:
    """Writes a cluster's etcd configurations and client certificate to `folders`, one per node."""

    def __init__(self, watch: CiliumWatch, folders: Sequence[Path]) -> None:
        self._watch = watch
        self._folders = folders
        self._changed = asyncio.Event()
        self._written: dict[str, bytes] = {}

    async def run(self) -> None:
        """Update the nodes' etcd configurations and certificates whenever their Secrets change, until cancelled."""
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


def admin_user(cluster: str) -> str:
    """Return the etcd user and certificate common name of a cluster's clustermesh-apiserver."""
    return f"admin-{cluster}"


def kvstore_host(cluster: str) -> str:
    """Return the host name at which other clusters reach a cluster's kvstore."""
    return f"{cluster}.{MESH_DOMAIN}"
