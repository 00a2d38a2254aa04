"""Add a round-trip time between the runner and a lab's API servers, with a TCP relay on loopback.

Unlike netem, it needs no kernel module. It delays the handshake and the data, but does not model congestion control.
"""

import asyncio
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import yaml

ROUND_TRIP = timedelta(milliseconds=80)

_CONNECTIONS: set[object] = set()
"""asyncio keeps no reference to the task of a half-closed connection."""


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float, earliest: float) -> None:
    """Copy one direction. Reading continues during the delay, so that delays do not add up."""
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


@contextmanager
def delayed_environment(environment: Path, round_trip: timedelta = ROUND_TRIP) -> Iterator[Path]:
    """Yield a copy of a running lab's environment file in which the API servers are `round_trip` away."""
    document = yaml.safe_load(environment.read_text())
    kubeconfig = yaml.safe_load(Path(document["kubeconfig"]).read_text())
    with asyncio.Runner() as runner, tempfile.TemporaryDirectory(prefix="meshproof-relay-") as scratch:
        servers = []
        for entry in kubeconfig["clusters"]:
            url = urlsplit(entry["cluster"]["server"])
            relay = partial(_relay, url.hostname, url.port, round_trip.total_seconds())
            servers.append(runner.run(asyncio.start_server(relay, "127.0.0.1", 0)))
            entry["cluster"]["server"] = f"https://127.0.0.1:{servers[-1].sockets[0].getsockname()[1]}"
        document["kubeconfig"] = f"{scratch}/kubeconfig"
        Path(document["kubeconfig"]).write_text(yaml.safe_dump(kubeconfig))
        copy = Path(scratch, environment.name)
        copy.write_text(yaml.safe_dump(document))
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, name="relay")
        thread.start()
        try:
            yield copy
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            for server in servers:
                server.close()
