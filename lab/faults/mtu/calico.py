"""MTU and encapsulation faults on Calico (NET-MTU)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.calico.birdconfig import TUNNEL_DEVICE
from lab.calico.felix import TUNNEL_MTU
from lab.faults.model import Confirm, Fault, Patch, RunCommand
from lab.faults.mtu import path_mtu
from lab.faults.steps.calico.topology import CALICO, EAST, OHIO, WEST
from lab.faults.steps.node import node_location
from lab.faults.steps.objects import field_equals
from lab.topology import UNDERLAY_MTU, LabNode, LabRegion

_FELIX = f"{CALICO}/felixconfigurations/default"
_LOCAL_POOL = f"{CALICO}/ippools/default-ipv4-ippool"


def _tunnel_device_has(node: LabNode, text: str) -> Confirm:
    show = ["ip", "-details", "link", "show", TUNNEL_DEVICE]
    return lambda control: text in control.run(node_location(node), show, check=False).out


def _vxlan_mtu(region: LabRegion, mtu: int) -> Patch:
    return Patch(region.name, _FELIX, {"spec": {"vxlanMTU": mtu}})


FAULTS: tuple[Fault, ...] = (
    path_mtu.frag_needed_filtered(EAST, OHIO, frozenset({"MESH-CP-006", "MESH-CP-018"})),
    path_mtu.outer_df_set(
        OHIO,
        WEST,
        [
            RunCommand(
                node_location(node),
                ("ip", "link", "set", TUNNEL_DEVICE, "type", "vxlan", "df", "set"),
                ("ip", "link", "set", TUNNEL_DEVICE, "type", "vxlan", "df", "unset"),
            )
            for node in OHIO.nodes
        ],
        _tunnel_device_has(OHIO.nodes[-1], " df set "),
    ),
    path_mtu.tunnel_mtu_too_small(
        EAST.nodes,
        [
            RunCommand(
                node_location(node),
                ("ip", "link", "set", TUNNEL_DEVICE, "mtu", str(path_mtu.LOW_MTU - 50)),
                ("ip", "link", "set", TUNNEL_DEVICE, "mtu", str(TUNNEL_MTU)),
            )
            for node in EAST.nodes
        ],
        _tunnel_device_has(EAST.nodes[-1], f" mtu {path_mtu.LOW_MTU - 50} "),
    ),
    path_mtu.pod_mtu_too_large(
        WEST, [_vxlan_mtu(WEST, UNDERLAY_MTU)], _tunnel_device_has(WEST.nodes[-1], f" mtu {UNDERLAY_MTU} ")
    ),
    path_mtu.pod_mtu_unequal(
        OHIO, [_vxlan_mtu(OHIO, path_mtu.LOW_MTU)], _tunnel_device_has(OHIO.nodes[-1], f" mtu {path_mtu.LOW_MTU} ")
    ),
    Fault(
        name="encapsulation-modes-differ",
        # The Calico API rejects a pool with both modes; writing the custom resource bypasses that validation.
        summary=f"the pool of {OHIO.name} enables IP-in-IP and VXLAN; the other clusters use only VXLAN",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-006",
        steps=(Patch(OHIO.name, _LOCAL_POOL, {"spec": {"ipipMode": "Always"}}),),
        confirm=field_equals(OHIO.name, _LOCAL_POOL, ("spec", "ipipMode"), "Always"),
        follows=frozenset({"NET-ROUTE-013"}),
    ),
)
