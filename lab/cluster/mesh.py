"""The interface that a simulated CNI implements for the agents process."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Protocol

from lab.cluster.global_services import RemoteEndpointMap
from lab.kube.client import ApiClient
from lab.kube.kubelet.network import PodNetwork
from lab.runtime.identities import ApiIdentity
from lab.topology import LabTopology

Clients = Mapping[tuple[str, ApiIdentity], ApiClient]
"""API clients by region and identity."""


class CniMesh(Protocol):
    """The simulated CNI of all clusters in a lab."""

    remote_endpoints: RemoteEndpointMap

    def network(self, region: str) -> PodNetwork:
        """Return the region's pod network plugin."""
        ...

    def node_booted(self, node: str) -> None:
        """Forget what was programmed on a node: a real node loses its devices and rules when it is powered off."""
        ...

    async def run(self) -> None:
        """Run until cancelled. Must not program the kernel before the fabric is ready."""
        ...

    async def synced(self) -> None:
        """Wait for the initial sync of all watches."""
        ...


class MeshModule(Protocol):
    """The `mesh` module of a profile's package."""

    @property
    def IDENTITIES(self) -> tuple[ApiIdentity, ...]:  # noqa: N802 - a module's constant
        """The identities for which the CNI needs an API client in every cluster."""
        ...

    def create(self, topology: LabTopology, clients: Clients, fabric_ready: asyncio.Event) -> CniMesh:
        """Create the CNI. `fabric_ready` is set once the nodes' network namespaces exist."""
        ...
