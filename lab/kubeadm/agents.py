"""Run the API server relays of a kubeadm lab, and its simulated CNI or NetworkPolicy enforcers.

Usage: `python -m meshproof.lab.kubeadm.agents FOLDER FD...`, with one listener on the host's loopback per region.
Connections are relayed from the administrator's address through the internet gateway and security group.
"""

import asyncio
import logging
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from meshproof.lab.kube.client import ApiClient
from meshproof.lab.kubeadm import mesh, relay, remote_pods
from meshproof.lab.kubeadm.network_policy import Enforcer, name_pod_namespaces
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.identities import ADMIN, ApiIdentity, ClusterPki
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.topology import API_SERVER_PORT, INTERNET, LabRegion, LabTopology
from meshproof.model.plan import Cni


async def _serve(
    folder: LabFolder, topology: LabTopology, listeners: Mapping[LabRegion, Sequence[socket.socket]]
) -> None:
    for region, sockets in listeners.items():
        for listener in sockets:
            await relay.listen(listener, str(region.nodes[0].public_address), API_SERVER_PORT)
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
            tasks.create_task(remote_pods.sync(topology.plan, region.plan, client, enforcers))


def _client(folder: LabFolder, region: LabRegion, identity: ApiIdentity) -> ApiClient:
    pki, url = ClusterPki(folder.pki / region.name), f"https://127.0.0.1:{API_SERVER_PORT}"
    name = identity.user.rpartition(":")[2]
    return ApiClient(url, ca=pki.ca, token=pki.token(identity), name=name, netns=region.nodes[0].netns)


def main() -> None:
    """Run until the lab stops."""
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
