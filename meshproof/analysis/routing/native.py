"""Verify node routes and hop counts with native routing, where VPC route tables deliver pod traffic."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from ipaddress import IPv4Network

from meshproof.analysis.reachability.matrix import DIRECT_PATH_TTL
from meshproof.analysis.routing.expected import planned_nodes, remote_filter
from meshproof.model.facts import (
    FibRoute,
    Forwarding,
    Inventory,
    ProbeProtocol,
    ProbeScope,
    ReachabilityMatrix,
    Underlay,
)
from meshproof.model.facts.findings import describe_nodes, gap_findings, node_gap
from meshproof.model.facts.shared_rows import (
    node_tables,
)
from meshproof.model.formatting import format_list, group_by_location, missing_region_gaps
from meshproof.model.measurements import format_groups, format_values
from meshproof.model.plan import Cni, Plan
from meshproof.model.verdict import Finding, Verdict, conclude, not_applicable


def judge_node_routes(plan: Plan, inventory: Inventory, forwarding: Forwarding, *, services: bool = False) -> Verdict:
    """Verify that every node routes the remote pod or service CIDRs to a gateway (NET-ROUTE-008, NET-ROUTE-011)."""
    kind = "service" if services else "pod"
    tables = node_tables(forwarding.routes, list, remote_filter(plan))
    nodes = planned_nodes(plan, inventory)
    required = [
        ((node.region, node.name), cidr)
        for node in nodes
        if (node.region, node.name) in tables
        for other in plan.others(node.region)
        for cidr in ((other.service_cidr,) if services else other.pod_cidrs)
    ]
    problems = ((node, (cidr, problem)) for node, cidr in required for problem in _not_forwarded(tables[node], cidr))
    return conclude(
        expected=f"every node has a route to the {kind} CIDRs of the other regions",
        examined=len(required),
        what=f"routes to remote {kind} CIDRs",
        measured=format_groups((region, cidr) for (region, _), cidr in required),
        violations=[
            Finding(f"{describe_nodes(affected, inventory)} -> {cidr}", "a route to a gateway", problem)
            for affected, details in group_by_location(problems)
            for cidr, problem in details
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *missing_region_gaps(plan, (node.region for node in nodes), "nodes"),
            *(node_gap(node, "routes", forwarding.gaps) for node in nodes if (node.region, node.name) not in tables),
        ],
    )


def _not_forwarded(routes: list[FibRoute], cidr: IPv4Network) -> Iterator[str]:
    """Describe the routes that keep all or part of `cidr` from reaching a gateway."""
    best = {route.prefix: route for route in sorted(routes, key=lambda route: -(route.metric or 0))}
    covering = max((prefix for prefix in best if cidr.subnet_of(prefix)), key=lambda net: net.prefixlen, default=None)
    if covering is None:
        yield "no route"
    for prefix, route in best.items():
        if (prefix == covering or prefix.subnet_of(cidr)) and not any(gateway for gateway, _ in route.gateways):
            devices = format_list(device for _, device in route.gateways)
            yield f"{prefix} is on-link at {devices}" if devices else f"{route.kind} {prefix}"


def judge_hop_count(plan: Plan, matrix: ReachabilityMatrix, underlay: Underlay) -> Verdict:
    """Verify that cross-region pod traffic crosses only its two nodes and the underlay routers (NET-POD-007)."""
    if plan.cni is Cni.CILIUM_CLUSTERMESH:
        return not_applicable("pod traffic takes no extra hops", "Cilium's own hops depend on its host routing mode")
    expected: defaultdict[frozenset[str], set[int]] = defaultdict(set)
    for trace in underlay.traces:
        if trace.reached:
            expected[frozenset((trace.source.region, trace.target.region))].add(DIRECT_PATH_TTL - len(trace.hops) + 1)
    observed: defaultdict[frozenset[str], set[int]] = defaultdict(set)
    echoes = matrix.select(ProbeScope.BETWEEN_CLUSTERS, ProbeProtocol.ICMP)
    for source, target, ttl in zip(echoes.source, echoes.target, echoes.ttl, strict=True):
        pair = frozenset((matrix.endpoints[source].region, matrix.endpoints[target].region))
        observed[pair] |= {ttl} if ttl is not None else set()
    measured = [pair for pair in observed if observed[pair] and expected[pair]]
    return conclude(
        expected="pod traffic between regions takes as many hops as node traffic, plus the two nodes",
        examined=len(measured),
        what="region pairs",
        measured=format_values((ttl for pair in measured for ttl in observed[pair]), "TTL"),
        violations=[
            Finding(
                f"pods of {format_list(sorted(pair))}",
                f"echo replies with TTL {min(expected[pair])} or more",
                f"TTL {min(observed[pair])}",
                "a VPC route sends the pod CIDR through a gateway or another node",
            )
            for pair in measured
            if min(observed[pair]) < min(expected[pair])
        ],
        gaps=[
            *gap_findings(matrix.gaps),
            *(
                Finding(format_list(sorted(pair)), "an echo between pods and a traceroute between nodes", "no reply")
                for pair in observed
                if pair not in measured
            ),
        ],
    )
