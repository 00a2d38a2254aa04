"""Verify the VPC routes to pod CIDRs that native routing needs (NET-ROUTE-008)."""

from __future__ import annotations

from meshproof import NodeRef, ObjectRef, requirement
from meshproof.analysis.underlay.gateways import (
    describe_route,
)
from meshproof.analysis.underlay.subnets import cloud_gaps, longest_prefix_matches, route_tables
from meshproof.model.facts import (
    Addressing,
    CloudNetworks,
    Inventory,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import missing_region_gaps
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict, conclude, not_applicable, not_tested


@requirement("NET-ROUTE-008", needs=["native-routing", "cloud-network"], supplementary=True)
def test_vpc_routes_pod_cidrs_to_nodes(
    plan: Plan, inventory: Inventory, addressing: Addressing, networks: CloudNetworks
) -> Verdict:
    """Verify that, with native routing, the VPC routes each node's pod CIDR to that node (NET-ROUTE-008)."""
    expected = "the VPC routes the pod CIDR of every node to that node"
    if all(region.allocates_per_pod for region in plan.regions):
        return not_applicable(expected, "block_size is 32: the VPC delivers the addresses that it allocates")
    if plan.underlay.cloud == "gcp":
        return not_tested(expected, "the cloud facts do not include alias IP ranges", opt_in=True)
    addresses = {(node.region, node.name): node.internal_ip for node in inventory.nodes}
    tables, violations = route_tables(plan, networks)
    gaps = [
        *cloud_gaps(plan, networks, "instances"),
        *gap_findings([*inventory.gaps, *addressing.gaps]),
        *missing_region_gaps(plan, (block.region for block in addressing.blocks), "pod CIDRs"),
    ]
    blocks = [
        (table, pod_block)
        for region, table in tables
        if not region.allocates_per_pod
        for pod_block in addressing.blocks
        if pod_block.region == table.region
    ]
    for table, block in blocks:
        address = addresses.get((block.region, block.node or ""))
        if address is None:
            gaps.append(Finding("node " + NodeRef(block.region, block.node), "an InternalIP", "none was observed"))
            continue
        violations += (
            Finding(
                ObjectRef(block.region, f"route table {table.name}, {part}"),
                f"a route to {block.node} ({address})",
                describe_route(route) if route else "no route",
            )
            for part, route in longest_prefix_matches(table.routes, block.cidr)
            if route is None or route.via not in (block.node, str(address))
        )
    return conclude(
        expected=expected,
        examined=len(blocks),
        what="pod CIDRs",
        measured=format_groups((block.node, block.cidr) for _, block in blocks),
        violations=violations,
        gaps=gaps,
    )
