"""The lab profiles and the interfaces that their packages implement.

Each process imports only the modules it needs: the launcher `seed` and `credentials`, the agents process `mesh`, and
PID 1 `readiness`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, cast

from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.fleet import Capability
from meshproof.provision.lab_options import AWS_CALICO, AZURE_CILIUM, KUBEADM, KUBEADM_OPERATOR

if TYPE_CHECKING:
    from meshproof.lab.cluster.mesh import MeshModule
    from meshproof.lab.kube.objects import KubeObject
    from meshproof.lab.runtime.identities import ClusterPki

_COMMON = frozenset(
    {
        Capability.CLOUD_NETWORK,
        Capability.NODE_PROBES,
        Capability.EGRESS_TARGET,
        Capability.DISRUPTION,
        Capability.NODE_SHELL,
        Capability.OUTSIDE,
        Capability.PACKET_CAPTURE,
        Capability.WORKLOAD_PROBES,
        Capability.WORKLOAD_LISTENERS,
        Capability.DATABASE_PODS,
        Capability.POLICY,
    }
)
_TYPHA = ("federation", "the lab's own Typha in place of Calico Enterprise's")
_ENFORCER = ("network policy", "the lab's own nftables enforcer")


class MeshSeed(Protocol):
    """A profile's `seed` module: the CNI's initial Kubernetes objects."""

    def namespaces(self) -> tuple[str, ...]:
        """Return the additional namespaces that the CNI needs."""
        ...

    def kinds(self) -> list[KubeObject]:
        """Return the CNI's CustomResourceDefinitions."""
        ...

    def service_accounts(self) -> tuple[tuple[str, str], ...]:
        """Return (namespace, name) of the CNI's ServiceAccounts."""
        ...

    def objects(self, topology: LabTopology, region: LabRegion, /) -> list[KubeObject]:
        """Return the CNI's configuration objects."""
        ...

    def workloads(self, topology: LabTopology, region: LabRegion, /) -> list[KubeObject]:
        """Return the CNI's workloads."""
        ...


class MeshCredentials(Protocol):
    """A profile's `credentials` module: the credentials with which clusters authenticate each other."""

    def create(
        self, folder: Path, topology: LabTopology, pki: Mapping[str, ClusterPki], /
    ) -> Mapping[str, list[KubeObject]]:
        """Generate credentials in `folder` (mode 0600) and return their Kubernetes objects by region."""
        ...


class MeshReadiness(Protocol):
    """A profile's `readiness` module."""

    def check_node(self, topology: LabTopology, node: LabNode) -> None:
        """Raise NotReadyError unless the node's dataplane and CNI agent match the plan."""
        ...


@dataclass(frozen=True)
class Profile:
    """A lab variant: a cloud and a CNI.

    Attributes:
        name: as in `lab:NAME`, and the key in `topology.TOPOLOGIES`.
        package: contains `readiness` and, for a simulated CNI, `seed`, `credentials` and `mesh`.
        mesh_capabilities: the CNI-specific capabilities.
        stand_ins: (component, substitute) pairs.
    """

    name: str
    package: str
    mesh_capabilities: frozenset[Capability]
    stand_ins: tuple[tuple[str, str], ...]

    @property
    def capabilities(self) -> frozenset[Capability]:
        """The common and the CNI-specific capabilities."""
        return _COMMON | self.mesh_capabilities

    @property
    def seed(self) -> MeshSeed:
        """The profile's `seed` module."""
        return cast(MeshSeed, import_module(f"{self.package}.seed"))

    @property
    def mesh(self) -> MeshModule:
        """The profile's `mesh` module."""
        return cast("MeshModule", import_module(f"{self.package}.mesh"))

    @property
    def readiness(self) -> MeshReadiness:
        """The profile's `readiness` module."""
        return cast(MeshReadiness, import_module(f"{self.package}.readiness"))

    @property
    def credentials(self) -> MeshCredentials:
        """The profile's `credentials` module."""
        return cast(MeshCredentials, import_module(f"{self.package}.credentials"))


PROFILES: Mapping[str, Profile] = {
    profile.name: profile
    for profile in (
        Profile(
            name=AWS_CALICO,
            package="meshproof.lab.calico",
            mesh_capabilities=frozenset({Capability.BGP, Capability.FEDERATION}),
            stand_ins=(("calico", "the lab's own dataplane, with BIRD 2"), _TYPHA),
        ),
        Profile(
            name=AZURE_CILIUM,
            package="meshproof.lab.cilium",
            mesh_capabilities=frozenset({Capability.TUNNEL_MAP, Capability.FEDERATION}),
            stand_ins=(("cilium", "the lab's own agents, with routing tables in place of BPF maps, and etcd"),),
        ),
        Profile(
            name=KUBEADM,
            package="meshproof.lab.kubeadm",
            mesh_capabilities=frozenset({Capability.NATIVE_ROUTING}),
            stand_ins=(_ENFORCER,),
        ),
        Profile(
            name=KUBEADM_OPERATOR,
            package="meshproof.lab.kubeadm",
            mesh_capabilities=frozenset({Capability.NATIVE_ROUTING}),
            stand_ins=(_ENFORCER, ("operator", "the lab's own pod controller in place of the CockroachDB operator")),
        ),
    )
}


def profile_of(topology: LabTopology) -> Profile:
    """Return the topology's profile."""
    profile = PROFILES[topology.profile]
    return replace(profile, package="meshproof.lab.kubeadm", stand_ins=()) if topology.real_cni else profile
