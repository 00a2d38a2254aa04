"""Control plane faults on any CNI (MESH-CP): a second CNI plugin, forwarding that depends on the control plane."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address

from analysis.core.layer import Layer
from analysis.core.plan import Cni
from lab.calico.control_plane import TYPHA_HEALTH_PORT
from lab.faults.model import Command, Fault
from lab.faults.steps.node import WATCHDOG_NAME, DropsUnlessServed, FullMap, command_succeeds, place, table_is_loaded
from lab.topology import LabNode, LabTopology


def faults(lab: LabTopology) -> Iterator[Fault]:
    """The faults of this module for that lab."""
    region = lab.regions[-1]
    last = region.nodes[-1]
    yield second_plugin(region.nodes[1])
    if lab.cni is Cni.CALICO_BGP:
        # Typha runs on that node. Security groups drop this port between nodes, and a timeout is not a refusal.
        yield health_script(last, (last.address,), TYPHA_HEALTH_PORT)
        yield no_room_after_an_outage(last)
    else:
        yield health_script(last, tuple(node.address for node in region.nodes), region.store_port)


def no_room_after_an_outage(node: LabNode) -> Fault:
    """A node's endpoint table is full, in the region whose control plane is stopped: the last one."""
    return Fault(
        name="endpoint-map-full-after-outage",
        summary=f"a table of {node.name} is full: a pod that was made during an outage is not delivered to afterwards",
        layer=Layer.FIB,
        requirement="MESH-CP-011",
        steps=(FullMap(node),),
        confirm=table_is_loaded(place(node)),
        follows=frozenset({"NET-POD-010"}),
    )


def second_plugin(node: LabNode) -> Fault:
    """A device that another network plug-in makes."""
    return Fault(
        name="second-plugin",
        summary=f"{node.name} has Flannel's device: another network plug-in was there, or still is",
        layer=Layer.CONTROL,
        requirement="MESH-CP-017",
        steps=(
            Command(
                place(node),
                ("ip", "link", "add", "flannel.1", "type", "vxlan", "id", "1", "dev", "eth0", "dstport", "8471"),
                ("ip", "link", "del", "flannel.1"),
            ),
        ),
        confirm=command_succeeds(place(node), ("ip", "link", "show", "flannel.1")),
        follows=frozenset({"NET-MTU-011"}),
    )


def health_script(node: LabNode, addresses: tuple[IPv4Address, ...], port: int) -> Fault:
    """A node whose traffic depends on the control plane. It should be the last one of the last region."""
    return Fault(
        name="traffic-depends-on-the-control-plane",
        summary=f"a script on {node.name} stops forwarding as long as its cluster's mesh control plane does not answer",
        layer=Layer.SERVICE,
        requirement="MESH-CP-010",
        steps=(DropsUnlessServed(node, addresses, port),),
        confirm=command_succeeds(place(node), ("pgrep", "-f", WATCHDOG_NAME)),
        follows=frozenset({"MESH-CP-011"}),
    )
