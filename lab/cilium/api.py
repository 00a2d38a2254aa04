"""Serve `cilium-dbg` requests on the agent's Unix socket, one per connection.

A request is one line of JSON, {"argv": ["cilium-dbg", "status", "-o", "json"]}, and so is the reply:
{"code": 0, "out": "...", "err": ""}.
"""

import asyncio
import json
import logging
import socket
import struct
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

log = logging.getLogger(__name__)

SOCKET = "var/run/cilium/cilium.sock"
"""Relative to the node's host tree."""

_MAX_REQUEST_BYTES = 1 << 20


@dataclass(frozen=True)
class CliRequest:
    """The client's command line and process ID."""

    argv: tuple[str, ...]
    pid: int


@dataclass(frozen=True)
class CliReply:
    """The client's stdout, stderr and exit code."""

    out: str = ""
    err: str = ""
    code: int = 0


def error_reply(text: str, code: int = 1) -> CliReply:
    """Return a reply that only prints an error."""
    return CliReply(err=text.rstrip("\n") + "\n", code=code)


async def serve(path: Path, handler: Callable[[CliRequest], Awaitable[CliReply]]) -> None:
    """Serve until cancelled, then remove the socket."""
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
