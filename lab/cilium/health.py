"""Simulate cilium-health: probe the node IP and health endpoint of every node with ICMP and HTTP (TCP 4240).

Probes run once a minute, and on demand if the last report is stale.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import IPv4Address

from lab.cilium.state import AddressHealth, HealthReport, NodeEntry, NodeHealthEntry, PathHealth
from lab.runtime import netns

PORT = 4240
INTERVAL_S = 60.0
MAX_AGE_S = 1.0
PROBE_TIMEOUT_S = 3.0
"""Generous, so that host load is not mistaken for an unreachable node."""

_RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
_REQUEST = b"GET /hello HTTP/1.1\r\nHost: health\r\nConnection: close\r\n\r\n"
_CONCURRENCY = 32
_ECHO_REQUEST, _ECHO_REPLY = 8, 0


class HealthProber:
    """The health responder and prober of one node.

    Args:
        namespace: the node's network namespace.
        name: "CLUSTER/NODE".
        nodes: returns all currently known nodes, including this one.
    """

    def __init__(self, namespace: str, name: str, nodes: Callable[[], Sequence[NodeEntry]]) -> None:
        self._namespace = namespace
        self._name = name
        self._nodes = nodes
        self._report: HealthReport | None = None
        self._probe_lock = asyncio.Lock()

    @property
    def last(self) -> HealthReport | None:
        """The latest report, or None before the first probe."""
        return self._report

    async def run(self) -> None:
        """Serve probes and probe periodically until cancelled."""
        listener = netns.open_socket(self._namespace, socket.AF_INET, socket.SOCK_STREAM)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("0.0.0.0", PORT))  # noqa: S104 - inside the node's network namespace
        server = await asyncio.start_server(_respond, sock=listener)
        async with server:
            while True:
                await asyncio.sleep(INTERVAL_S)
                await self.probe()

    async def probe(self) -> HealthReport:
        """Return a report that is at most one second old. Concurrent callers share one round of probes."""
        async with self._probe_lock:
            if self._report is None or (datetime.now(UTC) - self._report.timestamp).total_seconds() > MAX_AGE_S:
                self._report = await self._probe_all()
            return self._report

    async def _probe_all(self) -> HealthReport:
        nodes = sorted(self._nodes(), key=lambda node: (node.cluster, node.name))
        addresses = [address for node in nodes for address in (node.address, node.health) if address is not None]
        limit = asyncio.Semaphore(_CONCURRENCY)

        async def probe_http(address: IPv4Address) -> PathHealth:
            async with limit:
                return await self._probe_http(address)

        echoes, responses = await asyncio.gather(
            ping(self._namespace, addresses), asyncio.gather(*map(probe_http, addresses))
        )
        by_address = {
            address: AddressHealth(address, echo, response)
            for address, echo, response in zip(addresses, echoes, responses, strict=True)
        }
        health = tuple(
            NodeHealthEntry(
                f"{node.cluster}/{node.name}",
                by_address[node.address],
                by_address[node.health] if node.health is not None else None,
            )
            for node in nodes
        )
        return HealthReport(self._name, health, datetime.now(UTC), INTERVAL_S)

    async def _probe_http(self, address: IPv4Address) -> PathHealth:
        loop = asyncio.get_running_loop()
        started = time.monotonic_ns()
        with netns.open_socket(self._namespace, socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
            try:
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    await loop.sock_connect(sock, (str(address), PORT))
                    await loop.sock_sendall(sock, _REQUEST)
                    response = await loop.sock_recv(sock, 256)
            except TimeoutError:
                return _failed_probe(f'Get "http://{address}:{PORT}/hello": dial tcp {address}:{PORT}: i/o timeout')
            except OSError as error:
                reason = os.strerror(error.errno or 0).lower()
                return _failed_probe(
                    f'Get "http://{address}:{PORT}/hello": dial tcp {address}:{PORT}: connect: {reason}'
                )
        if b" 200 " not in response[:16]:
            return _failed_probe(f'Get "http://{address}:{PORT}/hello": unexpected response')
        return PathHealth("", time.monotonic_ns() - started, datetime.now(UTC))


def _failed_probe(reason: str) -> PathHealth:
    return PathHealth(reason, 0, datetime.now(UTC))


async def _respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError, TimeoutError):
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            await reader.readline()
        writer.write(_RESPONSE)
        await writer.drain()
    writer.close()


async def ping(namespace: str, addresses: Sequence[IPv4Address]) -> list[PathHealth]:
    """Send one ICMP echo request to each address from a single raw socket, and return the results in order."""
    loop = asyncio.get_running_loop()
    try:
        sock = netns.open_socket(namespace, socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMP)
    except OSError as error:
        return [_failed_probe(f"cannot open an ICMP socket: {error}") for _ in addresses]
    echo_id = os.urandom(2)
    sent: dict[int, int] = {}
    results: dict[int, PathHealth] = {}
    done = asyncio.Event()

    def read_replies() -> None:
        with suppress(BlockingIOError):
            while True:
                packet = sock.recv(256)
                header = packet[(packet[0] & 15) * 4 :][:8]
                if len(header) < 8 or header[0] != _ECHO_REPLY or header[4:6] != echo_id:
                    continue
                index = int.from_bytes(header[6:8], "big")
                if index in sent and index not in results:
                    results[index] = PathHealth("", time.monotonic_ns() - sent[index], datetime.now(UTC))
                    if len(results) == len(addresses):
                        done.set()

    with sock:
        loop.add_reader(sock, read_replies)
        try:
            for index, address in enumerate(addresses):
                sent[index] = time.monotonic_ns()
                try:
                    sock.sendto(_echo(echo_id, index), (str(address), 0))
                except OSError as error:
                    results[index] = _failed_probe(f"write ip {address}: {os.strerror(error.errno or 0).lower()}")
            if len(results) < len(addresses):
                with suppress(TimeoutError):
                    async with asyncio.timeout(PROBE_TIMEOUT_S):
                        await done.wait()
        finally:
            loop.remove_reader(sock)
    return [results.get(index) or _failed_probe("Connection timed out") for index in range(len(addresses))]


def _echo(echo_id: bytes, index: int) -> bytes:
    rest = echo_id + struct.pack("!H", index)
    return struct.pack("!BBH", _ECHO_REQUEST, 0, checksum(struct.pack("!BBH", _ECHO_REQUEST, 0, 0) + rest)) + rest


def checksum(data: bytes) -> int:
    """Return the Internet checksum (RFC 1071) of an even number of bytes."""
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
