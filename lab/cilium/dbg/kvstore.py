"""Implement `cilium-dbg kvstore get|set|delete` against a real etcd."""

import base64
from argparse import Namespace
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path, PurePosixPath

from meshproof.lab.cilium.api import CliReply, error_reply
from meshproof.lab.cilium.connection import EtcdError, EtcdTarget, TlsCredentials
from meshproof.lab.cilium.dbg.agent import AgentApi
from meshproof.lab.cilium.dbg.output import to_json
from meshproof.lab.cilium.etcd import EtcdClient
from meshproof.lab.cilium.settings import EtcdSettings, SettingsError, read_settings, split_endpoint


class FileReadError(Exception):
    """A file cannot be read. The message imitates Go's."""


def read_file(root: Path, path: PurePosixPath) -> bytes:
    """Read an absolute path under `root`, the calling pod's root directory. Raises FileReadError."""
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


async def run_kvstore(command: Namespace, root: Path, agent: AgentApi) -> CliReply:
    """Run a `kvstore` subcommand. Like the real one, it logs to stdout.

    Args:
        command: `kvstore ACTION KEY --kvstore etcd --kvstore-opt etcd.config=FILE`; `set` also accepts `--key`.
        root: the calling pod's root directory.
        agent: provides the network namespace and name resolution.
    """
    match command.positionals[1:]:
        case ["set" as action] if key := command.key:
            pass
        case [("get" | "set" | "delete") as action, key]:
            pass
        case [("get" | "set" | "delete"), *_]:
            return error_reply("Error: Please specify a key")
        case _:
            return error_reply("Error: unknown command; expected get, set or delete")
    name, _, config = command.kvstore_opt.partition("=")
    if command.kvstore != "etcd" or name != "etcd.config":
        return error_reply("Error: Unable to setup kvstore: specify --kvstore etcd --kvstore-opt etcd.config=FILE")
    log = f'time={datetime.now(UTC):%FT%T.%fZ} level=info msg="Creating etcd client" subsys=cilium-dbg\n'
    reply = await _execute(action, key, command, root, PurePosixPath(config), agent)
    return replace(reply, out=log + reply.out)


async def _execute(
    action: str, key: str, command: Namespace, root: Path, config: PurePosixPath, agent: AgentApi
) -> CliReply:
    try:
        settings = read_settings(read_file(root, config).decode(errors="replace"))
        _, host, port = split_endpoint(settings.endpoints[0])
        target = EtcdTarget(agent.namespace, host, agent.resolve(host), port)
        client = await EtcdClient.connect(target, read_tls(root, settings))
    except (FileReadError, SettingsError, EtcdError) as error:
        return error_reply(f"Error: Unable to setup kvstore: {error}")
    async with client:
        try:
            if action == "get":
                return await _get(client, key, command)
            await (client.put(key, command.value.encode()) if action == "set" else client.delete(key))
            return CliReply()
        except EtcdError as error:
            return error_reply(f"Error: Unable to {action.replace('get', 'retrieve')} key {key}: {error}")


async def _get(client: EtcdClient, key: str, command: Namespace) -> CliReply:
    if command.recursive:
        rows = (await client.get_prefix(key)).items
        return CliReply(to_json({row.key: {"Data": base64.b64encode(row.value).decode()} for row in rows}))
    row = await client.get(key)
    if row is None:
        return error_reply(f"Error: key {key} is not found")
    return CliReply(f"{row.key} => {row.value.decode(errors='replace')}\n")
