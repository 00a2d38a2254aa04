"""Simulate the node controller of calico-kube-controllers, which releases the IPAM blocks of deleted nodes.

Work is deferred while no pod of the Deployment is ready.
"""

from __future__ import annotations

import asyncio
import logging

from lab.calico.control_plane import KUBE_CONTROLLERS, NAMESPACE
from lab.calico.resources import BLOCK_AFFINITIES, IPAM_BLOCKS
from lab.kube.client import PODS, ApiClient, ApiError, Change, ChangeKind, Reflector, synced

log = logging.getLogger(__name__)

RETRY_S = 1.0


class KubeControllers:
    """The node controller of one cluster. The caller runs the Node, BlockAffinity and IPAMBlock reflectors."""

    def __init__(self, client: ApiClient, *, nodes: Reflector, affinities: Reflector, blocks: Reflector) -> None:
        self._client = client
        self._nodes = nodes
        self._affinities = affinities
        self._blocks = blocks
        self._pods = Reflector(client, PODS, namespace=NAMESPACE, label_selector=f"k8s-app={KUBE_CONTROLLERS}")
        self._deleted_nodes: set[str] = set()
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Run until cancelled."""
        self._nodes.add_handler(self._on_node)
        self._pods.add_handler(lambda _change: self._changed.set())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._pods.run())
            await synced(self._pods, self._nodes, self._affinities, self._blocks)
            while True:
                await self._changed.wait()
                self._changed.clear()
                for node in sorted(self._deleted_nodes) if self._has_ready_pod else ():
                    await self._release(node)

    @property
    def _has_ready_pod(self) -> bool:
        return any(
            container.get("ready")
            for pod in self._pods
            for container in pod.get("status", {}).get("containerStatuses") or ()
        )

    def _on_node(self, change: Change) -> None:
        name = change.object["metadata"]["name"]
        if change.kind is ChangeKind.DELETED:
            self._deleted_nodes.add(name)
            self._changed.set()
        else:
            self._deleted_nodes.discard(name)

    async def _release(self, node: str) -> None:
        claims = [claim for claim in self._affinities if claim["spec"].get("node") == node]
        blocks = [block for block in self._blocks if block["spec"].get("affinity") == f"host:{node}"]
        try:
            for claim in claims:
                await self._client.delete(BLOCK_AFFINITIES, claim["metadata"]["name"])
            for block in blocks:
                await self._client.delete(IPAM_BLOCKS, block["metadata"]["name"])
        except ApiError as error:
            log.warning("cannot release the IPAM blocks of deleted node %s: %s", node, error)
            asyncio.get_running_loop().call_later(RETRY_S, self._changed.set)
        else:
            self._deleted_nodes.discard(node)
