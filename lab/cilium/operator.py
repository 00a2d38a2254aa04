"""Simulate the Cilium operator's cluster-pool IPAM: give each Node a CiliumNode with a pod CIDR.

As in Cilium, allocation errors are reported in `status.ipam.operator-status`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium.seed import cilium_node
from meshproof.lab.cilium.watch import CILIUM_NODES
from meshproof.lab.kube.client import NODES, ApiClient, ApiError, KubeObject, Reflector, synced

log = logging.getLogger(__name__)

DEBOUNCE_S = 0.02
RETRY_S = 1.0
CONFIG = "cilium-config"
NAMESPACE = "kube-system"


@dataclass(frozen=True)
class ClusterPool:
    """The cluster pool: `cluster-pool-ipv4-cidr` and `cluster-pool-ipv4-mask-size`."""

    cidrs: tuple[IPv4Network, ...]
    mask_size: int

    def first_free(self, allocated: Iterable[IPv4Network]) -> IPv4Network | None:
        """Return the first pod CIDR that overlaps no allocated one, or None if the pool is exhausted."""
        in_use = tuple(allocated)
        return next((cidr for cidr in self._subnets() if not any(cidr.overlaps(other) for other in in_use)), None)

    def contains(self, cidr: IPv4Network) -> bool:
        """Return whether a CIDR is within the pool."""
        return any(cidr.subnet_of(supernet) for supernet in self.cidrs)

    def _subnets(self) -> Iterator[IPv4Network]:
        for supernet in self.cidrs:
            yield from supernet.subnets(new_prefix=self.mask_size)


@dataclass(frozen=True)
class NodeAllocation:
    """The pod CIDRs of one CiliumNode."""

    node: str
    pod_cidrs: tuple[IPv4Network, ...]


def read_pool(config: KubeObject) -> ClusterPool:
    """Read the pool from the cilium-config ConfigMap.

    Raises:
        KeyError: a setting is missing.
        ValueError: a CIDR or the mask size is invalid.
    """
    data = config["data"]
    cidrs = tuple(IPv4Network(text) for text in data["cluster-pool-ipv4-cidr"].split())
    return ClusterPool(cidrs, int(data["cluster-pool-ipv4-mask-size"]))


def read_allocation(obj: KubeObject) -> NodeAllocation:
    """Read the pod CIDRs of a CiliumNode. Raises ValueError if one is invalid."""
    cidrs = ((obj.get("spec") or {}).get("ipam") or {}).get("podCIDRs") or ()
    return NodeAllocation(obj["metadata"]["name"], tuple(IPv4Network(cidr) for cidr in cidrs))


def allocation_error(allocation: NodeAllocation, allocations: Sequence[NodeAllocation], pool: ClusterPool) -> str:
    """Return the operator-status error for a node's pod CIDRs, or "" if there is none."""
    for cidr in allocation.pod_cidrs:
        if not pool.contains(cidr):
            return f"podCIDR {cidr} is not part of the cluster pool {', '.join(map(str, pool.cidrs))}"
        for other in allocations:
            if other.node != allocation.node and any(cidr.overlaps(other_cidr) for other_cidr in other.pod_cidrs):
                return f"podCIDR {cidr} overlaps with that of node {other.node}"
    if not allocation.pod_cidrs and pool.first_free(cidr for other in allocations for cidr in other.pod_cidrs) is None:
        return f"no CIDR of size /{pool.mask_size} is left in {', '.join(map(str, pool.cidrs))}"
    return ""


class CiliumOperator:
    """The operator of one cluster. The caller runs the CiliumNode and kube-system ConfigMap reflectors."""

    def __init__(self, client: ApiClient, cilium_nodes: Reflector, config_maps: Reflector) -> None:
        self._client = client
        self._nodes = Reflector(client, NODES)
        self._cilium_nodes = cilium_nodes
        self._config_maps = config_maps

    async def run(self) -> None:
        """Run until cancelled."""
        reflectors = (self._nodes, self._cilium_nodes, self._config_maps)
        changed = asyncio.Event()
        for reflector in reflectors:
            reflector.add_handler(lambda _change: changed.set())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._nodes.run())
            await synced(*reflectors)
            changed.set()
            while True:
                await changed.wait()
                await asyncio.sleep(DEBOUNCE_S)
                changed.clear()
                try:
                    await self._reconcile()
                except (ApiError, KeyError, ValueError) as error:
                    log.warning("cannot reconcile CiliumNodes: %s", error)
                    await asyncio.sleep(RETRY_S)
                    changed.set()

    async def _reconcile(self) -> None:
        pool = read_pool(self._config_maps.get(CONFIG, NAMESPACE) or {"data": {}})
        addresses = {node["metadata"]["name"]: _internal_address(node) for node in self._nodes}
        for obj in self._cilium_nodes:
            if obj["metadata"]["name"] not in addresses:
                await self._client.delete(CILIUM_NODES, obj["metadata"]["name"])
        for name, address in addresses.items():
            if self._cilium_nodes.get(name) is None and address is not None:
                await self._client.create(CILIUM_NODES, cilium_node(name, address))
        allocations = [read_allocation(obj) for obj in self._cilium_nodes if obj["metadata"]["name"] in addresses]
        for allocation in allocations:
            if not allocation.pod_cidrs and (
                cidr := pool.first_free(cidr for other in allocations for cidr in other.pod_cidrs)
            ):
                await self._assign_cidr(allocation.node, cidr)
                return  # the next allocation must see this one in the watch cache
            await self._update_status(allocation.node, allocation_error(allocation, allocations, pool))

    async def _assign_cidr(self, node: str, cidr: IPv4Network) -> None:
        obj = self._cilium_nodes.get(node)
        if obj is None:
            return
        addresses = [entry for entry in obj["spec"].get("addresses") or () if entry["type"] != "CiliumInternalIP"]
        addresses.append({"type": "CiliumInternalIP", "ip": str(cidr[1])})
        spec = {"addresses": addresses, "ipam": {"podCIDRs": [str(cidr)]}}
        await self._client.patch(CILIUM_NODES, node, {"spec": spec})

    async def _update_status(self, node: str, error: str) -> None:
        obj = self._cilium_nodes.get(node) or {}
        current = ((obj.get("status") or {}).get("ipam") or {}).get("operator-status") or {}
        if current.get("error", "") != error:
            status = {"ipam": {"operator-status": {"error": error or None}}}
            await self._client.patch_status(CILIUM_NODES, node, status)


def _internal_address(node: KubeObject) -> IPv4Address | None:
    for entry in (node.get("status") or {}).get("addresses") or ():
        if entry["type"] == "InternalIP":
            return IPv4Address(entry["address"])
    return None
