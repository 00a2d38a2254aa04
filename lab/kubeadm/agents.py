"""Run the API server relays of a kubeadm lab, and its simulated CNI or NetworkPolicy enforcers.

Usage: `python -m lab.kubeadm.agents CONFIG.json FD...`, with one listener on the host's loopback per region.
Connections are relayed from the administrator's address through the internet gateway and security group.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from lab.kube.client import ApiClient
from lab.kube.real import relay
from lab.kubeadm import mesh, remote_pods
from lab.kubeadm.network_policy import Enforcer
from lab.runtime import netns
from lab.runtime.agents_config import AgentsConfig
from lab.runtime.identities import ADMIN, ApiIdentity
from lab.topology import API_SERVER_PORT, INTERNET, LabRegion


async def _serve(config: AgentsConfig, listeners: Mapping[LabRegion, Sequence[socket.socket]]) -> None:
    for region, sockets in listeners.items():
        for listener in sockets:
            await relay.listen(listener, str(region.nodes[0].public_address), API_SERVER_PORT)
    if config.topology.simulated_cni:
        await mesh.run(config.topology, partial(_client, config))
    else:
        await _enforce_policy(config)


async def _enforce_policy(config: AgentsConfig) -> None:
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        regions = config.topology.regions
        clients = {region: await stack.enter_async_context(_client(config, region, ADMIN)) for region in regions}
        enforcers = {region.name: Enforcer(region, client) for region, client in clients.items()}
        for region, client in clients.items():
            tasks.create_task(enforcers[region.name].run())
            tasks.create_task(remote_pods.sync(config.topology.plan, region.plan, client, enforcers))


def _client(config: AgentsConfig, region: LabRegion, identity: ApiIdentity) -> ApiClient:
    access, url = config.cluster(region.name), f"https://127.0.0.1:{API_SERVER_PORT}"
    name = identity.user.rpartition(":")[2]
    return ApiClient(url, ca=access.ca, token=access.token(identity), name=name, netns=region.nodes[0].netns)


def main() -> None:
    """Run until the lab stops."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    config = AgentsConfig.from_json(json.loads(Path(sys.argv[1]).read_text()))
    listeners = {
        region: (socket.socket(fileno=int(fd)), socket.create_server(("127.0.0.1", API_SERVER_PORT + region.index)))
        for region, fd in zip(config.topology.regions, sys.argv[2:], strict=True)
    }
    with netns.inside(INTERNET):
        asyncio.run(_serve(config, listeners))


if __name__ == "__main__":
    main()
