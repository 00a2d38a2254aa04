"""Verify Calico's route reflectors, BGPPeers and BGP sessions (NET-ROUTE, MESH-CP)."""

from __future__ import annotations

from collections import Counter, defaultdict

from meshproof import PathRef, requirement
from meshproof.analysis.routing.bgp import (
    describe_state,
    down_cause,
    identity_gaps,
    is_local,
    peer_covers,
)
from meshproof.model.facts import (
    Inventory,
    MeshConfiguration,
    Routing,
)
from meshproof.model.facts.findings import describe_nodes, gap_findings, node_gap
from meshproof.model.formatting import group_by_location, pluralize, qualify_name
from meshproof.model.measurements import format_counts, format_groups
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict, conclude


@requirement("MESH-CP-015", needs=["bgp"])
def test_all_sessions_are_established(plan: Plan, inventory: Inventory, routing: Routing) -> Verdict:
    """Verify that every configured BGP session is Established (MESH-CP-015)."""
    planned = {region.name for region in plan.regions}
    sessions = [session for session in routing.sessions if session.region in planned]
    nodes = [node for node in inventory.nodes if node.region in planned]
    owners = {
        node.internal_ip: qualify_name((node.region, node.name))
        for node in inventory.registered_nodes
        if node.internal_ip
    }
    observed = {(session.region, session.node) for session in sessions}
    down: defaultdict[tuple[str, str, str | None], list[tuple[str, str]]] = defaultdict(list)
    for session in sessions:
        if not session.established:
            address = session.peer_address
            peer = (owners.get(address) if address else None) or str(address or session.name)
            down[peer, describe_state(session), down_cause(session)].append((session.region, session.node))
    return conclude(
        expected="every configured BGP session is Established",
        examined=len(sessions),
        what="BGP sessions",
        measured=format_counts((session.region for session in sessions if session.established), "Established in"),
        violations=[
            Finding(PathRef(describe_nodes(affected, inventory), peer), "an Established session", state, cause)
            for (peer, state, cause), affected in sorted(down.items(), key=lambda item: -len(item[1]))
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *(
                node_gap(node, "BGP sessions", routing.gaps)
                for node in nodes
                if (node.region, node.name) not in observed
            ),
        ],
    )


@requirement("MESH-CP-016")
def test_sessions_are_with_declared_peers(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, routing: Routing
) -> Verdict:
    """Verify that every BGP session has a declared peer, and warn of BGPPeers without a password (MESH-CP-016)."""
    nodes = {(node.region, node.name): node for node in inventory.nodes}
    owners = {node.internal_ip: node for node in inventory.registered_nodes if node.internal_ip is not None}
    meshed = {identity.region for identity in configuration.identities if identity.full_node_mesh}
    planned = {region.name for region in plan.regions}
    sessions = [session for session in routing.sessions if session.region in planned]
    undeclared = []
    for session in sessions:
        node = nodes.get((session.region, session.node))
        if node is None or session.peer_address is None:
            continue
        peer = owners.get(session.peer_address)
        if peer is None:
            declared = any(
                peering.peer_ip == session.peer_address and is_local(peering, node)
                for peering in configuration.peerings
            )
        else:
            declared = (node.region == peer.region and node.region in meshed) or any(
                peer_covers(peering, node, peer) for peering in configuration.peerings
            )
        if not declared:
            peer_name = qualify_name((peer.region, peer.name)) if peer else "not a mesh node"
            undeclared.append(
                ((node.region, node.name), (f"{session.peer_address} (" + peer_name + ")", describe_state(session)))
            )
    observed = {(session.region, session.node) for session in sessions}
    unauthenticated: Counter[str] = Counter(
        peering.region for peering in configuration.peerings if not peering.authenticated
    )
    return conclude(
        expected="every BGP session is with a declared peer",
        examined=len(sessions),
        what="BGP sessions",
        measured=format_groups((session.region, session.peer_address) for session in sessions),
        violations=[
            Finding(
                PathRef(describe_nodes(affected, inventory), peer),
                "only sessions that a BGPPeer declares",
                f"undeclared session: {state}",
                "the session was added to BIRD manually, or its BGPPeer was deleted",
            )
            for affected, peers in group_by_location(undeclared)
            for peer, state in peers
        ],
        gaps=[
            *gap_findings([*inventory.gaps, *configuration.gaps]),
            *identity_gaps(plan, configuration),
            *(
                node_gap(node, "BGP sessions", routing.gaps)
                for key, node in nodes.items()
                if node.region in planned and key not in observed
            ),
        ],
        warnings=[
            f"{region}: {pluralize(number, 'peering')} without a password (BGPPeer spec.password)"
            for region, number in sorted(unauthenticated.items())
        ],
        reference_gaps=gap_findings(configuration.gaps),
    )
