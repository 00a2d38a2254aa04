"""The CNIs, and one record of constants for each: its names, ports, labels and defaults.

Where behaviour differs, the code that differs has a `match` that names every CNI.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Literal


class Cni(str, Enum):
    """The CNI and the mechanism that connects the clusters."""

    CALICO_BGP = "calico-bgp"
    CILIUM_CLUSTERMESH = "cilium-clustermesh"
    NATIVE = "native"
    """The VPC routes pod addresses: no overlay, no BGP and no mesh control plane."""

    @property
    def traits(self) -> CniTraits:
        """The CNI's record of constants."""
        match self:
            case Cni.CALICO_BGP:
                return CALICO
            case Cni.CILIUM_CLUSTERMESH:
                return CILIUM
            case Cni.NATIVE:
                return NATIVE

    @property
    def has_mesh(self) -> bool:
        """Whether the CNI has `MeshTraits`."""
        return isinstance(self.traits, MeshTraits)

    @property
    def mesh(self) -> MeshTraits:
        """`traits`, for code that needs agents, a control plane or a tunnel. Raises LookupError unless `has_mesh`."""
        if not isinstance(traits := self.traits, MeshTraits):
            raise LookupError(f"cni.kind {self.value} has no agents, mesh control plane or tunnel")
        return traits


VXLAN_PORT, CILIUM_VXLAN_PORT, GENEVE_PORT = 4789, 8472, 6081


class Encapsulation(str, Enum):
    """The tunnel protocol for pod traffic between nodes."""

    IPIP = "ipip"
    VXLAN = "vxlan"
    GENEVE = "geneve"
    NONE = "none"

    @property
    def overhead(self) -> int:
        """Bytes the encapsulation adds to a packet (RFC 2003, RFC 7348; IPv4 outer header)."""
        return {Encapsulation.IPIP: 20, Encapsulation.VXLAN: 50, Encapsulation.GENEVE: 50, Encapsulation.NONE: 0}[self]


class Encryption(str, Enum):
    """The CNI's transparent encryption of pod traffic between nodes."""

    NONE = "none"
    WIREGUARD = "wireguard"
    IPSEC = "ipsec"

    @property
    def overhead(self) -> int:
        """Bytes added over IPv4, without padding. For IPsec, this is ESP in tunnel mode with AES-GCM (RFC 4106)."""
        return {Encryption.NONE: 0, Encryption.WIREGUARD: 60, Encryption.IPSEC: 54}[self]


@dataclass(frozen=True, kw_only=True)
class CniTraits:
    """The constants that every CNI has.

    Attributes:
        name: its name in the catalogue's fields and placeholders.
        title: its name in a sentence.
        block_size: the default prefix length of a node's address blocks.
        encapsulations: those that it supports, with the default first.
        encryptions: those that it supports.
        api_versions: those of its own resources. A cluster with the CNI serves at least one of them.
        workloads: the kind of each of its workloads, by name.
    """

    name: str
    title: str
    block_size: int
    encapsulations: tuple[Encapsulation, ...]
    encryptions: tuple[Encryption, ...]
    api_versions: tuple[str, ...]
    workloads: Mapping[str, Literal["DaemonSet", "Deployment"]]

    @property
    def api_groups(self) -> tuple[str, ...]:
        """The groups of `api_versions`."""
        return tuple(version.partition("/")[0] for version in self.api_versions)

    @property
    def workload_resources(self) -> tuple[tuple[str, str], ...]:
        """The API resource, such as "daemonsets", and the name of each workload."""
        return tuple((f"{kind.lower()}s", name) for name, kind in self.workloads.items())


@dataclass(frozen=True, kw_only=True)
class MeshTraits(CniTraits):
    """The constants of a CNI that connects the clusters itself, with agents, a control plane and tunnels.

    Attributes:
        namespace: the default namespace of its workloads.
        agent: the DaemonSet of its agents.
        control_plane: the Deployment that connects a cluster's CNI control plane to the mesh.
        route_exchange_selector: the label selector of the pods that exchange routes with other clusters.
        vxlan_port: the default UDP port of VXLAN.
        wireguard_port: the default UDP port of WireGuard.
        tunnel_port_setting: where the UDP port of the tunnel is set, for a sentence.
        encrypts_tunnel: whether encryption wraps the tunnel, so that a packet has both headers, or replaces it.
    """

    namespace: str
    agent: str
    control_plane: str
    route_exchange_selector: str
    vxlan_port: int
    wireguard_port: int
    tunnel_port_setting: str
    encrypts_tunnel: bool


CALICO = MeshTraits(
    name="calico",
    title="Calico",
    block_size=26,
    encapsulations=(Encapsulation.IPIP, Encapsulation.VXLAN, Encapsulation.NONE),
    encryptions=(Encryption.NONE, Encryption.WIREGUARD),
    api_versions=("crd.projectcalico.org/v1", "projectcalico.org/v3"),  # with native v3 CRDs, only the second
    workloads=frozendict(
        {"calico-node": "DaemonSet", "calico-typha": "Deployment", "calico-kube-controllers": "Deployment"}
    ),
    namespace="calico-system",
    agent="calico-node",
    control_plane="calico-typha",
    route_exchange_selector="k8s-app=calico-node",
    vxlan_port=VXLAN_PORT,
    wireguard_port=51820,
    tunnel_port_setting="`vxlanPort` in FelixConfiguration",
    encrypts_tunnel=False,
)
CILIUM = MeshTraits(
    name="cilium",
    title="Cilium",
    block_size=24,
    encapsulations=(Encapsulation.VXLAN, Encapsulation.GENEVE, Encapsulation.NONE),
    encryptions=(Encryption.NONE, Encryption.WIREGUARD, Encryption.IPSEC),
    api_versions=("cilium.io/v2",),
    workloads=frozendict(
        {"cilium": "DaemonSet", "cilium-operator": "Deployment", "clustermesh-apiserver": "Deployment"}
    ),
    namespace="kube-system",
    agent="cilium",
    control_plane="clustermesh-apiserver",
    route_exchange_selector="k8s-app=clustermesh-apiserver",
    vxlan_port=CILIUM_VXLAN_PORT,
    wireguard_port=51871,
    tunnel_port_setting="`tunnel-port` in cilium-config",
    encrypts_tunnel=True,
)
NATIVE = CniTraits(
    name="native",
    title="the native CNI",
    block_size=24,
    encapsulations=(Encapsulation.NONE,),
    encryptions=(Encryption.NONE,),
    api_versions=(),
    workloads=frozendict(),
)

MESHES = tuple(cni.mesh for cni in Cni if cni.has_mesh)
