"""MTU and encapsulation faults on Cilium (NET-MTU)."""

from collections.abc import Iterator

from meshproof.lab.cilium.datapath import MTU_SETTING, ROUTE_MTU, VXLAN_OVERHEAD
from meshproof.lab.topology import UNDERLAY_MTU, LabRegion, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.model import Confirm, Fault, Step
from tests.trials.faults.mtu import path_mtu
from tests.trials.faults.mtu.path_mtu import LOW_MTU, LOW_TUNNEL_MTU
from tests.trials.faults.steps.cilium import (
    SetTunnelMapEntry,
    reconfigure_agents,
    tunnel_map_has,
    tunnel_route,
)
from tests.trials.faults.steps.tunnel import TunRelay, tunnel_of


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the MTU and encapsulation faults of a Cilium lab."""
    first, second, third = lab.regions

    def configure_mtu(region: LabRegion, mtu: int) -> tuple[Step, Confirm]:
        applied = tunnel_map_has(region.nodes[-1], first.nodes[-1].block, f"mtu {mtu - VXLAN_OVERHEAD}")
        return reconfigure_agents(region, MTU_SETTING, mtu), applied

    lowered = [
        SetTunnelMapEntry(
            node, other.block, tunnel_route(node, other).replace(f"mtu {ROUTE_MTU}", f"mtu {LOW_TUNNEL_MTU}")
        )
        for node in first.nodes
        for other in (*second.nodes, *third.nodes)
    ]
    yield path_mtu.tunnel_mtu_too_small(first, lowered)
    yield path_mtu.pod_mtu_too_large(third, *configure_mtu(third, UNDERLAY_MTU + VXLAN_OVERHEAD))
    yield path_mtu.pod_mtu_unequal(second, *configure_mtu(second, LOW_MTU))
    # A VXLAN device in external mode takes DF from the route's tunnel metadata, where `ip route` cannot set it.
    set_df = (TunRelay(node, tunnel_of(lab).selector_to(third), set_df=True) for node in second.nodes)
    yield Fault(
        name="outer-packets-not-fragmented",
        summary=f"nodes in {second.name} set DF on tunnel packets that exceed the MTU of the peering to {third.name}",
        layer=Layer.MTU,
        requirement="NET-MTU-002",
        steps=(*path_mtu.lower_peering_mtu(second, third), *set_df),
        confirm=path_mtu.pmtu_is_reduced(second, third),
        follows=path_mtu.PERFORMANCE | {"NET-MTU-001", "NET-MTU-003"},
    )
    yield Fault(
        name="encapsulation-differs",
        summary=f"agents in {third.name} use Geneve; the other clusters use VXLAN",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-006",
        steps=(reconfigure_agents(third, "tunnel-protocol", "geneve"),),
        follows=frozenset({"MESH-CP-014"}),
    )
