"""Encapsulation faults (NET-MTU): tunnel bypass, a wrong port, and tunnels open to any source.

Packets are diverted by policy routing, so routing daemons, CNI agents and the main table stay intact.
"""

from collections.abc import Iterator

from meshproof.lab.admin import node_location
from meshproof.lab.network.cloud import ANY_SOURCE, CHECKED, TABLE
from meshproof.lab.topology import AZURE, CILIUM_PORT, CILIUM_VNI, UNDERLAY_MTU, LabNode, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.facts import SecurityRule
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import MESH_PATHS
from tests.trials.faults.model import Fault, Patch, RunCommand, Step
from tests.trials.faults.steps.calico import FELIX_CONFIGURATION
from tests.trials.faults.steps.cloud import add_rule, router_location
from tests.trials.faults.steps.node import add_link, ip_add, prints, source_nat
from tests.trials.faults.steps.tunnel import tunnel_of

_TUNNEL_BYPASSED = frozenset({"NET-ROUTE-008", "NET-UNDR-013", "NET-UNDR-016"})
"""Affected by a tunnel bypass: it adds a route and unplanned cloud rules."""

_WRONG_DEVICE = "wrong0"


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the encapsulation faults for the lab's CNI: a tunnel bypass, an open tunnel and (Cilium) a wrong port."""
    first, second, third = lab.regions
    a, b, c = first.nodes[0], second.nodes[0], third.nodes[-1]
    location, calico = node_location(a), lab.cni is Cni.CALICO_BGP
    keep_source = source_nat(a, f"ip saddr {a.block} ip daddr {c.block} snat to ip saddr")
    yield Fault(
        name="not-encapsulated-one-way",
        summary=f"traffic from {a.name} to pods on {c.name} takes VPC routes unencapsulated; replies use the tunnel",
        # Azure's plan lists every NSG rule, so the added rule is a violation at a lower layer.
        layer=Layer.UNDERLAY if lab.cloud == AZURE else Layer.ENCAPSULATION,
        requirement="NET-MTU-004",
        steps=(*_route_pods_in_vpc(lab, a, c), keep_source, *_divert(a, c, f"via {first.gateway}")),
        confirm=prints(location, ("ip", "route", "get", str(c.block[2])), f"via {first.gateway} "),
        follows=_TUNNEL_BYPASSED,
    )

    tunnel = tunnel_of(lab)
    ports = (tunnel.port, tunnel.port) if tunnel.port else None
    rule = SecurityRule("tunnel-debug", True, tunnel.protocol, (ANY_SOURCE,), ports=ports, priority=370)
    # Unlike Felix, Cilium does not filter tunnel packets by source.
    any_source = Patch(second.name, FELIX_CONFIGURATION, {"spec": {"externalNodesList": [str(ANY_SOURCE)]}})
    yield Fault(
        name="foreign-tunnels-accepted",
        summary=f"{second.name} accepts encapsulated packets from any source",
        layer=Layer.UNDERLAY,
        requirement="NET-MTU-009",
        steps=(add_rule(lab, second, rule), *([any_source] if calico else [])),
        follows=frozenset({"NET-UNDR-013", "NET-UNDR-014", *(["NET-ROUTE-015"] if calico else [])}),
    )
    if not calico:
        yield Fault(
            name="tunnel-port-differs",
            summary=f"{a.name} sends to pods of {b.name} through a tunnel with UDP port {CILIUM_PORT + 1}",
            layer=Layer.ENCAPSULATION,
            requirement="NET-MTU-004",
            steps=(
                add_link(a, _WRONG_DEVICE, f"up mtu {UNDERLAY_MTU} type vxlan external dstport {CILIUM_PORT + 1}"),
                ip_add(location, "neigh", f"{b.address} lladdr {b.tunnel_mac} dev {_WRONG_DEVICE} nud permanent"),
                *_divert(a, b, f"encap ip id {CILIUM_VNI} dst {b.address} via {b.address} dev {_WRONG_DEVICE} onlink"),
            ),
            follows=MESH_PATHS,
        )


def _divert(a: LabNode, b: LabNode, next_hop: str) -> tuple[Step, ...]:
    """Return steps that route traffic from `a` to the pods of `b` via `next_hop`, ahead of the CNI's routing rules.

    `next_hop` consists of the `ip route` arguments that follow the prefix.
    """
    return (
        ip_add(node_location(a), "route", f"{b.block} {next_hop} table 99"),
        ip_add(node_location(a), "rule", f"preference 5 to {b.block} lookup 99"),
    )


def _route_pods_in_vpc(lab: LabTopology, a: LabNode, b: LabNode) -> Iterator[Step]:
    """Yield steps that let the VPCs carry unencapsulated traffic between the pods of two nodes.

    They add VPC routes and security group rules for both nodes' blocks, and disable the source/destination check.
    """
    for node, other in ((a, b), (b, a)):
        region = lab.region(node.region)
        router, checked = router_location(region), f"element bridge {TABLE} {CHECKED} {{ {node.alias} }}"
        (peering,) = (link for link in lab.peerings_of(node.region) if other.region in (link.a, link.b))
        peer = peering.b_address if peering.a == node.region else peering.a_address
        yield ip_add(router, "route", f"{node.block} via {node.address}")
        yield ip_add(router, "route", f"{other.block} via {peer.ip}")
        yield RunCommand(router, ("nft", f"delete {checked}"), ("nft", f"add {checked}"))
        yield add_rule(lab, region, SecurityRule("remote-pods", True, None, (other.block,), priority=380))
