"""Implement `cilium-dbg troubleshoot clustermesh`: test DNS, TCP, TLS and etcd access for each remote cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import suppress
from pathlib import Path

from cryptography import x509

from lab.cilium import keys
from lab.cilium.api import CliReply
from lab.cilium.connection import BadCertificateError, EtcdError, EtcdTarget, PermissionDeniedError, TlsCredentials
from lab.cilium.dbg.agent import AgentApi
from lab.cilium.dbg.kvstore import FileReadError, read_file
from lab.cilium.etcd import EtcdClient
from lab.cilium.settings import FOLDER, EtcdSettings, SettingsError, configured_clusters, read_settings, split_endpoint

PASSED, FAILED, NOTE = "✅", "❌", "ℹ️ "


async def troubleshoot(names: Collection[str], local_cluster: str, root: Path, agent: AgentApi) -> CliReply:
    """Return the connectivity report. The exit code is 0 even if a step fails.

    Args:
        names: the clusters to test; empty for all configured clusters.
        local_cluster: the agent's cluster, which is skipped.
        root: the calling pod's root directory.
        agent: provides the network namespace and name resolution.
    """
    configs = {name: text for name, text in configured_clusters(agent.settings_folder).items() if name != local_cluster}
    lines = [f"Found {len(configs)} cluster configurations", ""]
    for name in names or configs:
        lines += [f'Cluster "{name}":']
        if name in configs:
            lines += [line async for line in _cluster_lines(name, configs[name], root, agent)]
        else:
            lines += [f"{FAILED} Configuration not found"]
        lines.append("")
    return CliReply("\n".join(lines) + "\n")


async def _cluster_lines(name: str, text: str, root: Path, agent: AgentApi) -> AsyncIterator[str]:
    yield f"📄 Configuration path: {FOLDER / name}"
    yield ""
    try:
        settings = read_settings(text)
    except SettingsError as error:
        yield f"{FAILED} Cannot parse etcd configuration: {error}"
        return
    tls = TlsCredentials(
        _read_pem(root, settings, "ca"), _read_pem(root, settings, "certificate"), _read_pem(root, settings, "key")
    )
    yield "🔌 Endpoints:"
    cluster_id, problem = 0, ""
    for endpoint in settings.endpoints:
        _, host, port = split_endpoint(endpoint)
        yield f"   - {endpoint}"
        addresses = agent.resolve(host)
        if not addresses:
            problem = f"Cannot resolve hostname: lookup {host}: no such host"
            yield f"     {FAILED} {problem}"
            continue
        yield f"     {PASSED} Hostname resolved to: {', '.join(map(str, addresses))}"
        try:
            async with await EtcdClient.connect(EtcdTarget(agent.namespace, host, addresses, port), tls) as client:
                yield f"     {PASSED} TCP connection successfully established to {client.peer}"
                yield f"     {PASSED} TLS connection successfully established to {client.peer}"
                yield f"     {NOTE} Negotiated TLS version: {client.protocol}"
                with suppress(PermissionDeniedError):  # newer etcd releases restrict Status to administrators
                    yield f"     {NOTE} Etcd server version: {await client.version()}"
                try:
                    cluster_id = (await client.get_prefix(keys.HEARTBEAT)).cluster
                except PermissionDeniedError as error:
                    problem = f"Failed to retrieve key from etcd: {error}"
        except BadCertificateError as error:
            refused = "alert" in str(error)
            problem = f"{'TLS client authentication failed' if refused else 'Cannot establish TLS connection'}: {error}"
            yield f"     {PASSED} TCP connection successfully established"
            yield f"     {FAILED} {problem}"
        except EtcdError as error:
            problem = f"Cannot establish TCP connection: {error}"
            yield f"     {FAILED} {problem}"
    yield ""
    yield "🔑 Digital certificates:"
    for line in _certificate_lines("TLS Root CA certificates", root, settings, "ca"):
        yield line
    for line in _certificate_lines("TLS client certificates", root, settings, "certificate"):
        yield line
    yield ""
    yield "⚙️ Etcd client:"
    if cluster_id:
        yield f"   {PASSED} Etcd connection successfully established"
        yield f"   {NOTE} Etcd cluster ID: {cluster_id:x}"
    else:
        yield f"   {FAILED} Failed to establish connection: {problem}"


def _read_pem(root: Path, settings: EtcdSettings, name: str) -> bytes:
    path = getattr(settings, name)
    try:
        return read_file(root, path) if path is not None else b""
    except FileReadError:
        return b""  # reported in the certificates section


def _certificate_lines(title: str, root: Path, settings: EtcdSettings, name: str) -> Iterator[str]:
    path = getattr(settings, name)
    try:
        if path is None:
            raise FileReadError("not configured")
        certificates = x509.load_pem_x509_certificates(read_file(root, path))
    except (FileReadError, ValueError) as error:
        yield f"   {FAILED} {title}: {error}"
        return
    yield f"   {PASSED} {title}:"
    for certificate in certificates:
        digits = f"{certificate.serial_number:x}"
        serial = ":".join(
            (digits if len(digits) % 2 == 0 else f"0{digits}")[k : k + 2] for k in range(0, len(digits), 2)
        )
        yield f"      - Serial number:       {serial}"
        yield f"        Subject:             {certificate.subject.rfc4514_string()}"
        yield f"        Issuer:              {certificate.issuer.rfc4514_string()}"
        yield "        Validity:"
        yield f"          Not before:        {certificate.not_valid_before_utc:%Y-%m-%d %H:%M:%S} +0000 UTC"
        yield f"          Not after:         {certificate.not_valid_after_utc:%Y-%m-%d %H:%M:%S} +0000 UTC"
