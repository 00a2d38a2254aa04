"""Add a round-trip time between the runner and an API server, with a TCP relay.

Unlike netem, it needs no kernel module. It delays the handshake and the data, but does not model congestion control.
"""

import asyncio
from contextlib import suppress
from datetime import timedelta
from functools import partial

ROUND_TRIP = timedelta(milliseconds=80)

_CONNECTIONS: set[object] = set()
"""The tasks of open connections. asyncio keeps no reference to that of a half-closed one."""


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float, earliest: float) -> None:
    """Copy data from `reader` to `writer`, each chunk `delay` seconds late, without adding up the delays.

    Data that arrives before `earliest`, a time on the event loop's clock, is treated as if it arrived then.
    """
    loop = asyncio.get_running_loop()
    in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def receive() -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 18):
                in_flight.put_nowait((max(loop.time(), earliest) + delay, data))
        in_flight.put_nowait((max(loop.time(), earliest) + delay, b""))

    async def deliver() -> None:
        while True:
            due, data = await in_flight.get()
            await asyncio.sleep(due - loop.time())
            if not data:
                writer.write_eof()
                return
            writer.write(data)
            await writer.drain()

    await asyncio.gather(receive(), deliver(), return_exceptions=True)


async def _relay(
    host: str, port: int, round_trip: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    # A remote client could not send before its handshake completes.
    established = asyncio.get_running_loop().time() + round_trip
    writers = [writer]
    task = asyncio.current_task()
    _CONNECTIONS.add(task)
    try:
        with suppress(OSError, asyncio.CancelledError):
            server_reader, server_writer = await asyncio.open_connection(host, port)
            writers.append(server_writer)
            await asyncio.gather(
                _forward(reader, server_writer, round_trip / 2, established),
                _forward(server_reader, writer, round_trip / 2, established),
            )
    finally:
        _CONNECTIONS.discard(task)
        for stream in writers:
            stream.close()


async def start_relay(host: str, port: int, target_port: int, round_trip: timedelta = ROUND_TRIP) -> asyncio.Server:
    """Start a TCP relay from `port` to `target_port` of the same host that adds a delay of `round_trip`."""
    return await asyncio.start_server(partial(_relay, host, target_port, round_trip.total_seconds()), host, port)
