"""Implement `cilium-dbg kvstore get|set|delete` against a real etcd."""

from __future__ import annotations

import base64
from pathlib import Path, PurePosixPath

from lab.cilium.api import Reply, failure
from lab.cilium.connection import EtcdError, Target, Tls
from lab.cilium.dbg.agent import Agent
from lab.cilium.dbg.commandline import CommandLine
from lab.cilium.dbg.forms import to_json
from lab.cilium.etcd import EtcdClient, KeyValue
from lab.cilium.settings import EtcdSettings, SettingsError, read_settings, split_endpoint


class FileMissingError(Exception):
    """A file cannot be read. The message imitates Go's."""


def read_file(root: Path, path: PurePosixPath) -> bytes:
    """Read an absolute path under `root`, the calling pod's root directory. Raises FileReadError."""
    try:
        return (root / path.relative_to("/")).read_bytes()
    except (OSError, ValueError) as error:
        reason = (getattr(error, "strerror", None) or "not an absolute path").lower()
        raise FileMissingError(f"open {path}: {reason}") from error


def read_tls(root: Path, settings: EtcdSettings) -> Tls:
    """Read the certificates and key that an etcd configuration references. Raises FileReadError."""
    ca, certificate, key = (
        read_file(root, path) if path else b"" for path in (settings.ca, settings.certificate, settings.key)
    )
    return Tls(ca, certificate, key)


async def kvstore(command: CommandLine, root: Path, agent: Agent) -> Reply:
    """Run a `kvstore` subcommand.

    Args:
        command: `kvstore ACTION KEY --kvstore etcd --kvstore-opt etcd.config=FILE`; `set` also accepts `--key`.
        root: the calling pod's root directory.
        agent: provides the network namespace and name resolution.
    """
    match command.words[1:]:
        case ["set" as action] if key := command.options.get("key", ""):
            pass
        case [("get" | "set" | "delete") as action, key]:
            pass
        case [("get" | "set" | "delete"), *_]:
            return failure("Error: Please specify a key")
        case _:
            return failure("Error: unknown command; expected get, set or delete")
    name, _, config = command.options.get("kvstore-opt", "").partition("=")
    if command.options.get("kvstore") != "etcd" or name != "etcd.config":
        return failure("Error: Unable to setup kvstore: specify --kvstore etcd --kvstore-opt etcd.config=FILE")
    try:
        settings = read_settings(read_file(root, PurePosixPath(config)).decode(errors="replace"))
        _, host, port = split_endpoint(settings.endpoints[0])
        target = Target(agent.namespace, host, agent.resolve(host), port)
        client = await EtcdClient.connect(target, read_tls(root, settings))
    except (FileMissingError, SettingsError, EtcdError) as error:
        return failure(f"Error: Unable to setup kvstore: {error}")
    async with client:
        try:
            return await _ACTIONS[action](client, key, command)
        except EtcdError as error:
            return failure(f"Error: {_VERBS[action]} key {key}: {error}")


async def _get(client: EtcdClient, key: str, command: CommandLine) -> Reply:
    if command.has("recursive"):
        rows = (await client.get_prefix(key)).items
        if command.output == "json":
            return Reply(to_json({row.key: _entry(row) for row in rows}))
        return Reply("".join(f"{row.key} => {_text(row.value)}\n" for row in rows))
    row = await client.get(key)
    if row is None:
        return failure(f"Error: key {key} is not found")
    return Reply(to_json(_text(row.value)) if command.output == "json" else f"{row.key} => {_text(row.value)}\n")


async def _set(client: EtcdClient, key: str, command: CommandLine) -> Reply:
    if "value" not in command.options:
        return failure("Error: Please specify a value with --value")
    await client.put(key, command.options["value"].encode())
    return Reply()


async def _delete(client: EtcdClient, key: str, command: CommandLine) -> Reply:
    if command.has("recursive"):
        await client.delete_prefix(key)
    else:
        await client.delete(key)
    return Reply()


_ACTIONS = {"get": _get, "set": _set, "delete": _delete}
_VERBS = {"get": "Unable to retrieve", "set": "Unable to set", "delete": "Unable to delete"}


def _entry(row: KeyValue) -> dict[str, object]:
    return {"Data": base64.b64encode(row.value).decode(), "ModRevision": row.revision, "LeaseID": row.lease}


def _text(value: bytes) -> str:
    return value.decode(errors="replace")
