"""The capabilities and stand-ins of each lab profile."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from meshproof.lab.topology import LabTopology
from meshproof.model.fleet import Capability
from meshproof.provision.lab_options import AWS_CALICO, AZURE_CILIUM, KUBEADM, KUBEADM_OPERATOR

_COMMON = frozenset(
    {
        Capability.CLOUD_NETWORK,
        Capability.NODE_PROBES,
        Capability.EGRESS_TARGET,
        Capability.DISRUPTION,
        Capability.DNS_DISRUPTION,
        Capability.CNI_DISRUPTION,
        Capability.NODE_DISRUPTION,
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


@dataclass(frozen=True)
class Profile:
    """A lab variant: a cloud and a CNI.

    Attributes:
        name: the NAME in `lab:NAME`, and the key in `topology.TOPOLOGIES`.
        mesh_capabilities: the CNI-specific capabilities.
        stand_ins: (real component, what the lab runs in its place) pairs.
    """

    name: str
    mesh_capabilities: frozenset[Capability]
    stand_ins: tuple[tuple[str, str], ...]

    @property
    def capabilities(self) -> frozenset[Capability]:
        """The common and the CNI-specific capabilities."""
        return _COMMON | self.mesh_capabilities


PROFILES: Mapping[str, Profile] = {
    profile.name: profile
    for profile in (
        Profile(
            name=AWS_CALICO,
            mesh_capabilities=frozenset({Capability.BGP, Capability.FEDERATION}),
            stand_ins=(("calico", "the lab's own dataplane, with BIRD 2"), _TYPHA),
        ),
        Profile(
            name=AZURE_CILIUM,
            mesh_capabilities=frozenset({Capability.CILIUM, Capability.FEDERATION}),
            stand_ins=(("cilium", "the lab's own agents, with routing tables in place of BPF maps, and etcd"),),
        ),
        Profile(
            name=KUBEADM,
            mesh_capabilities=frozenset({Capability.NATIVE_ROUTING}),
            stand_ins=(_ENFORCER,),
        ),
        Profile(
            name=KUBEADM_OPERATOR,
            mesh_capabilities=frozenset({Capability.NATIVE_ROUTING}),
            stand_ins=(_ENFORCER, ("operator", "the lab's own pod controller in place of the CockroachDB operator")),
        ),
    )
}


def profile_of(topology: LabTopology) -> Profile:
    """Return the lab profile of a topology. Its list of simulated components is empty if the lab runs the real CNI."""
    profile = PROFILES[topology.profile]
    return replace(profile, stand_ins=()) if topology.real_cni else profile
