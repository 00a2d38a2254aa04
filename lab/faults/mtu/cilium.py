"""MTU and encapsulation faults on Cilium (NET-MTU)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.cilium.datapath import MTU_SETTING, ROUTE_MTU, VXLAN_OVERHEAD
from lab.faults.model import Fault, Patch
from lab.faults.mtu import path_mtu
from lab.faults.steps.cilium.components import AGENT, SetTunnelMapEntry, WithRestart, tunnel_map_has, tunnel_route
from lab.faults.steps.cilium.topology import CONFIG, EASTUS, EUROPE, LAB, WESTUS
from lab.faults.steps.objects import field_equals
from lab.faults.steps.tun_relay import TunRelay, relay_is_active
from lab.faults.steps.tunnel import tunnel_of
from lab.topology import UNDERLAY_MTU, LabRegion

_KVSTORE_QUERIES = frozenset({f"MESH-CP-{number:03}" for number in (2, 3, 4, 5, 6, 7, 9, 18)})
"""Requirements that query remote kvstores, whose certificates and responses exceed the reduced PMTU."""


def _restart_with(region: LabRegion, setting: str, value: str) -> WithRestart:
    return WithRestart(Patch(region.name, CONFIG, {"data": {setting: value}}), region.name, (AGENT,))


def _set_tunnel_mtu(region: LabRegion, mtu: int) -> list[SetTunnelMapEntry]:
    """Set the MTU of all cross-region tunnel map entries on a region's nodes."""
    return [
        SetTunnelMapEntry(node, other.block, tunnel_route(node, other).replace(f"mtu {ROUTE_MTU}", f"mtu {mtu}"))
        for node in region.nodes
        for target in (EASTUS, WESTUS, EUROPE)
        if target is not region
        for other in target.nodes
    ]


FAULTS: tuple[Fault, ...] = (
    path_mtu.frag_needed_filtered(EASTUS, WESTUS, _KVSTORE_QUERIES),
    path_mtu.outer_df_set(
        WESTUS,
        EUROPE,
        # A VXLAN device in external mode takes DF from the route's tunnel metadata, where `ip route` cannot set it.
        [TunRelay(node, tunnel_of(LAB).selector_to(EUROPE), set_df=True) for node in WESTUS.nodes],
        relay_is_active(WESTUS.nodes[-1]),
    ),
    path_mtu.tunnel_mtu_too_small(
        EASTUS.nodes,
        _set_tunnel_mtu(EASTUS, path_mtu.LOW_MTU - VXLAN_OVERHEAD),
        tunnel_map_has(EASTUS.nodes[-1], EUROPE.nodes[-1].block, f"mtu {path_mtu.LOW_MTU - VXLAN_OVERHEAD}"),
    ),
    path_mtu.pod_mtu_too_large(
        EUROPE,
        [_restart_with(EUROPE, MTU_SETTING, str(UNDERLAY_MTU + VXLAN_OVERHEAD))],
        tunnel_map_has(EUROPE.nodes[-1], EASTUS.nodes[-1].block, f"mtu {UNDERLAY_MTU}"),
    ),
    path_mtu.pod_mtu_unequal(
        WESTUS,
        [_restart_with(WESTUS, MTU_SETTING, str(path_mtu.LOW_MTU))],
        tunnel_map_has(WESTUS.nodes[-1], EASTUS.nodes[-1].block, f"mtu {path_mtu.LOW_MTU - VXLAN_OVERHEAD}"),
    ),
    Fault(
        name="encapsulation-differs",
        summary=f"agents in {EUROPE.name} use Geneve; the other clusters use VXLAN",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-006",
        steps=(_restart_with(EUROPE, "tunnel-protocol", "geneve"),),
        confirm=field_equals(EUROPE.name, CONFIG, ("data", "tunnel-protocol"), "geneve"),
        follows=frozenset({"MESH-CP-014"}),
    ),
    Fault(
        name="ipip-on-azure",
        summary=f"{WESTUS.name} is configured for IP-in-IP, which Azure drops",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-007",
        steps=(Patch(WESTUS.name, CONFIG, {"data": {"tunnel-protocol": "ipip"}}),),
        confirm=field_equals(WESTUS.name, CONFIG, ("data", "tunnel-protocol"), "ipip"),
        follows=frozenset({"NET-MTU-006"}),
    ),
    path_mtu.flannel_left_behind(EASTUS.nodes[1]),
)
