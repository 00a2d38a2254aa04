"""Run the simulated Cilium of all clusters. Each node's agent starts and stops together with its pod.

- An agent runs while the "cilium-agent" container of its node's `k8s-app=cilium` pod runs. It takes its version from
  the image tag, resolves only the pod's hostAliases, and reads kube-system/cilium-config once at start-up.
- The pod mounts two directories of the node's host tree: /var/lib/cilium/clustermesh (see `settings`) and
  /var/run/cilium, which contains the agent's socket (see `dbg.command`).
- It needs list and watch permissions on the resources in `watch`, and full access to CiliumEndpoints and
  CiliumIdentities.
- It expects its CiliumNode to have an InternalIP, a CiliumInternalIP and one pod CIDR.

The operator validates pod CIDRs, and reports in `status.ipam.operator-status`.
The lab creates the CiliumNodes with their pod CIDRs, so nothing is allocated here.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium.clustermesh_apiserver import KvstoreSyncer
from meshproof.lab.cilium.cni import CiliumPodNetwork
from meshproof.lab.cilium.datapath import KernelDatapath
from meshproof.lab.cilium.endpoints import IdentityAllocator
from meshproof.lab.cilium.lifecycle import CONTAINER, AgentInstance, NodeContext
from meshproof.lab.cilium.load_balancer import LoadBalancer, RemoteEndpointMap
from meshproof.lab.cilium.settings import SettingsMounts
from meshproof.lab.cilium.watch import CILIUM_NODES, CONFIG_MAP, NAMESPACE, CiliumWatch
from meshproof.lab.kube.client import (
    CONFIG_MAPS,
    ApiClient,
    Change,
    ChangeKind,
    Clients,
    KubeObject,
    Reflector,
    reconcile,
    run_all,
)
from meshproof.lab.runtime.identities import CILIUM, CILIUM_OPERATOR
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabTopology

log = logging.getLogger(__name__)

RETRY_S = 1.0
MAX_KVSTORE_REPLICAS = 2


class CiliumMesh:
    """The simulated Cilium of all clusters. The nodes' network namespaces must exist."""

    IDENTITIES = (CILIUM, CILIUM_OPERATOR)
    """The identities for which the simulated Cilium needs an API client in every cluster."""

    def __init__(self, topology: LabTopology, clients: Clients) -> None:
        self._topology = topology
        self._watches = {region.name: CiliumWatch(clients[region.name, CILIUM]) for region in topology.regions}
        self._datapaths = {node.name: KernelDatapath(node.netns, node.address) for node in topology.nodes}
        self._remote_endpoints = RemoteEndpointMap()
        self._agents: dict[str, _AgentSupervisor] = {}
        self._balancers = [
            LoadBalancer(clients[region.name, CILIUM], region, self._remote_endpoints) for region in topology.regions
        ]
        self._operators = [clients[region, CILIUM_OPERATOR] for region in self._watches]

    def network(self, region: str) -> CiliumPodNetwork:
        """Return the CNI plugin of a region."""
        return CiliumPodNetwork(self._watches[region].nodes, lambda node: self._datapaths[node].mtu, self.admit)

    async def node_booted(self, node: str) -> None:
        """Reset a rebooted node's datapath and service rules, so that they are set up again from scratch."""
        await asyncio.to_thread(self._datapaths[node].tear_down)
        for balancer in self._balancers:
            balancer.node_booted(node)

    async def run(self) -> None:
        """Run the simulated Cilium agents, operators and service load balancers of all clusters until cancelled."""
        balancers = (balancer.run() for balancer in self._balancers)
        await run_all(self._run_agents(), *map(run_operator, self._operators), *balancers)

    async def admit(self, pod: KubeObject, address: IPv4Address) -> None:
        """Wait until a new pod's policy is programmed. Return immediately if its node has no running agent."""
        agent = self._agents.get(pod["spec"]["nodeName"])
        if agent is not None and agent.instance is not None:
            await agent.instance.admit(pod, address)

    async def _run_agents(self) -> None:
        """Run the agents of all nodes and the kvstore synchronization of all clusters."""
        async with asyncio.TaskGroup() as tasks:
            for region in self._topology.regions:
                watch = self._watches[region.name]
                allocator = IdentityAllocator(watch)
                contexts = [
                    NodeContext(
                        node=node,
                        tree=host_tree(node.name),
                        control_plane=region.nodes[0],
                        watch=watch,
                        datapath=self._datapaths[node.name],
                        allocator=allocator,
                        remote_endpoints=self._remote_endpoints,
                    )
                    for node in region.nodes
                ]
                tasks.create_task(watch.run())
                tasks.create_task(SettingsMounts(watch, [context.settings_folder for context in contexts]).run())
                for replica in range(MAX_KVSTORE_REPLICAS):
                    tasks.create_task(KvstoreSyncer(region.name, watch, replica).run())
                for context in contexts:
                    agent = self._agents[context.node.name] = _AgentSupervisor(context)
                    tasks.create_task(agent.run())


class _AgentSupervisor:
    """Supervises one node's agent. `instance` is None while the agent's container is not running."""

    def __init__(self, context: NodeContext) -> None:
        self.instance: AgentInstance | None = None
        self._context = context
        self._pod_changed = asyncio.Event()

    async def run(self) -> None:
        """Run a new agent instance each time the container starts."""
        context = self._context
        await context.watch.synced()
        context.watch.pods.add_handler(self._on_pod)
        context.watch.namespaces.add_handler(lambda _change: context.pods_changed.set())
        context.watch.endpoints.add_handler(self._on_endpoint)
        context.watch.nodes.add_handler(lambda _change: context.nodes_changed.set())
        for reflector in context.watch.policy_inputs:
            reflector.add_handler(lambda _change: context.policy_changed.set())
        while True:
            self._pod_changed.clear()
            pod = self._running_pod()
            if pod is None:
                await self._pod_changed.wait()
                continue
            self.instance = agent = AgentInstance(context, pod)
            task = asyncio.create_task(agent.run())
            try:
                await self._wait_for_exit(pod, task)
            finally:
                self.instance = None
                task.cancel()
                agent.disconnect()
                await asyncio.wait([task])

    async def _wait_for_exit(self, pod: KubeObject, task: asyncio.Task[None]) -> None:
        while _container_key(self._running_pod()) == _container_key(pod):
            change = asyncio.create_task(self._pod_changed.wait())
            await asyncio.wait([change, task], return_when=asyncio.FIRST_COMPLETED)
            change.cancel()
            self._pod_changed.clear()
            if task.done():
                log.error("the agent on %s crashed", self._context.node.name, exc_info=task.exception())
                await asyncio.sleep(RETRY_S)
                return

    def _on_pod(self, change: Change) -> None:
        for pod in (change.object, change.previous):
            if pod is not None and pod["spec"].get("nodeName") == self._context.node.name:
                self._context.pods_changed.set()
                if _is_agent(pod):
                    self._pod_changed.set()

    def _on_endpoint(self, change: Change) -> None:
        """Trigger a sync, to recreate a CiliumEndpoint that was deleted while its pod still exists."""
        if change.kind is ChangeKind.DELETED:
            self._context.pods_changed.set()

    def _running_pod(self) -> KubeObject | None:
        local = (pod for pod in self._context.watch.pods if pod["spec"].get("nodeName") == self._context.node.name)
        return next((pod for pod in local if _is_agent(pod) and _container_key(pod) is not None), None)


def _is_agent(pod: KubeObject) -> bool:
    meta = pod["metadata"]
    return meta["namespace"] == NAMESPACE and (meta.get("labels") or {}).get("k8s-app") == "cilium"


def _container_key(pod: KubeObject | None) -> tuple[str, str] | None:
    """Return (pod UID, "CONTAINER_ID/RESTART_COUNT") of the agent's container, or None while it is not running.

    The value changes with each restart of the container. A terminating pod counts as not running.
    """
    if pod is None or pod["metadata"].get("deletionTimestamp"):
        return None
    for status in (pod.get("status") or {}).get("containerStatuses") or ():
        if status["name"] == CONTAINER and "running" in (status.get("state") or {}):
            return pod["metadata"]["uid"], f"{status.get('containerID')}/{status.get('restartCount')}"
    return None


def allocation_error(node: str, pod_cidrs: Mapping[str, Sequence[IPv4Network]], pool: Sequence[IPv4Network]) -> str:
    """Return why a node's pod CIDR is invalid (outside `pool`, or overlapping another node's), or "" if it is valid."""
    for cidr in pod_cidrs[node]:
        if not any(map(cidr.subnet_of, pool)):
            return f"podCIDR {cidr} is not part of the cluster pool {', '.join(map(str, pool))}"
        for other, cidrs in pod_cidrs.items():
            if other != node and any(map(cidr.overlaps, cidrs)):
                return f"podCIDR {cidr} overlaps with that of node {other}"
    return ""


async def run_operator(client: ApiClient) -> None:
    """Validate the pod CIDRs of a cluster's CiliumNodes and report errors in their status, until cancelled."""
    nodes, config_maps = Reflector(client, CILIUM_NODES), Reflector(client, CONFIG_MAPS, namespace=NAMESPACE)

    async def update_statuses() -> None:
        settings = (config_maps.get(CONFIG_MAP, NAMESPACE) or {}).get("data", {})
        pool = [IPv4Network(text) for text in settings.get("cluster-pool-ipv4-cidr", "").split()]
        by_name = {node["metadata"]["name"]: node for node in nodes}
        pod_cidrs = {name: list(map(IPv4Network, node["spec"]["ipam"]["podCIDRs"])) for name, node in by_name.items()}
        for name, node in by_name.items():
            error = allocation_error(name, pod_cidrs, pool)
            if node.get("status", {}).get("ipam", {}).get("operator-status", {}).get("error", "") != error:
                await client.patch_status(CILIUM_NODES, name, {"ipam": {"operator-status": {"error": error or None}}})

    await reconcile(update_statuses, nodes, config_maps)
