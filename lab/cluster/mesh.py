"""The interface that a simulated CNI implements for the agents process."""

from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Protocol

from meshproof.lab.kube.client import ApiClient, KubeObject
from meshproof.lab.runtime.identities import ApiIdentity
from meshproof.lab.topology import LabTopology

Clients = Mapping[tuple[str, ApiIdentity], ApiClient]
"""API clients by region and identity."""


class PodNetwork(Protocol):
    """Connects pods to their nodes. The container runtime creates and deletes the network namespaces."""

    async def attach(self, pod: KubeObject, netns: str) -> IPv4Address:
        """Connect the pod's network namespace and return its address. After an exception, the kubelet retries."""
        ...

    async def detach(self, pod: KubeObject, netns: str) -> None:
        """Release the pod's address and devices. Called once for each call of `attach`."""
        ...


class CniMesh(Protocol):
    """The simulated CNI of all clusters in a lab."""

    def network(self, region: str) -> PodNetwork:
        """Return the region's pod network plugin."""
        ...

    def node_booted(self, node: str) -> None:
        """Forget what was programmed on a node: it loses its devices and rules when it is powered off."""
        ...

    async def run(self) -> None:
        """Run until cancelled."""
        ...


class MeshModule(Protocol):
    """The `mesh` module of a profile's package."""

    @property
    def IDENTITIES(self) -> tuple[ApiIdentity, ...]:  # noqa: N802 - a module's constant
        """The identities for which the CNI needs an API client in every cluster."""
        ...

    def create(self, topology: LabTopology, clients: Clients) -> CniMesh:
        """Create the CNI. The nodes' network namespaces must exist."""
        ...
