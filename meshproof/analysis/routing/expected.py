"""Derive the expected BGP sessions and route destinations from the plan and the observed nodes and IPAM blocks."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from itertools import combinations, product

from meshproof.model.cidr import PrefixTable, covers, overlaps, parse_ipv4
from meshproof.model.facts import Addressing, AddressPool, FibRoute, Inventory, Node, RibRoute
from meshproof.model.plan import BgpTopology, Plan, RegionPlan

TUNNEL_ADDRESS_ANNOTATIONS = (
    "projectcalico.org/IPv4IPIPTunnelAddr",
    "projectcalico.org/IPv4VXLANTunnelAddr",
    "projectcalico.org/IPv4WireguardInterfaceAddr",
)
"""Node annotations with the addresses that calico-node takes from the pod CIDR."""


@dataclass(frozen=True)
class ExpectedSession:
    """A BGP session that must be Established, as seen from `node`. `peer_as` is None if the plan sets no ASN."""

    node: Node
    peer: Node
    peer_as: int | None


@dataclass(frozen=True)
class RemoteBlock:
    """An IPAM block of a remote cluster, with its valid next hops.

    Attributes:
        region: the block's cluster.
        owners: the names of the owning nodes; several only if NET-ADDR-010 is violated.
        endpoints: the owners' InternalIPs; empty if they are not in the inventory.
        vacated: its owners are absent or deleted nodes, so it needs no route.
    """

    region: str
    cidr: IPv4Network
    owners: tuple[str, ...]
    endpoints: frozenset[IPv4Address]
    vacated: bool = False


def is_reflector(region: RegionPlan, node: Node) -> bool:
    """Return whether the plan selects the node as a route reflector, by name or by label."""
    if region.route_reflector_nodes:
        return node.name in region.route_reflector_nodes
    key, equals, value = (region.route_reflector_selector or "").partition("=")
    label = node.label(key)
    return label is not None and (not equals or label == value)


def list_reflectors(plan: Plan, inventory: Inventory, region: str) -> tuple[Node, ...]:
    """Return the route reflectors of a cluster."""
    planned = plan.region(region)
    return tuple(node for node in inventory.present_nodes if node.region == region and is_reflector(planned, node))


def list_border_nodes(plan: Plan, inventory: Inventory, region: str) -> tuple[Node, ...]:
    """Return the nodes that may peer with other clusters: the route reflectors, or all nodes of a full mesh."""
    if plan.bgp is BgpTopology.FULL_MESH:
        return tuple(node for node in inventory.nodes if node.region == region)
    return list_reflectors(plan, inventory, region)


def expected_ibgp_sessions(plan: Plan, inventory: Inventory) -> Iterator[ExpectedSession]:
    """Yield the iBGP session from each client to each route reflector of its cluster.

    In a full mesh, or where every node is a reflector, all pairs of nodes need a session (RFC 4456, section 6).
    """
    for region in plan.regions:
        local = list_border_nodes(plan, inventory, region.name)
        names = {node.name for node in local}
        clients = [node for node in inventory.nodes if node.region == region.name and node.name not in names]
        for node, reflector in product(clients, local) if clients else combinations(local, 2):
            yield ExpectedSession(node, reflector, region.as_number)


def remote_blocks(plan: Plan, inventory: Inventory, addressing: Addressing) -> dict[str, list[RemoteBlock]]:
    """Map each region to the owned IPAM blocks of all other regions.

    Blocks outside their cluster's pod CIDR are omitted; NET-ADDR-006 reports them.
    """
    addresses = {(node.region, node.name): node.internal_ip for node in inventory.registered_nodes}
    pod_cidrs = {region.name: region.pod_cidrs for region in plan.regions}
    owners: defaultdict[tuple[str, IPv4Network], list[str]] = defaultdict(list)
    for block in addressing.blocks:
        if block.node is not None and block.region in pod_cidrs and covers(pod_cidrs[block.region], block.cidr):
            owners[block.region, block.cidr].append(block.node)
    blocks = []
    departed = departed_owners(inventory, addressing)
    for (region, cidr), names in owners.items():
        endpoints = (addresses.get((region, name)) for name in names)
        vacated = all((region, name) in departed for name in names)
        blocks.append(RemoteBlock(region, cidr, tuple(sorted(set(names))), frozenset(filter(None, endpoints)), vacated))
    return {planned: [block for block in blocks if block.region != planned] for planned in pod_cidrs}


def departed_owners(inventory: Inventory, addressing: Addressing) -> set[tuple[str, str | None]]:
    """Return (region, name) of the absent nodes, and of the deleted ones whose blocks IPAM has yet to release."""
    departed: set[tuple[str, str | None]] = {
        (absent.node.region, absent.node.name) for absent in inventory.absent_nodes
    }
    known = {node.name for node in inventory.registered_nodes} | {pod.node for pod in inventory.pods}
    listed = {node.region for node in inventory.nodes if not inventory.gaps}
    return departed | {
        (block.region, block.node) for block in addressing.blocks if block.region in listed and block.node not in known
    }


def remote_filter(plan: Plan) -> Callable[[FibRoute | RibRoute], bool]:
    """Return a function that tells whether a node's route overlaps the pod or service CIDRs of another region."""
    remote = {
        region.name: [cidr for other in plan.others(region.name) for cidr in (*other.pod_cidrs, other.service_cidr)]
        for region in plan.regions
    }
    return lambda route: route.region not in remote or overlaps(remote[route.region], route.prefix)


def natively_routed_cidrs(plan: Plan, region: RegionPlan) -> tuple[IPv4Network, ...]:
    """Return the region's pod and service CIDRs that the VPCs must route; empty without native routing."""
    if not plan.vpc_routes_pods:
        return ()
    return (*region.pod_cidrs, region.service_cidr) if plan.services_routed else region.pod_cidrs


def address_hosts(plan: Plan, inventory: Inventory) -> dict[IPv4Network, set[IPv4Address]]:
    """Map each pod or tunnel address in its cluster's pod CIDR, as a /32, to the InternalIPs of its nodes."""
    cidrs = {region.name: region.pod_cidrs for region in plan.regions}
    nodes = {(node.region, node.name): node.internal_ip for node in inventory.registered_nodes if node.region in cidrs}
    used = [(pod.region, pod.node or "", pod.ip) for pod in inventory.pods]
    used += [(pod.region, pod.node, address) for pod in inventory.other_pods for address in pod.addresses]
    used += [
        (node.region, node.name, parse_ipv4(value))
        for node in inventory.registered_nodes
        for key, value in node.annotations
        if key in TUNNEL_ADDRESS_ANNOTATIONS
    ]
    hosts: dict[IPv4Network, set[IPv4Address]] = {}
    for region, name, address in used:
        if address and (host := nodes.get((region, name))) and covers(cidrs[region], address):
            hosts.setdefault(IPv4Network(address), set()).add(host)
    return hosts


def planned_nodes(plan: Plan, inventory: Inventory) -> list[Node]:
    """Return the nodes in the plan's regions."""
    names = {region.name for region in plan.regions}
    return [node for node in inventory.nodes if node.region in names]


def prefix_table[Route: (FibRoute, RibRoute)](routes: Iterable[Route]) -> PrefixTable[Route]:
    """Return a node's routes as a longest-prefix table, without the default route, which leads out of the mesh."""
    return PrefixTable((route.prefix, route) for route in routes if route.prefix.prefixlen)


def effective_mode(plan: Plan, pool: AddressPool) -> str:
    """Return an IPPool's encapsulation mode, with "always" for a "cross-subnet" pool that always tunnels in effect.

    CrossSubnet omits the tunnel only if the next hop is in the sender's subnet. It therefore acts as Always if the
    pool's addresses belong to regions that have no node subnet in common with the cluster that has the pool.
    """
    owners = [region for region in plan.regions if overlaps((*region.pod_cidrs, region.service_cidr), pool.cidr)]
    local = plan.region(pool.region).node_cidrs
    is_remote = bool(owners) and not any(overlaps(local, *region.node_cidrs) for region in owners)
    return "always" if pool.encapsulation_mode == "cross-subnet" and is_remote else pool.encapsulation_mode
