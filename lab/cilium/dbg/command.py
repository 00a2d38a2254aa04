"""Implement the `cilium-dbg` and `cilium-health` command lines that meshproof uses, on the agent's Unix socket.

A request is one line of JSON, {"argv": ["cilium-dbg", "status", "-o", "json"]}, and so is the reply:
{"code": 0, "out": "...", "err": ""}.
"""

import asyncio
import base64
import json
import logging
import socket
import struct
from argparse import ArgumentParser, Namespace
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path, PurePosixPath
from typing import Protocol

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.connection import BadCertificateError, EtcdError, EtcdTarget
from meshproof.lab.cilium.dbg import output
from meshproof.lab.cilium.dbg.output import to_json
from meshproof.lab.cilium.etcd import EtcdClient
from meshproof.lab.cilium.remote import KvstoreAccess
from meshproof.lab.cilium.settings import FOLDER, SettingsError, read_file, read_settings, read_tls, split_endpoint
from meshproof.lab.cilium.state import AgentState, NodeHealth
from meshproof.lab.runtime.kernel import KernelError

log = logging.getLogger(__name__)

SOCKET = "var/run/cilium/cilium.sock"
"""The path of the agent's socket, relative to the node's host tree."""

_MAX_REQUEST_BYTES = 1 << 20

_RENDERERS: Mapping[str, Callable[[AgentState], str]] = {
    "status": output.status,
    "node list": output.nodes,
    "bpf ipcache list": output.ipcache,
    "identity list": output.identities,
    "endpoint list": output.endpoints,
    "service list": output.services,
    "metrics list": output.metrics,
    "config get CTMapEntriesTimeoutTCP": partial(output.timeout, "bpf-ct-timeout-regular-tcp"),
    "config get CTMapEntriesTimeoutSVCTCP": partial(output.timeout, "bpf-ct-timeout-service-tcp"),
}

_PARSER = ArgumentParser(add_help=False, allow_abbrev=False)
_PARSER.add_argument("positionals", nargs="*")
_PARSER.add_argument("--recursive", action="store_true")
for _option in ("--output -o", "--match-pattern -p", "--kvstore", "--kvstore-opt", "--key", "--value"):
    _PARSER.add_argument(*_option.split(), nargs="?", default="")


@dataclass(frozen=True)
class CliRequest:
    """The command line and process ID of a `cilium-dbg` or `cilium-health` invocation."""

    argv: tuple[str, ...]
    pid: int


@dataclass(frozen=True)
class CliReply:
    """The stdout, stderr and exit code for a `cilium-dbg` or `cilium-health` invocation."""

    out: str = ""
    err: str = ""
    code: int = 0


def error_reply(text: str, code: int = 1) -> CliReply:
    """Return a reply that only prints an error."""
    return CliReply(err=text.rstrip("\n") + "\n", code=code)


async def serve(path: Path, handler: Callable[[CliRequest], Awaitable[CliReply]]) -> None:
    """Answer `cilium-dbg` requests on the Unix socket `path` until cancelled, then remove the socket."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)

    async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, ValueError):
            argv = _argv(await reader.readline())
            try:
                reply = await handler(CliRequest(argv, _peer_pid(writer)))
            except Exception:  # a bug in one command must not stop the server
                log.exception("command %s failed", argv)
                reply = error_reply("Error: internal agent error")
            writer.write(json.dumps(asdict(reply)).encode() + b"\n")
            await writer.drain()
        writer.close()

    server = await asyncio.start_unix_server(handle_connection, path, limit=_MAX_REQUEST_BYTES)
    path.chmod(0o600)
    try:
        async with server:
            await server.serve_forever()
    finally:
        path.unlink(missing_ok=True)


def _argv(line: bytes) -> tuple[str, ...]:
    argv: Sequence[object] = json.loads(line)["argv"]
    return tuple(map(str, argv))


def _peer_pid(writer: asyncio.StreamWriter) -> int:
    sock: socket.socket = writer.get_extra_info("socket")
    pid, _, _ = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i")))
    return int(pid)


class AgentApi(Protocol):
    """A running Cilium agent."""

    @property
    def namespace(self) -> str | None:
        """The network namespace to connect from, or None for the current one."""
        ...

    def resolve(self, host: str) -> tuple[IPv4Address, ...]:
        """Resolve a host name as the agent's pod would. An unknown name has no addresses."""
        ...

    def access(self, name: str) -> KvstoreAccess:
        """Read the current endpoint and credentials of a remote cluster. Raises EtcdError."""
        ...

    async def probe(self) -> tuple[NodeHealth, ...]:
        """Probe every known node with ICMP and HTTP and return the results; none if health checking is disabled."""
        ...

    async def state(self, *, maps: bool = False) -> AgentState:
        """Return a snapshot of the agent's state. With `maps`, include the ipcache and the conntrack entry count."""
        ...


async def run_command(request: CliRequest, agent: AgentApi) -> CliReply:
    """Run a `cilium-dbg` or `cilium-health` command against the agent. The `--output` option is ignored."""
    program, *arguments = request.argv
    command, _ = _PARSER.parse_known_intermixed_args(arguments)
    name = " ".join(command.positionals)
    if program == "cilium-health":
        report = await agent.probe()
        return CliReply(output.health(report)) if report else error_reply("Error: Cannot get status: no probe has run")
    if name.startswith("kvstore"):
        return await run_kvstore(command, Path(f"/proc/{request.pid}/root"), agent)
    if name == "troubleshoot clustermesh":
        return await troubleshoot(agent)
    if name == "bpf tunnel list":  # removed in 1.18, so `bpf` gets the options
        return error_reply("Error: unknown shorthand flag: 'o' in -o\nUsage:\n  cilium-dbg bpf [command]")
    if name not in _RENDERERS:
        return error_reply(
            f'Error: unknown command "{name}"; the lab\'s {program} has {", ".join(_RENDERERS)}, kvstore'
        )
    try:
        return CliReply(_RENDERERS[name](await agent.state(maps=name.startswith(("bpf", "metrics")))))
    except KernelError as error:
        return error_reply(f"Error: cannot read the BPF maps: {error}")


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
    reply = await _execute_kvstore(action, key, command, root, PurePosixPath(config), agent)
    return replace(reply, out=log + reply.out)


async def _execute_kvstore(
    action: str, key: str, command: Namespace, root: Path, config: PurePosixPath, agent: AgentApi
) -> CliReply:
    try:
        settings = read_settings(read_file(root, config).decode(errors="replace"))
        _, host, port = split_endpoint(settings.endpoints[0])
        target = EtcdTarget(agent.namespace, host, agent.resolve(host), port)
        client = await EtcdClient.connect(target, read_tls(root, settings))
    except (SettingsError, EtcdError) as error:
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


async def troubleshoot(agent: AgentApi) -> CliReply:
    """Run `troubleshoot clustermesh`: test a new connection to each remote kvstore. Exits with 0 even on failure."""
    names = [remote.name for remote in (await agent.state()).remotes]
    sections = await asyncio.gather(*(_troubleshoot_cluster(agent, name) for name in names))
    return CliReply(f"Found {len(names)} cluster configurations\n" + "".join(sections))


async def _troubleshoot_cluster(agent: AgentApi, name: str) -> str:
    head = f'\nCluster "{name}":\n📄 Configuration path: {FOLDER / name}\n'
    try:
        access = agent.access(name)
    except EtcdError as error:
        return f"{head}❌ Cannot parse etcd configuration: {error}\n"
    head += f"\n🔌 Endpoints:\n   - https://{access.target}\n"
    try:
        async with await EtcdClient.connect(access.target, access.tls) as client:
            await client.get(keys.HEARTBEAT)
    except BadCertificateError as error:
        rejected = access.tls.certificate and "alert" in str(error).lower()
        reason = "client certificate is not signed by any acceptable CA" if rejected else error
        step, result = f"TLS connection to {access.target}: {reason}", "establish connection"
    except EtcdError as error:
        step, result = f"TCP connection to {access.target}: {error}", "retrieve key from etcd"
    else:
        return f"{head}\n⚙️ Etcd client:\n   ✅ Etcd connection successfully established\n"
    client_section = f"⚙️ Etcd client:\n   ❌ Failed to {result}: context deadline exceeded\n"
    return f"{head}     ❌ Cannot establish {step}\n\n{client_section}"
