"""Simulate Calico IPAM: allocate pod IPs from per-node blocks and record them in IPAMBlock objects.

IPs are allocated from memory. Changes are written in batches, one update per block, and reapplied after a conflict.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from meshproof.lab.calico.resources import (
    BLOCK_AFFINITIES,
    IPAM_BLOCKS,
    IpPool,
    block_affinity,
    block_name,
    empty_block,
    read_all,
    read_block_affinity,
    read_pool,
)
from meshproof.lab.calico.selector import parse_selector
from meshproof.lab.kube.client import (
    AlreadyExists,
    ApiClient,
    ApiError,
    Change,
    ChangeKind,
    Conflict,
    KubeObject,
    NotFound,
    Reflector,
    synced,
)

log = logging.getLogger(__name__)

WRITE_DELAY_S = 0.1
RETRY_DELAY_S = 1.0

type BlockSpec = dict[str, Any]
type Edit = Callable[[BlockSpec], None]


class NoAddressError(Exception):
    """No pool has a free IP for the pod."""


@dataclass(frozen=True)
class AllocationOwner:
    """The pod that holds an allocation, identified by its IPAM `handle`."""

    handle: str
    namespace: str
    pod: str
    node: str

    def attributes(self) -> dict[str, Any]:
        """Return the entry for an IPAMBlock's `attributes` list."""
        return {
            "handle_id": self.handle,
            "secondary": {"namespace": self.namespace, "node": self.node, "pod": self.pod},
        }


def allocate(spec: BlockSpec, ordinal: int, owner: AllocationOwner) -> None:
    """Allocate the IP at offset `ordinal` of a block to `owner`, modifying `spec` in place."""
    attributes = spec["attributes"] = list(spec.get("attributes") or ())
    entry = owner.attributes()
    if entry not in attributes:
        attributes.append(entry)
    spec["allocations"][ordinal] = attributes.index(entry)
    spec["unallocated"] = [free for free in spec["unallocated"] if free != ordinal]


def release(spec: BlockSpec, handle: str) -> None:
    """Free the IPs in an IPAMBlock's `spec` that are allocated to `handle`, the IPAM ID of their owner.

    As in Calico, they go to the end of the free list.
    """
    attributes = list(spec.get("attributes") or ())
    freed = list(ordinals(spec, handle))
    for ordinal in freed:
        spec["allocations"][ordinal] = None
    spec["unallocated"] = [*spec["unallocated"], *freed]
    in_use = sorted({index for index in spec["allocations"] if index is not None})
    spec["attributes"] = [attributes[index] for index in in_use]
    spec["allocations"] = [None if index is None else in_use.index(index) for index in spec["allocations"]]


def ordinals(spec: BlockSpec, handle: str) -> Iterator[int]:
    """Yield the offsets within the block of a handle's IPs."""
    attributes = spec.get("attributes") or ()
    for ordinal, index in enumerate(spec["allocations"]):
        if index is not None and attributes[index].get("handle_id") == handle:
            yield ordinal


@dataclass
class _CachedBlock:
    """An IPAMBlock as stored by the API server, and its spec with the pending edits applied."""

    stored: KubeObject
    edits: list[Edit] = field(default_factory=list)
    spec: BlockSpec = field(init=False)

    def __post_init__(self) -> None:
        self.rebase(self.stored)

    def rebase(self, stored: KubeObject) -> None:
        """Replace the cached IPAMBlock with the newer `stored`, and reapply the pending edits, which are idempotent."""
        self.stored = stored
        self.spec = deepcopy(stored["spec"])
        for edit in self.edits:
            edit(self.spec)

    def edit(self, edit: Edit) -> None:
        self.edits.append(edit)
        edit(self.spec)

    @property
    def cidr(self) -> IPv4Network:
        return IPv4Network(self.spec["cidr"])


class Ipam:
    """The IP allocator for all nodes of one cluster.

    `client` authenticates as calico-node. The caller runs the Node, IPPool, BlockAffinity and IPAMBlock reflectors.
    """

    def __init__(
        self, client: ApiClient, *, nodes: Reflector, pools: Reflector, affinities: Reflector, blocks: Reflector
    ) -> None:
        self._client = client
        self._nodes = nodes
        self._pools = pools
        self._affinities = affinities
        self._reflectors = (nodes, pools, affinities, blocks)
        self._blocks: dict[str, _CachedBlock] = {}
        self._releasing: set[str] = set()
        self._claim_lock = asyncio.Lock()
        self._dirty = asyncio.Event()
        self._affinities_changed = asyncio.Event()
        affinities.add_handler(lambda _change: self._affinities_changed.set())
        blocks.add_handler(self._on_block_change)

    async def run(self) -> None:
        """Write changed blocks to the API until cancelled."""
        while True:
            await self._dirty.wait()
            await asyncio.sleep(WRITE_DELAY_S)
            self._dirty.clear()
            try:
                await asyncio.gather(*(self._write(name) for name, block in self._blocks.items() if block.edits))
            except ApiError as error:
                log.warning("cannot update IPAMBlocks: %s", error)
                self._dirty.set()
                await asyncio.sleep(RETRY_DELAY_S)

    async def assign(self, owner: AllocationOwner) -> IPv4Address:
        """Return the owner's existing IP, or allocate one from the node's blocks, claiming a new block if needed.

        Raises:
            NoAddressError: all pools that select the node are exhausted.
            ApiError: a new block could not be created.
        """
        await synced(*self._reflectors)
        address = self._address_of(owner.handle) or self._allocate_next(owner)
        if address is None:
            async with self._claim_lock:
                address = self._allocate_next(owner)
                if address is None:
                    await self._claim_first_free(owner.node)
                    address = self._allocate_next(owner)
        if address is None:
            raise NoAddressError(
                f"node {owner.node}: no enabled pool has a free address for {owner.namespace}/{owner.pod}"
            )
        return address

    async def assign_requested(self, owner: AllocationOwner, address: IPv4Address) -> None:
        """Record a requested IP, and claim its block if that is unclaimed. An IP outside every pool is ignored.

        Raises:
            ApiError: a new block could not be created.
        """
        await synced(*self._reflectors)
        async with self._claim_lock:
            for pool in self._usable_pools(owner.node):
                cidr = IPv4Network((address, pool.block_size), strict=False)
                if address in pool.cidr and block_name(cidr) not in self._blocks:
                    await self._claim(owner.node, cidr)
        for block in self._blocks.values():
            if address in block.cidr:
                self._edit(block, partial(allocate, ordinal=int(address) - int(block.cidr[0]), owner=owner))

    def release(self, handle: str) -> None:
        """Free all IPs that are allocated to `handle`, the IPAM ID of a pod."""
        for block in self._blocks.values():
            if next(ordinals(block.spec, handle), None) is not None:
                self._edit(block, partial(release, handle=handle))

    def _edit(self, block: _CachedBlock, edit: Edit) -> None:
        block.edit(edit)
        self._dirty.set()

    def _address_of(self, handle: str) -> IPv4Address | None:
        for block in self._blocks.values():
            for ordinal in ordinals(block.spec, handle):
                return block.cidr[ordinal]
        return None

    def _allocate_next(self, owner: AllocationOwner) -> IPv4Address | None:
        pools = self._usable_pools(owner.node)
        for affinity in read_all(read_block_affinity, self._affinities, log.warning):
            block = self._blocks.get(block_name(affinity.cidr))
            if affinity.node != owner.node or block is None or not block.spec["unallocated"]:
                continue
            if not any(affinity.cidr.subnet_of(pool.cidr) for pool in pools):
                continue
            ordinal = block.spec["unallocated"][0]
            self._edit(block, partial(allocate, ordinal=ordinal, owner=owner))
            return block.cidr[ordinal]
        return None

    def _usable_pools(self, node: str) -> list[IpPool]:
        labels = ((self._nodes.get(node) or {}).get("metadata") or {}).get("labels") or {}
        return [
            pool
            for pool in read_all(read_pool, self._pools, log.warning)
            if not pool.disabled and parse_selector(pool.node_selector)(labels)
        ]

    async def _claim_first_free(self, node: str) -> None:
        for pool in self._usable_pools(node):
            for cidr in pool.cidr.subnets(new_prefix=pool.block_size):
                if block_name(cidr) not in self._blocks and await self._claim(node, cidr):
                    return

    async def _claim(self, node: str, cidr: IPv4Network) -> bool:
        """Create the IPAM block `cidr` for a node and return True, or return False if the block already exists.

        After creating it, wait until its BlockAffinity is in the cache.
        """
        name = block_name(cidr)
        try:
            stored = await self._client.create(IPAM_BLOCKS, empty_block(node, cidr))
        except AlreadyExists:
            return False
        self._blocks.setdefault(name, _CachedBlock(stored))
        await self._client.create(BLOCK_AFFINITIES, block_affinity(node, cidr))
        while self._affinities.get(f"{node}-{name}") is None:
            self._affinities_changed.clear()
            await self._affinities_changed.wait()
        return True

    async def _release_if_empty(self, name: str) -> None:
        """Release an empty block unless it is the node's last, as calico-kube-controllers does."""
        block = self._blocks[name]
        claims = read_all(read_block_affinity, self._affinities, log.warning)
        matching = [claim for claim in claims if claim.cidr == block.cidr]
        if len(matching) != 1 or any(index is not None for index in block.spec["allocations"]):
            return
        (affinity,) = matching
        if not any(claim.node == affinity.node for claim in claims if claim is not affinity):
            return
        self._releasing.add(name)
        del self._blocks[name]  # stop allocating from it before the first await
        with suppress(NotFound):
            await self._client.delete(BLOCK_AFFINITIES, affinity.name)
        with suppress(NotFound):
            await self._client.delete(IPAM_BLOCKS, name)

    def _on_block_change(self, change: Change) -> None:
        name = change.object["metadata"]["name"]
        cached = self._blocks.get(name)
        if change.kind is ChangeKind.DELETED:
            self._releasing.discard(name)
            if cached is not None and _version(change.object) >= _version(cached.stored):
                del self._blocks[name]
        elif cached is not None:
            if _version(change.object) > _version(cached.stored):
                cached.rebase(change.object)
        elif name not in self._releasing:
            self._blocks[name] = _CachedBlock(change.object)

    async def _write(self, name: str) -> None:
        block = self._blocks[name]
        written = len(block.edits)
        try:
            stored = await self._client.replace(IPAM_BLOCKS, block.stored | {"spec": deepcopy(block.spec)})
        except Conflict:
            stored, written = await self._client.get(IPAM_BLOCKS, name), 0
            self._dirty.set()
        except NotFound:
            self._blocks.pop(name, None)
            return
        del block.edits[:written]
        block.rebase(stored)
        if not block.edits:
            await self._release_if_empty(name)


def _version(obj: KubeObject) -> int:
    # resourceVersion is formally opaque, but increases monotonically within one API server.
    return int(obj["metadata"]["resourceVersion"])
