"""How faults match the tunnel of a lab's CNI."""

from dataclasses import dataclass

from meshproof.lab.calico import birdconfig
from meshproof.lab.cilium import datapath
from meshproof.lab.network.cloud import IPIP, UDP
from meshproof.lab.topology import CILIUM_PORT, LabRegion, LabTopology
from meshproof.model.plan import Cni


@dataclass(frozen=True)
class Tunnel:
    """A tunnel device, with the IP protocol and, for VXLAN, the UDP port of its outer packets."""

    device: str
    protocol: int
    port: int | None = None

    @property
    def nft_match(self) -> str:
        """The nftables match for outer packets."""
        return f"udp dport {self.port}" if self.port else f"ip protocol {self.protocol}"

    @property
    def selector(self) -> str:
        """The `ip rule` selector for outer packets."""
        return f"ipproto {self.protocol}" + (f" dport {self.port}" if self.port else "")

    def selector_to(self, target: LabRegion) -> str:
        """Return the `ip rule` selector for outer packets to a region's nodes."""
        return f"to {target.plan.node_cidr} {self.selector}"


def tunnel_of(lab: LabTopology) -> Tunnel:
    """Return the tunnel of a Calico or Cilium lab."""
    if lab.cni is Cni.CALICO_BGP:
        return Tunnel(birdconfig.IPIP_DEVICE, IPIP)
    return Tunnel(datapath.TUNNEL_DEVICE, UDP, CILIUM_PORT)
