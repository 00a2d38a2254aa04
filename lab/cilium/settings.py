"""Read and write the etcd client configuration files in /var/lib/cilium/clustermesh, one per remote cluster.

Each file is named after its cluster. Only the few YAML keys that Cilium uses are supported.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

import yaml

FOLDER = PurePosixPath("/var/lib/cilium/clustermesh")
"""The same path on the node and in the agent's pod."""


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
        """Return the contents of the file."""
        files = {"trusted-ca-file": self.ca, "key-file": self.key, "cert-file": self.certificate}
        return "\n".join(
            [
                "endpoints:",
                *(f"- {endpoint}" for endpoint in self.endpoints),
                *(f"{name}: '{path}'" for name, path in files.items() if path is not None),
                "",
            ]
        )


def read_settings(text: str) -> EtcdSettings:
    """Parse a file written by `EtcdSettings.to_yaml` or the Cilium Helm chart.

    Raises:
        SettingsError: there is no endpoint, or an endpoint is not a URL with a host and a port.
    """
    try:
        document = yaml.safe_load(text)
        endpoints = tuple(map(str, document["endpoints"]))
    except (yaml.YAMLError, LookupError, TypeError):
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
