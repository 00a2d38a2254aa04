"""Start and stop the simulated Cilium agent of each lab node together with its pod.

- An agent runs while the "cilium-agent" container of its node's `k8s-app=cilium` pod runs. It takes its version from
  the image tag, resolves only the pod's hostAliases, and reads kube-system/cilium-config once at start-up.
- The pod mounts two directories of the node's host tree: /var/lib/cilium/clustermesh (see `mounts`) and
  /var/run/cilium, which contains the agent's socket (see `api`).
- It needs list and watch permissions on the resources in `watch`, and full access to CiliumEndpoints and
  CiliumIdentities.
- It expects its CiliumNode to have an InternalIP, a CiliumInternalIP and one pod CIDR.
"""

import asyncio
import logging
from collections.abc import Mapping
from ipaddress import IPv4Address

from meshproof.lab.cilium.clustermesh_apiserver import KvstoreSyncer
from meshproof.lab.cilium.endpoints import IdentityAllocator
from meshproof.lab.cilium.lifecycle import CONTAINER, AgentInstance, NodeContext, NodeDatapath
from meshproof.lab.cilium.mounts import SettingsMounts
from meshproof.lab.cilium.watch import NAMESPACE, CiliumWatch
from meshproof.lab.cluster.global_services import RemoteEndpointMap
from meshproof.lab.kube.client import Change, ChangeKind, KubeObject
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabTopology

log = logging.getLogger(__name__)

RETRY_S = 1.0
MAX_KVSTORE_REPLICAS = 2


class CiliumController:
    """Runs the agents of all nodes and the kvstore synchronization of all clusters.

    Args:
        topology: the lab.
        watches: by region.
        datapaths: by node name.
        remote_endpoints: where agents publish the backends of global services for the service proxies.
    """

    def __init__(
        self,
        topology: LabTopology,
        watches: Mapping[str, CiliumWatch],
        datapaths: Mapping[str, NodeDatapath],
        remote_endpoints: RemoteEndpointMap,
    ) -> None:
        self._topology = topology
        self._watches = watches
        self._datapaths = datapaths
        self._remote_endpoints = remote_endpoints
        self._agents: dict[str, _AgentSupervisor] = {}

    async def admit(self, pod: KubeObject, address: IPv4Address) -> None:
        """Wait until a new pod's policy is programmed. Return immediately if its node has no running agent."""
        agent = self._agents.get(pod["spec"]["nodeName"])
        if agent is not None and agent.instance is not None:
            await agent.instance.admit(pod, address)

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for region in self._topology.regions:
                watch = self._watches[region.name]
                allocator = IdentityAllocator(watch)
                contexts = [
                    NodeContext(
                        node,
                        host_tree(node.name),
                        region.nodes[0],
                        watch,
                        self._datapaths[node.name],
                        allocator,
                        self._remote_endpoints,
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
        for pod in self._context.watch.pods:
            if (
                _is_agent(pod)
                and pod["spec"].get("nodeName") == self._context.node.name
                and _container_key(pod) is not None
            ):
                return pod
        return None


def _is_agent(pod: KubeObject) -> bool:
    meta = pod["metadata"]
    return meta["namespace"] == NAMESPACE and (meta.get("labels") or {}).get("k8s-app") == "cilium"


def _container_key(pod: KubeObject | None) -> tuple[str, str] | None:
    """Return a key that changes with each restart of the agent's container, or None while it is not running."""
    if pod is None or pod["metadata"].get("deletionTimestamp"):
        return None
    for status in (pod.get("status") or {}).get("containerStatuses") or ():
        if status["name"] == CONTAINER and "running" in (status.get("state") or {}):
            return pod["metadata"]["uid"], f"{status.get('containerID')}/{status.get('restartCount')}"
    return None
