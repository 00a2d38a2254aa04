"""Run the API server relays of a kubeadm lab, and its simulated CNI or NetworkPolicy enforcers.

Usage: `python -m meshproof.lab.kubeadm.agents FOLDER FD...`, with one listener on the host's loopback per region.
Connections are relayed from the administrator's address through the internet gateway and security group.
"""

import asyncio
import contextlib
import logging
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from meshproof.lab.kube.client import ApiClient
from meshproof.lab.kubeadm import mesh
from meshproof.lab.kubeadm.network_policy import Enforcer, name_pod_namespaces, sync_remote_pods
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.identities import ADMIN, ApiIdentity, ClusterPki
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.topology import API_SERVER_PORT, INTERNET, LabRegion, LabTopology
from meshproof.model.cni import Cni

_CHUNK_BYTES = 1 << 18
_KEEPALIVE = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 20_000),
)
"""The keepalive options toward the server. A client's own end at the relay, and would never detect a power loss."""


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
    """Copy bytes from `reader` to `writer` until EOF. An error aborts the writer's connection."""
    with contextlib.suppress(OSError):
        while data := await reader.read(_CHUNK_BYTES):
            writer.write(data)
            await writer.drain()
        writer.write_eof()
        return
    writer.transport.abort()


async def _serve(
    folder: LabFolder, topology: LabTopology, listeners: Mapping[LabRegion, Sequence[socket.socket]]
) -> None:
    for region, sockets in listeners.items():
        for listener in sockets:
            await listen(listener, str(region.nodes[0].public_address), API_SERVER_PORT)
    if topology.simulated_cni:
        await mesh.run(topology, partial(_client, folder))
    elif topology.cni is Cni.NATIVE:
        await _enforce_policy(folder, topology)
    else:
        await name_pod_namespaces(topology)


async def _enforce_policy(folder: LabFolder, topology: LabTopology) -> None:
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        regions = topology.regions
        clients = {region: await stack.enter_async_context(_client(folder, region, ADMIN)) for region in regions}
        enforcers = {region.name: Enforcer(region, client) for region, client in clients.items()}
        for region, client in clients.items():
            tasks.create_task(enforcers[region.name].run())
            tasks.create_task(sync_remote_pods(topology.plan, region.plan, client, enforcers))


def _client(folder: LabFolder, region: LabRegion, identity: ApiIdentity) -> ApiClient:
    pki, url = ClusterPki(folder.pki / region.name), f"https://127.0.0.1:{API_SERVER_PORT}"
    name = identity.user.rpartition(":")[2]
    return ApiClient(url, ca=pki.ca, token=pki.token(identity), name=name, netns=region.nodes[0].netns)


def main() -> None:
    """Run the API server relays, and the simulated CNI or NetworkPolicy enforcers, until the lab stops."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    folder = LabFolder(Path(sys.argv[1]))
    topology = folder.topology()
    listeners = {
        region: (socket.socket(fileno=int(fd)), socket.create_server(("127.0.0.1", API_SERVER_PORT + region.index)))
        for region, fd in zip(topology.regions, sys.argv[2:], strict=True)
    }
    with netns.inside(INTERNET):
        asyncio.run(_serve(folder, topology, listeners))


if __name__ == "__main__":
    main()
