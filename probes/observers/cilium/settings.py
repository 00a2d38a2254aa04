"""Read the remote cluster configurations from the cilium-clustermesh Secret as mounted in an agent pod.

Private keys never leave the pod; only their presence is recorded.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Any
from urllib.parse import urlsplit

import yaml

from meshproof.analysis.parsers.cilium import CiliumParseError
from meshproof.kube.cluster import KubeObject
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import RemoteClusterConfig
from meshproof.probes.observers.tls.certificates import load_certificates
from meshproof.probes.runtime.cni_api import AgentPod

CONFIG_DIR = "/var/lib/cilium/clustermesh"
READ_SETTINGS = (
    f"sh -c 'cd {CONFIG_DIR} 2>/dev/null || exit 0; "
    'for file in *; do [ -f "$file" ] && [ -s "$file" ] || continue; printf "\\035%s\\n" "$file"; '
    'if grep -q "endpoints:" "$file"; then cat "$file"; '
    'else sed -n "/BEGIN CERTIFICATE/,/END CERTIFICATE/p" "$file"; fi; done\''
)
"""Prints the name of each non-empty file, then its content if it is an etcd configuration, or else its certificates."""

CREDENTIALS = {"trusted-ca-file": "ca", "cert-file": "certificate", "key-file": "key"}


@dataclass(frozen=True)
class KvstoreConfig:
    """A remote cluster configuration and the data needed to connect with it.

    Attributes:
        fact: the part that is recorded.
        file: the path of the etcd configuration in the agent pod; empty if agents lack the credentials.
        ca_bundle: the trusted CA certificates (PEM); None if they cannot be read.
        content: the content of `file` if it must be created temporarily.
    """

    fact: RemoteClusterConfig
    file: str
    ca_bundle: str | None
    content: str = ""


def read_files(output: str) -> dict[str, str]:
    """Split the output of READ_SETTINGS into {file name: content}."""
    return dict(part.partition("\n")[::2] for part in output.split("\x1d")[1:])


def read_settings(agent: AgentPod, output: str) -> tuple[KvstoreConfig, ...]:
    """Parse the output of READ_SETTINGS into one configuration per endpoint.

    Raises:
        CiliumParseError: an etcd configuration or a CA certificate is malformed.
    """
    files = read_files(output)
    aliases = host_aliases(agent.pod)
    configs: list[KvstoreConfig] = []
    for name, text in files.items():
        if "endpoints:" in text:
            configs += _parse_config(agent.region, name, text, files, aliases)
    return tuple(configs)


def host_aliases(pod: KubeObject) -> dict[str, tuple[IPv4Address, ...]]:
    """Return the IPv4 addresses in a pod's hostAliases by host name."""
    aliases: dict[str, tuple[IPv4Address, ...]] = {}
    for alias in pod["spec"].get("hostAliases") or ():
        if (address := parse_ipv4(alias["ip"])) is not None:
            for name in alias.get("hostnames") or ():
                aliases[name] = (*aliases.get(name, ()), address)
    return aliases


def resolve_endpoint(
    endpoint: str, aliases: Mapping[str, tuple[IPv4Address, ...]]
) -> tuple[str, int, tuple[IPv4Address, ...]]:
    """Return the host, port and known addresses of an etcd endpoint URL."""
    url = urlsplit(endpoint)
    host = url.hostname or ""
    literal = parse_ipv4(host)
    return host, url.port or 2379, (literal,) if literal is not None else aliases.get(host, ())


def _parse_config(
    region: str, remote: str, text: str, files: dict[str, str], aliases: dict[str, tuple[IPv4Address, ...]]
) -> Iterable[KvstoreConfig]:
    content = _load(remote, text)
    aliases = aliases | _inline_aliases(remote, content)
    file_names = {kind: PurePosixPath(str(content[key])).name for key, kind in CREDENTIALS.items() if content.get(key)}
    ca_bundle = files.get(file_names.get("ca", ""), "")
    try:
        load_certificates(ca_bundle)
    except ValueError as error:
        raise CiliumParseError(f"{CONFIG_DIR}/{file_names.get('ca')}: {error}") from error
    for endpoint in content.get("endpoints") or ():
        host, port, addresses = resolve_endpoint(str(endpoint), aliases)
        yield KvstoreConfig(
            RemoteClusterConfig(
                region=region,
                remote=remote,
                host=host,
                port=port,
                addresses=addresses,
                credentials=tuple(kind for kind, file in file_names.items() if file in files),
            ),
            f"{CONFIG_DIR}/{remote}",
            ca_bundle,
        )


def _inline_aliases(name: str, content: Mapping[str, Any]) -> dict[str, tuple[IPv4Address, ...]]:
    """Since 1.20 the Helm chart writes the addresses into the file itself."""
    try:
        aliases = content.get("cilium-host-aliases") or ()
        return {alias["hostname"]: tuple(filter(None, map(parse_ipv4, alias["ips"]))) for alias in aliases}
    except (KeyError, TypeError) as error:
        raise CiliumParseError(f"{CONFIG_DIR}/{name}: cilium-host-aliases is not a list of hostname and ips") from error


def _load(name: str, text: str) -> dict[str, Any]:
    try:
        content = yaml.safe_load(text)
    except yaml.YAMLError as error:
        raise CiliumParseError(f"{CONFIG_DIR}/{name} is not valid YAML: {error}") from error
    if not isinstance(content, dict):
        raise CiliumParseError(f"{CONFIG_DIR}/{name} is not an etcd client configuration")
    return content
