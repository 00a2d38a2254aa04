"""Relay TCP connections from the sockets on the host's loopback to the API servers."""

import asyncio
import contextlib
import socket

_CHUNK_BYTES = 1 << 18
_KEEPALIVE = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 20_000),
)
"""A client's own keepalives end at the relay, and would never detect a server that lost power."""


async def listen(listener: socket.socket, host: str, port: int) -> asyncio.Server:
    """Forward each connection on `listener` to `host` and `port`, without terminating TLS."""

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection(host, port, limit=_CHUNK_BYTES)
        except OSError:
            writer.transport.abort()
            return
        for level, option, value in _KEEPALIVE:
            far_writer.get_extra_info("socket").setsockopt(level, option, value)
        try:
            await asyncio.gather(_pass_on(reader, far_writer), _pass_on(far_reader, writer))
        finally:
            for end in (writer, far_writer):
                end.transport.abort()

    return await asyncio.start_server(connected, sock=listener, limit=_CHUNK_BYTES)


async def _pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until EOF. An error aborts the connection."""
    with contextlib.suppress(OSError):
        while data := await reader.read(_CHUNK_BYTES):
            writer.write(data)
            await writer.drain()
        writer.write_eof()
        return
    writer.transport.abort()
