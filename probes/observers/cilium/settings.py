"""How a cluster's agents were told to reach the stores of others: the files of the Secret cilium-clustermesh.

They are read in the cilium pod, where the Secret is mounted; of keys only is seen whether they are there. Where the way
leads by a copy in the own cluster's store, `probes.observers.cilium.kvstoremesh` finds out how that is made.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Any
from urllib.parse import urlsplit

import yaml

from analysis.core.cidr import read_address
from analysis.facts import RemoteSetting
from analysis.parsers.cilium import CiliumParseError
from kube.cluster import KubeObject
from probes.observers.cilium.api import AgentPod
from probes.observers.tls.handshakes import fingerprint, load_certificates

FOLDER = "/var/lib/cilium/clustermesh"
READ_SETTINGS = (
    f"sh -c 'cd {FOLDER} 2>/dev/null || exit 0; "
    'for file in *; do [ -f "$file" ] && [ -s "$file" ] || continue; printf "\\035%s\\n" "$file"; '
    'if grep -q "endpoints:" "$file"; then cat "$file"; '
    'else sed -n "/BEGIN CERTIFICATE/,/END CERTIFICATE/p" "$file"; fi; done\''
)
"""Every file that is not empty, behind its name; of those that are no settings only the certificates in them."""

CREDENTIALS = {"trusted-ca-file": "ca", "cert-file": "certificate", "key-file": "key"}


@dataclass(frozen=True)
class StoreSetting:
    """A setting, with what is needed to act on it.

    Attributes:
        fact: what is reported of it.
        file: the settings' file in the cilium pod; "" where no agent can act on them.
        authorities: the certificates that the store's is checked against, PEM; None where they cannot be seen.
        content: what that file must hold, where the pod has it only while it is needed.
    """

    fact: RemoteSetting
    file: str
    authorities: str | None
    content: str = ""


def read_files(told: str) -> dict[str, str]:
    """The files that READ_SETTINGS has printed, by name."""
    return dict(part.partition("\n")[::2] for part in told.split("\x1d")[1:])


def read_settings(agent: AgentPod, told: str) -> tuple[StoreSetting, ...]:
    """The settings for each remote cluster; a file for the cluster itself counts as none.

    Raises:
        CiliumParseError: a file is not what an etcd client is configured with.
    """
    files = read_files(told)
    aliases = host_aliases(agent.pod)
    found: list[StoreSetting] = []
    for name, text in files.items():
        if "endpoints:" in text:
            found += _settings(agent.region, name, text, files, aliases)
    return tuple(found)


def host_aliases(pod: KubeObject) -> dict[str, tuple[IPv4Address, ...]]:
    """The addresses of the host names that only this pod knows."""
    found: dict[str, tuple[IPv4Address, ...]] = {}
    for alias in pod["spec"].get("hostAliases") or ():
        if (address := read_address(alias["ip"])) is not None:
            for name in alias.get("hostnames") or ():
                found[name] = (*found.get(name, ()), address)
    return found


def place_of(endpoint: str, aliases: Mapping[str, tuple[IPv4Address, ...]]) -> tuple[str, int, tuple[IPv4Address, ...]]:
    """Host and port of an endpoint's URL, and the host's addresses as far as they are known."""
    url = urlsplit(endpoint)
    host = url.hostname or ""
    own = read_address(host)
    return host, url.port or 2379, (own,) if own is not None else aliases.get(host, ())


def _settings(
    region: str, remote: str, text: str, files: dict[str, str], aliases: dict[str, tuple[IPv4Address, ...]]
) -> Iterable[StoreSetting]:
    content = _load(remote, text)
    aliases = aliases | _inline_aliases(remote, content)
    named = {kind: PurePosixPath(str(content[key])).name for key, kind in CREDENTIALS.items() if content.get(key)}
    authorities = files.get(named.get("ca", ""), "")
    try:
        trusted = tuple(fingerprint(certificate) for certificate in load_certificates(authorities))
    except ValueError as error:
        raise CiliumParseError(f"{FOLDER}/{named.get('ca')}: {error}") from error
    for endpoint in content.get("endpoints") or ():
        host, port, addresses = place_of(str(endpoint), aliases)
        yield StoreSetting(
            RemoteSetting(
                region=region,
                remote=remote,
                host=host,
                port=port,
                addresses=addresses,
                credentials=tuple(kind for kind, file in named.items() if file in files),
                trusted=trusted,
            ),
            f"{FOLDER}/{remote}",
            authorities,
        )


def _inline_aliases(name: str, content: Mapping[str, Any]) -> dict[str, tuple[IPv4Address, ...]]:
    """Since 1.20 the Helm chart writes the addresses into the file itself."""
    try:
        aliases = content.get("cilium-host-aliases") or ()
        return {alias["hostname"]: tuple(filter(None, map(read_address, alias["ips"]))) for alias in aliases}
    except (KeyError, TypeError) as error:
        raise CiliumParseError(f"{FOLDER}/{name}: cilium-host-aliases is no list of hostname and ips") from error


def _load(name: str, text: str) -> dict[str, Any]:
    try:
        content = yaml.safe_load(text)
    except yaml.YAMLError as error:
        raise CiliumParseError(f"{FOLDER}/{name} is no YAML: {error}") from error
    if not isinstance(content, dict):
        raise CiliumParseError(f"{FOLDER}/{name} is no etcd client's configuration")
    return content
