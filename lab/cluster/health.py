"""Serve the HTTP health endpoints of Felix, Typha and Cilium's agent in a node's network namespace."""

import asyncio
import contextlib
import logging
from collections.abc import Callable

from meshproof.lab.runtime import netns

log = logging.getLogger(__name__)

BIND_RETRY_S = 0.1
REQUEST_TIMEOUT_S = 3.0


async def serve_health(namespace: str, address: str, port: int, is_ready: Callable[[], bool]) -> None:
    """Serve an HTTP health endpoint until cancelled: status 200 while `is_ready` returns True, otherwise 503.

    Binding in the network namespace `namespace` is retried, because a terminating daemon may still hold the port.
    """

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):  # an idle client must not keep the server from closing
                await reader.readuntil(b"\r\n\r\n")
            status = "200 OK" if is_ready() else "503 Service Unavailable"
            writer.write(f"HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
        writer.close()

    while True:
        try:
            listener = netns.listening_socket(namespace, address, port)
        except OSError as error:
            log.debug("%s: cannot bind %s:%d: %s", namespace, address, port, error)
            await asyncio.sleep(BIND_RETRY_S)
            continue
        async with await asyncio.start_server(respond, sock=listener) as server:
            await server.serve_forever()
