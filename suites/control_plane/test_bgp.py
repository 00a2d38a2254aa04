"""Verify all BGP sessions of Calico's nodes (MESH-CP-015)."""

from __future__ import annotations

from collections import Counter, defaultdict
from ipaddress import IPv4Address

from meshproof import Finding, NodeRef, PathRef, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.routing.bgp import (
    describe_state,
    down_cause,
    identity_gaps,
    is_local,
    peer_covers,
)
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import (
    Inventory,
    MeshConfiguration,
    Node,
    Routing,
)
from meshproof.model.facts.findings import describe_nodes, node_gap
from meshproof.model.formatting import NodeKey, pluralize
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_counts


@requirement("MESH-CP-015", needs=["bgp"])
def test_all_sessions_are_established(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, routing: Routing
) -> Verdict:
    """Verify that every BGP session is declared and Established, and warn of missing passwords (MESH-CP-015)."""
    planned = {region.name for region in plan.regions}
    sessions = [session for session in routing.sessions if session.region in planned]
    nodes = {(node.region, node.name): node for node in planned_nodes(plan, inventory)}
    owners = {node.internal_ip: node for node in inventory.registered_nodes if node.internal_ip is not None}
    undeclared: defaultdict[tuple[str, str], list[NodeKey]] = defaultdict(list)
    down: defaultdict[tuple[str, str, str | None], list[NodeKey]] = defaultdict(list)
    for session in sessions:
        key, address = (session.region, session.node), session.peer_address
        peer = owners.get(address) if address else None
        name = NodeRef(peer.region, peer.name) if peer else str(address or session.name)
        if key in nodes and address and not _may_be_declared(configuration, nodes[key], peer, address):
            undeclared[name if peer else f"{name} (not a mesh node)", describe_state(session)].append(key)
        elif not session.established:
            down[name, describe_state(session), down_cause(session)].append(key)
    violations = [
        Finding(
            PathRef(describe_nodes(affected, inventory), peer),
            "only sessions that a BGPPeer declares",
            f"undeclared session: {state}",
            "the session was added to BIRD manually, or its BGPPeer was deleted",
            Layer.SESSION,
        )
        for (peer, state), affected in undeclared.items()
    ]
    violations += (
        Finding(PathRef(describe_nodes(affected, inventory), peer), "an Established session", state, cause)
        for (peer, state, cause), affected in sorted(down.items(), key=lambda item: -len(item[1]))
    )
    observed = {(session.region, session.node) for session in sessions}
    unauthenticated = Counter(peering.region for peering in configuration.peerings if not peering.authenticated)
    return conclude(
        expected="every BGP session is with a declared peer, and is Established",
        examined=len(sessions),
        what="BGP sessions",
        measured=format_counts((session.region for session in sessions if session.established), "Established in"),
        violations=violations,
        gaps=[
            *gap_findings([*inventory.gaps, *configuration.gaps]),
            *identity_gaps(plan, configuration),
            *(node_gap(node, "BGP sessions", routing.gaps) for key, node in nodes.items() if key not in observed),
        ],
        warnings=[
            f"{region}: {pluralize(number, 'peering')} without a password (BGPPeer spec.password)"
            for region, number in sorted(unauthenticated.items())
        ],
    )


def _may_be_declared(configuration: MeshConfiguration, node: Node, peer: Node | None, address: IPv4Address) -> bool:
    """Return whether a BGPPeer or the node-to-node mesh accounts for a session, or some of them are unknown."""
    if configuration.gaps:
        return True
    if peer is None:
        return any(peering.peer_ip == address and is_local(peering, node) for peering in configuration.peerings)
    meshed = any(each.full_node_mesh and each.region == node.region == peer.region for each in configuration.identities)
    return meshed or any(peer_covers(peering, node, peer) for peering in configuration.peerings)
