"""Select the instances, subnets and routes of a VPC that belong to its Kubernetes cluster."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from ipaddress import IPv4Network

from meshproof.model.cidr import overlaps
from meshproof.model.facts import CloudNetworks, CloudRoute, Instance, Inventory, RouteTable, SecurityGroup
from meshproof.model.plan import Plan, RegionPlan


def scope_to_nodes(plan: Plan, inventory: Inventory, networks: CloudNetworks) -> CloudNetworks:
    """Drop the instances that are not verified nodes, and expand references to the nodes' own security groups.

    A region keeps all its instances if fewer than `node_count` of them can be matched to nodes.
    """
    instances: list[Instance] = []
    groups: list[SecurityGroup] = []
    for region in plan.regions:
        addresses = {node.internal_ip for node in inventory.nodes if node.region == region.name}
        local = [instance for instance in networks.instances if instance.region == region.name]
        matched = [instance for instance in local if instance.address in addresses]
        nodes = matched if len(matched) >= region.node_count else local
        instances += nodes
        groups += (_expand(group, region, nodes) for group in networks.security_groups if group.region == region.name)
    return replace(networks, instances=tuple(instances), security_groups=tuple(groups))


def _expand(group: SecurityGroup, region: RegionPlan, nodes: list[Instance]) -> SecurityGroup:
    """A group that all nodes have also covers future nodes, and pods with addresses of the nodes' interfaces."""
    cluster = region.node_cidrs + (region.pod_cidrs if region.allocates_per_pod else ())
    rules = (
        replace(rule, sources=tuple(dict.fromkeys(cluster + rule.sources)))
        if nodes and all(rule.source_group in node.groups for node in nodes)
        else rule
        for rule in group.rules
    )
    return replace(group, rules=tuple(rules))


def node_subnets(region: RegionPlan, networks: CloudNetworks) -> list[IPv4Network]:
    """Return the subnets for the region's node CIDRs. Of several in one CIDR, those with instances count, if any."""
    addresses = [instance.address for instance in networks.instances if instance.region == region.name]
    selected = []
    for cidr in region.node_cidrs:
        subnets = _subnets(region, networks, [cidr])
        selected += [subnet for subnet in subnets if any(each in subnet for each in addresses)] or subnets or [cidr]
    return selected


def cluster_subnets(region: RegionPlan, networks: CloudNetworks) -> list[IPv4Network]:
    """Return the node subnets and, if the VPC allocates pod addresses, the dedicated pod subnets."""
    dedicated = [
        cidr for cidr in region.pod_cidrs if region.allocates_per_pod and not overlaps(region.node_cidrs, cidr)
    ]
    return node_subnets(region, networks) + _subnets(region, networks, dedicated)


def _subnets(region: RegionPlan, networks: CloudNetworks, cidrs: list[IPv4Network]) -> list[IPv4Network]:
    vpcs = (vpc for vpc in networks.networks if vpc.region == region.name)
    return [subnet for vpc in vpcs for subnet in vpc.subnets if overlaps(cidrs, subnet)]


def route_table_of(networks: CloudNetworks, region: str, subnet: IPv4Network) -> RouteTable | None:
    """Return the route table that is associated with a subnet."""
    return next((table for table in networks.route_tables if table.region == region and subnet in table.subnets), None)


def longest_prefix_matches(
    routes: Iterable[CloudRoute], cidr: IPv4Network
) -> Iterator[tuple[IPv4Network, CloudRoute | None]]:
    """Partition a CIDR by longest prefix match into (part, route). The route is None if nothing matches."""
    unmatched = [cidr]
    for route in sorted(routes, key=lambda route: -route.destination.prefixlen):
        rest: list[IPv4Network] = []
        for part in unmatched:
            if part.subnet_of(route.destination):
                yield part, route
            elif route.destination.subnet_of(part):
                yield route.destination, route
                rest += part.address_exclude(route.destination)
            else:
                rest.append(part)
        unmatched = rest
    yield from ((part, None) for part in unmatched)
