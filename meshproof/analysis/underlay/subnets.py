"""Select the instances, subnets and routes of a VPC that belong to its Kubernetes cluster."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from ipaddress import IPv4Network

from meshproof.model.cidr import overlaps
from meshproof.model.facts import CloudNetworks, CloudRoute, Instance, Inventory, RouteTable, SecurityGroup
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, missing_region_gaps
from meshproof.model.plan import Plan, RegionPlan
from meshproof.model.subjects import ObjectRef
from meshproof.model.verdict import Finding

AZURE_DEFAULT_BLACKHOLES = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")))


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


def route_tables(
    plan: Plan, networks: CloudNetworks, *, pods: bool = False
) -> tuple[list[tuple[RegionPlan, RouteTable]], list[Finding]]:
    """Return the tables of the node and, optionally, pod subnets, and a violation for each subnet without one."""
    tables, violations = {}, []
    observed = {table.region for table in networks.route_tables}
    for region in (each for each in plan.regions if each.name in observed):
        for subnet in (cluster_subnets if pods else node_subnets)(region, networks):
            if table := route_table_of(networks, region.name, subnet):
                tables[table] = region
            else:
                violations.append(_missing_route_table(networks, region, subnet))
    return [(region, table) for table, region in tables.items()], violations


def _missing_route_table(networks: CloudNetworks, region: RegionPlan, subnet: IPv4Network) -> Finding:
    tables = [table.name for table in networks.route_tables if table.region == region.name]
    return Finding(
        ObjectRef(region.name, f"subnet {subnet}"),
        "an associated route table",
        f"none of {format_list(tables)} is associated with it",
        "the subnet falls back to the VPC's main table, which has no peering routes",
    )


def cloud_gaps(plan: Plan, networks: CloudNetworks, *parts: str) -> list[Finding]:
    """Return the gaps in route tables and in the named fields of the cloud facts."""
    seen = {table.region for table in networks.route_tables}
    return gap_findings(networks.gaps, "route_tables", *parts) + missing_region_gaps(plan, seen, "its route tables")
