"""Run the API server relays and NetworkPolicy enforcers of a kubeadm lab.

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
from pathlib import Path

from lab.kube.client import ApiClient
from lab.kube.real import relay
from lab.kubeadm import remote_pods
from lab.kubeadm.network_policy import Enforcer
from lab.runtime import netns
from lab.runtime.agents_config import AgentsConfig
from lab.runtime.identities import ADMIN
from lab.topology import API_SERVER_PORT, INTERNET, LabRegion


async def _serve(config: AgentsConfig, listeners: Mapping[LabRegion, Sequence[socket.socket]]) -> None:
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        clients = {region: await stack.enter_async_context(_client(config, region)) for region in listeners}
        enforcers = {region.name: Enforcer(region, client) for region, client in clients.items()}
        for region, client in clients.items():
            for listener in listeners[region]:
                await relay.listen(listener, str(region.nodes[0].public_address), API_SERVER_PORT)
            tasks.create_task(enforcers[region.name].run())
            tasks.create_task(remote_pods.sync(config.topology.plan, region.plan, client, enforcers))


def _client(config: AgentsConfig, region: LabRegion) -> ApiClient:
    access, url = config.cluster(region.name), f"https://127.0.0.1:{API_SERVER_PORT}"
    return ApiClient(url, ca=access.ca, token=access.token(ADMIN), name="network-policy", netns=region.nodes[0].netns)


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
