"""MTU and encapsulation faults on Cilium (NET-MTU)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.cilium.datapath import HEADER, MTU_SETTING, ROUTE_MTU
from lab.faults.model import Fault, Patch
from lab.faults.mtu import path_mtu
from lab.faults.steps.cilium.components import AGENT, Restarted, TunnelMapEntry, tunnel, tunnel_map_says
from lab.faults.steps.cilium.topology import CONFIG, EASTUS, EUROPE, WESTUS
from lab.faults.steps.objects import object_says
from lab.faults.steps.tun_relay import Detour, is_led_astray, tunnels_to
from lab.topology import CILIUM_PORT, UNDERLAY_MTU, LabRegion

_LARGE_ANSWERS = frozenset({f"MESH-CP-{number:03}" for number in (2, 3, 4, 5, 6, 7, 9, 18)})
"""Requirements that query remote kvstores, whose certificates and responses exceed the reduced PMTU."""


def _restarted_with(region: LabRegion, setting: str, value: str) -> Restarted:
    return Restarted(Patch(region.name, CONFIG, {"data": {setting: value}}), region.name, (AGENT,))


def _narrowed(region: LabRegion, mtu: int) -> list[TunnelMapEntry]:
    """Set the MTU of all cross-region tunnel map entries on a region's nodes."""
    return [
        TunnelMapEntry(node, other.block, tunnel(node, other).replace(f"mtu {ROUTE_MTU}", f"mtu {mtu}"))
        for node in region.nodes
        for target in (EASTUS, WESTUS, EUROPE)
        if target is not region
        for other in target.nodes
    ]


FAULTS: tuple[Fault, ...] = (
    path_mtu.sizes_swallowed(EASTUS, WESTUS, _LARGE_ANSWERS),
    path_mtu.outer_packets_whole(
        WESTUS,
        EUROPE,
        # A VXLAN device in external mode takes DF from the route's tunnel metadata, where `ip route` cannot set it.
        [Detour(node, tunnels_to(EUROPE, CILIUM_PORT), whole=True) for node in WESTUS.nodes],
        is_led_astray(WESTUS.nodes[-1]),
    ),
    path_mtu.tunnel_narrower_than_pods(
        EASTUS.nodes,
        _narrowed(EASTUS, path_mtu.NARROW - HEADER),
        tunnel_map_says(EASTUS.nodes[-1], EUROPE.nodes[-1].block, f"mtu {path_mtu.NARROW - HEADER}"),
    ),
    path_mtu.pods_too_large(
        EUROPE,
        [_restarted_with(EUROPE, MTU_SETTING, str(UNDERLAY_MTU + HEADER))],
        tunnel_map_says(EUROPE.nodes[-1], EASTUS.nodes[-1].block, f"mtu {UNDERLAY_MTU}"),
    ),
    path_mtu.pods_unequal(
        WESTUS,
        [_restarted_with(WESTUS, MTU_SETTING, str(path_mtu.NARROW))],
        tunnel_map_says(WESTUS.nodes[-1], EASTUS.nodes[-1].block, f"mtu {path_mtu.NARROW - HEADER}"),
    ),
    Fault(
        name="encapsulation-differs",
        summary=f"agents in {EUROPE.name} use Geneve; the other clusters use VXLAN",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-006",
        steps=(_restarted_with(EUROPE, "tunnel-protocol", "geneve"),),
        confirm=object_says(EUROPE.name, CONFIG, ("data", "tunnel-protocol"), "geneve"),
        follows=frozenset({"MESH-CP-014"}),
    ),
    Fault(
        name="ipip-on-azure",
        summary=f"{WESTUS.name} is configured for IP-in-IP, which Azure drops",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-007",
        steps=(Patch(WESTUS.name, CONFIG, {"data": {"tunnel-protocol": "ipip"}}),),
        confirm=object_says(WESTUS.name, CONFIG, ("data", "tunnel-protocol"), "ipip"),
        follows=frozenset({"NET-MTU-006"}),
    ),
    path_mtu.flannel_left(EASTUS.nodes[1]),
)
