"""Run the simulated kubelets, controllers, CNI, kube-proxy and DNS controllers of all lab clusters.

Usage: `python -m lab.boot.agents CONFIG.json` (see `AgentsConfig`). The components share a process to save memory. Each
has its own identity and communicates only through the Kubernetes API.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from urllib.parse import urlsplit

from lab.boot import images
from lab.cluster.global_services import RemoteEndpointMap
from lab.cluster.mesh import CniMesh
from lab.cluster.profiles import profile_of
from lab.cluster.proxy import ServiceProxy
from lab.dns.controller import CorefileSync, RecursorController
from lab.kube.client import CONFIG_MAPS, ENDPOINT_SLICES, SERVICES, ApiClient, Reflector
from lab.kube.controllers.run import run_controllers
from lab.kube.kubelet.node import AgentCluster, AgentNode, Images, run_node_agents
from lab.kube.kubelet.volumes import Dns
from lab.network.resolver import RESOLV_CONF
from lab.runtime.agents_config import AgentsConfig, ClusterAccess, fabric_ready, host_tree
from lab.runtime.host import coredns_program
from lab.runtime.identities import CONTROLLER_MANAGER, KUBE_PROXY, NODE_AGENT, ApiIdentity
from lab.runtime.paths import RUNTIME_DIR
from lab.runtime.polling import wait_until
from lab.topology import LabRegion


class Agents:
    """The simulated components of all clusters, except the API servers."""

    def __init__(self, config: AgentsConfig) -> None:
        self._config = config
        self._fabric_ready = asyncio.Event()

    async def run(self) -> None:
        """Run until cancelled or until a component fails; a partial lab would produce wrong verdicts."""
        regions = self._config.topology.regions
        async with AsyncExitStack() as clients, asyncio.TaskGroup() as tasks:
            tasks.create_task(self._await_fabric())
            module = profile_of(self._config.topology).mesh
            mesh_clients = {}
            for region in regions:
                access = self._config.cluster(region.name)
                await _await_server(access.server)
                for identity in module.IDENTITIES:
                    mesh_clients[region.name, identity] = await clients.enter_async_context(_client(access, identity))
            mesh = module.create(self._config.topology, mesh_clients, self._fabric_ready)
            tasks.create_task(mesh.run())
            tasks.create_task(self._run_kubelets([self._agent_cluster(region, mesh) for region in regions]))
            # Let the CNI start first: its BGP sessions and kvstore connections are on the critical path.
            await mesh.synced()
            for region in regions:
                access = self._config.cluster(region.name)
                proxy_client = await clients.enter_async_context(_client(access, KUBE_PROXY))
                self._start_services(tasks, proxy_client, region, mesh.remote_endpoints)
                token = access.token(CONTROLLER_MANAGER)
                tasks.create_task(run_controllers(access.server, ca=access.ca, token=token, host_tree=host_tree))

    async def _run_kubelets(self, clusters: list[AgentCluster]) -> None:
        # hostNetwork pods need the nodes' network namespaces.
        await self._fabric_ready.wait()
        for node in self._config.topology.nodes:
            resolver = host_tree(node.name) / "etc/resolv.conf"
            resolver.parent.mkdir(parents=True, exist_ok=True)
            resolver.write_text(RESOLV_CONF)
        image_catalog = Images(images.container_argv, images.container_programs, Path(images.python_interpreter()))
        await run_node_agents(clusters, images=image_catalog, folder=RUNTIME_DIR / "pods")

    def _agent_cluster(self, region: LabRegion, mesh: CniMesh) -> AgentCluster:
        access = self._config.cluster(region.name)
        nodes = tuple(
            AgentNode(node.name, node.address, node.netns, self._config.kubelet_port(node.name), host_tree(node.name))
            for node in region.nodes
        )
        return AgentCluster(
            region=region.name,
            server=access.server,
            ca=access.ca,
            token=access.token(NODE_AGENT),
            certificate=access.kubelet_certificate,
            key=access.kubelet_key,
            network=mesh.network(region.name),
            dns=Dns(str(region.plan.dns_address)),
            nodes=nodes,
        )

    def _start_services(
        self, tasks: asyncio.TaskGroup, client: ApiClient, region: LabRegion, remote_endpoints: RemoteEndpointMap
    ) -> None:
        """Start kube-proxy and the DNS controller, which share their watches."""
        services, slices = Reflector(client, SERVICES), Reflector(client, ENDPOINT_SLICES)
        config_maps = Reflector(client, CONFIG_MAPS, namespace="kube-system")
        nodes = [node.netns for node in region.nodes]
        proxy = ServiceProxy(services, slices, nodes, region.plan.pod_cidr, remote_endpoints)
        names = [node.name for node in region.nodes]
        dns = (
            CorefileSync(config_maps, names)
            if coredns_program()
            else RecursorController(services, slices, config_maps, names, region.plan.dns_address)
        )
        for reflector in (services, slices, config_maps):
            tasks.create_task(reflector.run())
        tasks.create_task(proxy.run(self._fabric_ready))
        tasks.create_task(dns.run())

    async def _await_fabric(self) -> None:
        await fabric_ready()
        self._fabric_ready.set()


def _client(access: ClusterAccess, identity: ApiIdentity) -> ApiClient:
    return ApiClient(access.server, ca=access.ca, token=access.token(identity), name=identity.user.rsplit(":", 1)[-1])


async def _await_server(url: str) -> None:
    """Poll until the port accepts connections, which is faster than the API clients' backoff."""
    server = urlsplit(url)

    async def is_listening() -> bool:
        try:
            _, writer = await asyncio.open_connection(server.hostname, server.port)
        except OSError:
            return False
        writer.close()
        return True

    await wait_until(is_listening, f"the API server at {url}")


def main() -> None:
    """Run the agents configured in the file given as the first argument."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    config = AgentsConfig.from_json(json.loads(Path(sys.argv[1]).read_text()))
    asyncio.run(Agents(config).run())


if __name__ == "__main__":
    main()
