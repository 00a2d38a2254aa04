"""Control plane faults on any CNI (MESH-CP): a second CNI plugin, forwarding that depends on the control plane."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address

from analysis.core.layer import Layer
from analysis.core.plan import Cni
from lab.calico.control_plane import TYPHA_HEALTH_PORT
from lab.faults.model import Fault, RunCommand
from lab.faults.steps.node import (
    WATCHDOG_NAME,
    FillEndpointMap,
    ForwardingWatchdog,
    command_succeeds,
    node_location,
    table_is_loaded,
)
from lab.topology import LabNode, LabTopology


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Return the node-level control plane faults."""
    region = lab.regions[-1]
    last = region.nodes[-1]
    yield _second_plugin(region.nodes[1])
    if lab.cni is Cni.CALICO_BGP:
        # Typha runs on that node. Security groups drop this port between nodes, and a timeout is not a refusal.
        yield _health_script(last, (last.address,), TYPHA_HEALTH_PORT)
        yield _endpoint_map_full(last)
    else:
        yield _health_script(last, tuple(node.address for node in region.nodes), region.kvstore_port)


def _endpoint_map_full(node: LabNode) -> Fault:
    """Fill the endpoint map of a node. It must be in the last region, whose control plane the check stops."""
    return Fault(
        name="endpoint-map-full-after-outage",
        summary=f"the endpoint map of {node.name} is full, so a pod created during an outage stays unreachable",
        layer=Layer.FIB,
        requirement="MESH-CP-011",
        steps=(FillEndpointMap(node),),
        confirm=table_is_loaded(node_location(node)),
        follows=frozenset({"NET-POD-010"}),
    )


def _second_plugin(node: LabNode) -> Fault:
    return Fault(
        name="second-plugin",
        summary=f"{node.name} has the VXLAN device of a second CNI plugin, Flannel",
        layer=Layer.CONTROL,
        requirement="MESH-CP-017",
        steps=(
            RunCommand(
                node_location(node),
                ("ip", "link", "add", "flannel.1", "type", "vxlan", "id", "1", "dev", "eth0", "dstport", "8471"),
                ("ip", "link", "del", "flannel.1"),
            ),
        ),
        confirm=command_succeeds(node_location(node), ("ip", "link", "show", "flannel.1")),
        follows=frozenset({"NET-MTU-011"}),
    )


def _health_script(node: LabNode, addresses: tuple[IPv4Address, ...], port: int) -> Fault:
    """Make forwarding depend on the control plane. `node` should be the last node of the last region."""
    return Fault(
        name="traffic-depends-on-the-control-plane",
        summary=f"a script on {node.name} stops forwarding while its cluster's mesh control plane is down",
        layer=Layer.SERVICE,
        requirement="MESH-CP-010",
        steps=(ForwardingWatchdog(node, addresses, port),),
        confirm=command_succeeds(node_location(node), ("pgrep", "-f", WATCHDOG_NAME)),
        follows=frozenset({"MESH-CP-011"}),
    )
