"""Verify the node lists, security identities and health probes of Cilium agents (NET-ROUTE, MESH-CP)."""

from __future__ import annotations

from collections import defaultdict
from itertools import product

from meshproof import Finding, PathRef, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.cni_state import agent_gaps, cilium_kubectl, describe_health_age
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import (
    Federation,
    Inventory,
)
from meshproof.model.facts.findings import describe_nodes
from meshproof.model.facts.shared_rows import distinct_rows, equivalent_nodes, node_tables
from meshproof.model.formatting import NodeKey, group_by_location, qualify_name
from meshproof.model.measurements import format_groups
from meshproof.model.plan import mesh_name


@requirement("MESH-CP-015", needs=["tunnel-map"])
def test_agents_reach_all_nodes(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that cilium-health on every node reaches every other node (MESH-CP-015)."""
    results = node_tables(
        federation.health, lambda rows: {(row.cluster, row.name): (row.reachable, row.detail) for row in rows}
    )
    names = {region.name: mesh_name(region) for region in plan.regions}
    nodes = planned_nodes(plan, inventory)
    deviations: list[tuple[NodeKey, tuple[str, bool]]] = []
    details: dict[tuple[str, bool], str] = {}
    pending: defaultdict[str, list[tuple[NodeKey, NodeKey]]] = defaultdict(list)
    examined = 0
    keys = [(node.region, node.name) for node in nodes]
    for group in equivalent_nodes(keys, results):
        table, members = results[group[0]], set(group)
        for node in keys:
            examined += len(group) - (node in members)
            reachable, detail = table.get((names[node[0]], node[1]), (None, ""))
            others = [] if reachable else [agent for agent in group if agent != node]
            if reachable is None and (names[node[0]], node[1]) in table:
                pending[detail or "not probed yet"] += product(others, [node])
            elif others:
                failure = qualify_name(node), reachable is not None
                deviations += product(others, [failure])
                details.setdefault(failure, detail)
    return conclude(
        expected=f"cilium-health reaches all {len(nodes)} nodes from every agent",
        examined=examined,
        what="node-to-node health probes",
        measured=format_groups(
            ((item.cluster, item.name) for item, _ in distinct_rows(federation.health) if item.reachable), "reached"
        )
        + f"; {describe_health_age(federation)}",
        violations=[
            Finding(
                PathRef(describe_nodes(agents, inventory), target),
                "reachable by cilium-health",
                ": ".join(filter(None, ("not reachable" if probed else "not a probe target", details[target, probed]))),
                "the node is down, or the tunnel, ICMP or TCP 4240 to it is blocked"
                if probed
                else "the node is missing from the agent's list: see NET-ROUTE-019",
            )
            for agents, failures in group_by_location(deviations)
            for target, probed in failures
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *agent_gaps(nodes, set(results), "the agent's view of node health", federation),
            *(
                Finding(
                    PathRef(describe_nodes(agents, inventory), describe_nodes(targets, inventory)),
                    "a current probe result",
                    reason,
                )
                for reason, pairs in sorted(pending.items())
                for agents, targets in group_by_location(pairs)
            ),
        ],
        remedy=f"{cilium_kubectl(plan)} exec POD -c cilium-agent -- cilium-health status --verbose",
    )
