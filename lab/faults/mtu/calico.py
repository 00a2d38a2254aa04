"""MTU and encapsulation faults on Calico (NET-MTU)."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.calico.felix import TUNNEL_MTU
from lab.faults.model import Confirm, Fault, Patch, RunCommand
from lab.faults.mtu import path_mtu
from lab.faults.steps.calico.topology import CALICO
from lab.faults.steps.node import node_location
from lab.faults.steps.objects import field_equals
from lab.faults.steps.tunnel import tunnel_of
from lab.topology import UNDERLAY_MTU, LabNode, LabRegion, LabTopology

_FELIX = f"{CALICO}/felixconfigurations/default"
_LOCAL_POOL = f"{CALICO}/ippools/default-ipv4-ippool"


def _link_has(device: str, node: LabNode, text: str) -> Confirm:
    show = ["ip", "-details", "link", "show", device]
    return lambda control: text in control.run(node_location(node), show, check=False).out


def _tunnel_mtu(mode: str, region: LabRegion, mtu: int) -> Patch:
    return Patch(region.name, _FELIX, {"spec": {f"{mode}MTU": mtu}})


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults."""
    east, ohio, west = lab.regions
    device, mode = tunnel_of(lab).device, lab.encapsulation.value
    other_mode = "vxlanMode" if mode == "ipip" else "ipipMode"
    # IP-in-IP copies DF to the outer header (RFC 2003, section 3.1), so a black hole between nodes affects pods too.
    inherited = {"NET-MTU-002", "NET-MTU-003"} if mode == "ipip" else set()
    return (
        path_mtu.frag_needed_filtered(east, ohio, frozenset({"MESH-CP-006", "MESH-CP-018", *inherited})),
        path_mtu.outer_df_set(
            ohio,
            west,
            [
                RunCommand(
                    node_location(node),
                    ("ip", "link", "set", device, "type", "vxlan", "df", "set"),
                    ("ip", "link", "set", device, "type", "vxlan", "df", "unset"),
                )
                for node in ohio.nodes
            ],
            _link_has(device, ohio.nodes[-1], " df set "),
        ),
        path_mtu.tunnel_mtu_too_small(
            east.nodes,
            [
                RunCommand(
                    node_location(node),
                    ("ip", "link", "set", device, "mtu", str(path_mtu.LOW_MTU - 50)),
                    ("ip", "link", "set", device, "mtu", str(TUNNEL_MTU)),
                )
                for node in east.nodes
            ],
            _link_has(device, east.nodes[-1], f" mtu {path_mtu.LOW_MTU - 50} "),
        ),
        path_mtu.pod_mtu_too_large(
            west, [_tunnel_mtu(mode, west, UNDERLAY_MTU)], _link_has(device, west.nodes[-1], f" mtu {UNDERLAY_MTU} ")
        ),
        path_mtu.pod_mtu_unequal(
            ohio,
            [_tunnel_mtu(mode, ohio, path_mtu.LOW_MTU)],
            _link_has(device, ohio.nodes[-1], f" mtu {path_mtu.LOW_MTU} "),
        ),
        Fault(
            name="encapsulation-modes-differ",
            # The Calico API rejects a pool with both modes; writing the custom resource bypasses that validation.
            summary=f"the pool of {ohio.name} enables IP-in-IP and VXLAN; the other clusters use one of them",
            layer=Layer.ENCAPSULATION,
            requirement="NET-MTU-006",
            steps=(Patch(ohio.name, _LOCAL_POOL, {"spec": {other_mode: "Always"}}),),
            confirm=field_equals(ohio.name, _LOCAL_POOL, ("spec", other_mode), "Always"),
            follows=frozenset({"NET-ROUTE-013"}),
        ),
    )
