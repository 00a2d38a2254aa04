"""Encapsulation faults (NET-MTU): tunnel bypass, a wrong VNI or port, and tunnels open to any source.

Packets are diverted by policy routing, so routing daemons, CNI agents and the main table stay intact.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from analysis.core.layer import Layer
from analysis.core.plan import Cni
from analysis.facts import SecurityRule
from lab.calico.felix import TUNNEL_MTU
from lab.faults.expectations import MESH_PATHS
from lab.faults.model import Confirm, Fault, NftFilter, Patch, RunCommand, Step
from lab.faults.steps.calico.topology import CALICO
from lab.faults.steps.cloud import EditRouterChain, edit_security_group, router_location, with_rule
from lab.faults.steps.node import command_succeeds, node_location
from lab.faults.steps.tunnel import tunnel_of
from lab.network.cloud import ANY_SOURCE, CHECKED, TABLE
from lab.topology import (
    AZURE,
    CILIUM_PORT,
    CILIUM_VNI,
    UNDERLAY_MTU,
    VXLAN_PORT,
    VXLAN_VNI,
    LabNode,
    LabRegion,
    LabTopology,
)

_DIVERT_TABLE = 99
"""The routing table for diverted packets."""

_PREFERENCE = 5  # before every rule except the lookup of the local table
_TUNNEL_BYPASSED = frozenset({"NET-ROUTE-009", "NET-ROUTE-010", "NET-POD-007", "NET-UNDR-013", "NET-UNDR-016"})
"""Affected by a tunnel bypass: it adds a route, hops and unplanned cloud rules."""

_WRONG_DEVICE = "wrong0"


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Return the encapsulation faults for the lab's CNI."""
    first, second, third = lab.regions[:3]
    a, b = first.nodes[-2], second.nodes[-2]
    yield _unencapsulated_both_ways(lab, a, b)
    yield _unencapsulated_one_way(lab, a, third.nodes[1])
    if lab.cni is Cni.CALICO_BGP:
        yield _wrong_tunnel(
            a,
            b,
            "tunnel-vni-differs",
            f"VNI {VXLAN_VNI + 1}",
            f"mtu {TUNNEL_MTU} type vxlan id {VXLAN_VNI + 1} dstport {VXLAN_PORT} local {a.address} nolearning",
            f"via {b.tunnel_address}",
        )
        felix = f"{CALICO}/felixconfigurations/default"
        any_source = Patch(second.name, felix, {"spec": {"externalNodesList": [str(ANY_SOURCE)]}})
        yield _tunnel_open_to_all(lab, second, (any_source,), frozenset({"NET-ROUTE-015"}))
    else:
        yield _wrong_tunnel(
            a,
            b,
            "tunnel-port-differs",
            f"UDP port {CILIUM_PORT + 1}",
            f"mtu {UNDERLAY_MTU} type vxlan external dstport {CILIUM_PORT + 1}",
            f"encap ip id {CILIUM_VNI} dst {b.address} via {b.address}",
        )
        # Cilium does not filter tunnel packets by source: only the security group does.
        yield _tunnel_open_to_all(lab, second, (), frozenset())


def _unencapsulated_both_ways(lab: LabTopology, a: LabNode, b: LabNode) -> Fault:
    return Fault(
        name="not-encapsulated-both-ways",
        summary=f"pods on {a.name} and {b.name} communicate unencapsulated over VPC routes",
        layer=_bypass_layer(lab),
        requirement="NET-MTU-005",
        steps=(*_route_pods_in_vpc(lab, a, b), *_bypass_tunnel(lab, a, b), *_bypass_tunnel(lab, b, a)),
        confirm=_is_routed_via(a, b, lab.region(a.region).gateway),
        follows=_TUNNEL_BYPASSED | {"NET-MTU-004"},
    )


def _unencapsulated_one_way(lab: LabTopology, a: LabNode, b: LabNode) -> Fault:
    return Fault(
        name="not-encapsulated-one-way",
        summary=f"{a.name} sends unencapsulated to pods on {b.name}; replies use the tunnel",
        layer=_bypass_layer(lab),
        requirement="NET-MTU-004",
        steps=(*_route_pods_in_vpc(lab, a, b), *_bypass_tunnel(lab, a, b)),
        confirm=_is_routed_via(a, b, lab.region(a.region).gateway),
        follows=_TUNNEL_BYPASSED | {"NET-MTU-005"},
    )


def _bypass_layer(lab: LabTopology) -> Layer:
    """Return the root cause layer. Azure's plan lists every NSG rule, so the added rule is a lower-layer violation."""
    return Layer.UNDERLAY if lab.plan.underlay.cloud == "azure" else Layer.ENCAPSULATION


def _wrong_tunnel(a: LabNode, b: LabNode, name: str, mismatch: str, device: str, route: str) -> Fault:
    """Send from `a` to the pods of `b` through a second, mismatched tunnel.

    `device` holds arguments of `ip link add`, and `route` the next hop arguments of `ip route add`.
    """
    location = node_location(a)
    rule = f"preference {_PREFERENCE} to {b.block} lookup {_DIVERT_TABLE}"
    commands = (
        f"ip link add {_WRONG_DEVICE} {device}",
        f"ip link set {_WRONG_DEVICE} up",
        *_vtep_entries(b),
        f"ip route add {b.block} {route} dev {_WRONG_DEVICE} onlink table {_DIVERT_TABLE}",
        f"ip rule add {rule}",
    )
    return Fault(
        name=name,
        summary=f"{a.name} sends to pods of {b.name} through a tunnel with {mismatch}",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-004",
        steps=(
            RunCommand(
                location,
                ("sh", "-ec", "; ".join(commands)),
                ("sh", "-c", f"ip rule del {rule}; ip link del {_WRONG_DEVICE}"),
            ),
        ),
        confirm=command_succeeds(location, ("ip", "link", "show", _WRONG_DEVICE)),
        follows=MESH_PATHS - {"NET-MTU-004"},
    )


def _tunnel_open_to_all(lab: LabTopology, region: LabRegion, steps: Sequence[Step], follows: frozenset[str]) -> Fault:
    """Open the tunnel protocol to any source in the security group. `steps` disable the nodes' own source filter."""
    priority = 370 if lab.cloud == AZURE else None
    tunnel = tunnel_of(lab)
    ports = (tunnel.port, tunnel.port) if tunnel.port else None
    rule = SecurityRule("tunnel-debug", True, tunnel.protocol, (ANY_SOURCE,), ports=ports, priority=priority)
    return Fault(
        name="foreign-tunnels-accepted",
        summary=f"{region.name} accepts encapsulated packets from any source",
        layer=Layer.UNDERLAY,
        requirement="NET-MTU-009",
        steps=(edit_security_group(lab, region, with_rule(rule)), *steps),
        confirm=command_succeeds(
            router_location(region), ("sh", "-c", f"nft list table bridge {TABLE} | grep -q {rule.name}")
        ),
        follows=frozenset({"NET-UNDR-013", "NET-UNDR-014"}) | follows,
    )


def _vtep_entries(node: LabNode) -> tuple[str, ...]:
    """Return commands that add the neighbour and FDB entries of a remote VTEP."""
    return (
        f"ip neigh add {node.tunnel_address} lladdr {node.tunnel_mac} dev {_WRONG_DEVICE} nud permanent",
        f"ip neigh add {node.address} lladdr {node.tunnel_mac} dev {_WRONG_DEVICE} nud permanent",
        f"bridge fdb add {node.tunnel_mac} dev {_WRONG_DEVICE} dst {node.address} 2> /dev/null || true",
    )


def _bypass_tunnel(lab: LabTopology, a: LabNode, b: LabNode) -> tuple[Step, ...]:
    """Route traffic from `a` to the pods of `b` through the gateway, without masquerading."""
    rule = f"preference {_PREFERENCE} to {b.block} lookup {_DIVERT_TABLE}"
    route = f"{b.block} via {lab.region(a.region).gateway} table {_DIVERT_TABLE}"
    return (
        NftFilter(
            node_location(a),
            "  chain postrouting { type nat hook postrouting priority 90; "
            f"ip saddr {a.block} ip daddr {b.block} snat to ip saddr; }}",
        ),
        RunCommand(
            node_location(a),
            ("sh", "-ec", f"ip route add {route}; ip rule add {rule}"),
            ("sh", "-c", f"ip rule del {rule}; ip route del {route}"),
        ),
    )


def _route_pods_in_vpc(lab: LabTopology, a: LabNode, b: LabNode) -> tuple[Step, ...]:
    """Add VPC routes and security group rules for both nodes' blocks, and disable the source/destination check."""
    steps: list[Step] = []
    for node, other in ((a, b), (b, a)):
        region = lab.region(node.region)
        routes = (
            f"{node.block} via {node.address}",
            f"{other.block} via {_peer_address(lab, node.region, other.region)}",
        )
        check_entry = f"element bridge {TABLE} {CHECKED} {{ {node.alias} }}"
        priority = 380 if lab.cloud == AZURE else None
        rule = SecurityRule("remote-pods", True, None, (other.block,), priority=priority)
        group: EditRouterChain = edit_security_group(lab, region, with_rule(rule))
        steps += (
            RunCommand(
                router_location(region),
                ("sh", "-ec", "; ".join(f"ip route add {route}" for route in routes)),
                ("sh", "-c", "; ".join(f"ip route del {route}" for route in routes)),
            ),
            RunCommand(router_location(region), ("nft", f"delete {check_entry}"), ("nft", f"add {check_entry}")),
            group,
        )
    return tuple(steps)


def _peer_address(lab: LabTopology, region: str, other: str) -> str:
    """Return the address of the other region's router on the peering link."""
    (peering,) = (link for link in lab.peerings_of(region) if other in (link.a, link.b))
    return str((peering.b_address if peering.a == region else peering.a_address).ip)


def _is_routed_via(a: LabNode, b: LabNode, gateway: object) -> Confirm:
    command = f"ip route get {b.block[2]} | grep -q 'via {gateway} '"
    return command_succeeds(node_location(a), ("sh", "-c", command))
