"""Steps that take a whole region, or only its API server, away."""

from dataclasses import dataclass

from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.kubeadm.power import power_off, power_on
from meshproof.lab.topology import ADMIN_ADDRESS, API_SERVER_PORT, LabRegion
from tests.trials.faults.model import NftFilter
from tests.trials.faults.steps.node import chain


def cut_off(region: LabRegion) -> NftFilter:
    """Return a step that silently drops all packets to and from a region, even meshproof's. Its nodes keep running."""
    inside = region.plan.node_cidr
    rules = f"ip saddr {inside} ip daddr {inside} accept; counter drop"
    return NftFilter(f"{region.name}/vpc", chain("forward", rules))


def block_api_server(region: LabRegion, *, refuse: bool = False) -> NftFilter:
    """Return a step that blocks meshproof's connections to a region's API server, but not those of nodes and pods.

    The packets are dropped, or answered with a TCP reset if `refuse` is set.
    """
    action = "reject with tcp reset" if refuse else "drop"
    rule = f"ip saddr {ADMIN_ADDRESS} tcp dport {API_SERVER_PORT} counter {action}"
    return NftFilter(node_location(region.nodes[0]), chain("input", rule))


@dataclass(frozen=True)
class PowerOff:
    """Power all nodes of a region off. They are cut off first, so that no peer gets a FIN, a reset or an ICMP error."""

    region: LabRegion

    def apply(self, admin: LabAdmin) -> None:
        """Drop all traffic to and from the region, then kill all processes of its nodes."""
        cut_off(self.region).apply(admin)
        admin.run(f"{self.region.name}/vpc", ["sh", "-euc", power_off(self.region.nodes)])

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Boot the region's nodes and reconnect the region, without waiting for the nodes to come up."""
        admin.run(f"{self.region.name}/vpc", ["sh", "-euc", power_on(self.region.nodes)])
        cut_off(self.region).heal(admin, saved)
