"""Simulate cilium-health: on request, probe the IP of every node with ICMP and HTTP (TCP 4240)."""

import asyncio
import os
import socket
import subprocess
from collections.abc import Iterable
from ipaddress import IPv4Address

from meshproof.lab.cilium.state import NodeEntry, NodeHealth
from meshproof.lab.runtime import netns

PORT = 4240
PROBE_TIMEOUT_S = 3.0
"""A probe's timeout in seconds. It is generous, so that host load is not mistaken for an unreachable node."""

_REQUEST = b"GET /hello HTTP/1.1\r\nHost: health\r\nConnection: close\r\n\r\n"


async def probe(namespace: str, known: Iterable[NodeEntry]) -> tuple[NodeHealth, ...]:
    """Probe the `known` nodes with ICMP and HTTP from a network namespace; sort the results by cluster and name."""
    nodes = sorted(known, key=lambda node: (node.cluster, node.name))
    echoes, responses = await asyncio.gather(
        asyncio.gather(*(_ping(namespace, node.address) for node in nodes)),
        asyncio.gather(*(_probe_http(namespace, node.address) for node in nodes)),
    )
    return tuple(
        NodeHealth(f"{node.cluster}/{node.name}", node.address, echo, response)
        for node, echo, response in zip(nodes, echoes, responses, strict=True)
    )


async def _probe_http(namespace: str, address: IPv4Address) -> str:
    """Request /hello from a node's cilium-health port, and return the error message, or "" on success."""
    loop, request = asyncio.get_running_loop(), f'Get "http://{address}:{PORT}/hello"'
    with netns.open_socket(namespace, socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                await loop.sock_connect(sock, (str(address), PORT))
                await loop.sock_sendall(sock, _REQUEST)
                response = await loop.sock_recv(sock, 256)
        except TimeoutError:
            return f"{request}: dial tcp {address}:{PORT}: i/o timeout"
        except OSError as error:
            return f"{request}: dial tcp {address}:{PORT}: connect: {os.strerror(error.errno or 0).lower()}"
    return "" if b" 200 " in response[:16] else f"{request}: unexpected response"


async def _ping(namespace: str, address: IPv4Address) -> str:
    """Ping `address` once from a network namespace, and return the error message, or "" on success."""
    command = ("ip", "netns", "exec", namespace, "ping", "-qnc1", f"-W{PROBE_TIMEOUT_S:.0f}", str(address))
    ping = await asyncio.create_subprocess_exec(*command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    return "Connection timed out" if await ping.wait() else ""
