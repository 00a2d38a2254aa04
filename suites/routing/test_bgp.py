"""Verify Calico's route reflectors, BGPPeers and BGP sessions (NET-ROUTE)."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from itertools import chain, permutations, product

from meshproof import ClusterRef, NodeRef, PathRef, RegionRef, requirement
from meshproof.analysis.availability import down_finding
from meshproof.analysis.routing.bgp import (
    describe_state,
    down_cause,
    identity_gaps,
    is_local,
    peer_covers,
)
from meshproof.analysis.routing.calico_objects import RECOMMENDED_REFLECTORS
from meshproof.analysis.routing.expected import (
    ExpectedSession,
    expected_ibgp_sessions,
    is_reflector,
    list_border_nodes,
    list_reflectors,
)
from meshproof.analysis.routing.peerings import Peerings
from meshproof.analysis.routing.stability import FLAPPING_RESTARTS, RECENT, changed_within
from meshproof.analysis.routing.transit import RegionPair, refuted_questions, transit_only
from meshproof.model.advice import Advice, Fix, FixKind, Kubectl, NextCheck
from meshproof.model.cidr import covers, parse_ipv4
from meshproof.model.facts import (
    BgpPeering,
    BgpSession,
    Inventory,
    MeshConfiguration,
    Node,
    Routing,
)
from meshproof.model.facts.findings import describe_nodes, gap_findings, node_gap
from meshproof.model.facts.shared_rows import reporting_nodes
from meshproof.model.formatting import NodeKey, format_list, grouped, missing_region_gaps, pluralize, qualify_name
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import BgpTopology, Plan, RegionPlan
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.verdict import Finding, Findings, GapReason, Setting, Verdict, conclude
from meshproof.suites import skips

_FULL_MESH = skips.not_applicable_if(lambda plan: plan.bgp is BgpTopology.FULL_MESH, "cni.bgp is full-mesh")

ADDRESS_ANNOTATION = "projectcalico.org/IPv4Address"
"""ADDRESS/PREFIX, from which a node's BIRD connects. calico-node writes it to the Node."""

_REFLECTORS = Correction(SetupStep.ROUTE_REFLECTORS)
_COMPARE_AS = NextCheck("Compare `regions[].as_number` in the environment file with the ASNs of both ends.")


@requirement("NET-ROUTE-002", skip_if=[_FULL_MESH], optional_facts=["routing"])
def test_full_mesh_is_disabled(plan: Plan, configuration: MeshConfiguration, routing: Routing) -> Verdict:
    """Verify that Calico's node-to-node mesh is disabled (NET-ROUTE-002)."""
    identities = {identity.region: identity for identity in configuration.identities}
    meshed = Counter((session.region, session.node) for session in routing.sessions if session.name.startswith("Mesh_"))
    return conclude(
        expected="the node-to-node mesh is disabled in every cluster, and no node has a mesh session",
        examined=sum(identity.full_node_mesh is not None for identity in identities.values()),
        what="clusters",
        measured=f"{meshed.total()} of {len(routing.sessions)} BGP sessions are mesh sessions",
        violations=[
            *(
                Finding(ClusterRef(region), "node-to-node mesh disabled", "nodeToNodeMeshEnabled is true or unset")
                for region, identity in identities.items()
                if identity.full_node_mesh
            ),
            *(
                Finding(
                    "node " + qualify_name(node),
                    "sessions with route reflectors only",
                    pluralize(number, "mesh session"),
                )
                for node, number in sorted(meshed.items())
            ),
        ],
        gaps=[
            *gap_findings([*configuration.gaps, *routing.gaps_in("sessions")]),
            *identity_gaps(plan, configuration),
            *(
                Finding(ClusterRef(region), "nodeToNodeMeshEnabled to be observed", "its value is unknown")
                for region, identity in identities.items()
                if identity.full_node_mesh is None
            ),
        ],
    )


@requirement("NET-ROUTE-003", skip_if=[_FULL_MESH])
def test_clusters_have_reflectors(plan: Plan, inventory: Inventory, configuration: MeshConfiguration) -> Verdict:
    """Verify that every cluster has a route reflector with a unique cluster id (NET-ROUTE-003)."""
    ids = _cluster_ids(configuration)
    found = Findings()
    clusters_by_id: defaultdict[str, set[str]] = defaultdict(set)
    peerings = Peerings(plan, inventory, configuration)
    for region in plan.regions:
        nodes = [node for node in inventory.present_nodes if node.region == region.name]
        reflectors = [node for node in nodes if is_reflector(region, node)]
        if nodes and not reflectors:
            found.violations.append(_no_reflector(region, len(nodes), peerings))
        for node in reflectors:
            found.examined += 1
            cluster_id = ids.get((node.region, node.name))
            found.violations += _wrong_cluster_id(node, cluster_id, region, peerings)
            if cluster_id is not None:
                clusters_by_id[cluster_id].add(region.name)
    found.add(_check_shared_cluster_ids(clusters_by_id, configuration))
    return conclude(
        expected="every cluster has a route reflector with a cluster id that no other cluster of its AS uses",
        remarks=found.remarks,
        examined=found.examined,
        what="route reflectors",
        measured=_describe_cluster_ids(ids),
        violations=found.violations,
        gaps=[*gap_findings(inventory.gaps), *_node_gaps(plan, inventory)],
        reference_gaps=inventory.in_listed_regions(configuration.gaps),
    )


def _cluster_ids(configuration: MeshConfiguration) -> dict[NodeKey, str | None]:
    return {
        (override.region, override.node): override.reflector_cluster_id for override in configuration.node_overrides
    }


def _describe_cluster_ids(ids: Mapping[NodeKey, str | None]) -> str:
    return format_groups(((region, value) for (region, _), value in ids.items()), "cluster id")


def _no_reflector(region: RegionPlan, nodes: int, peerings: Peerings) -> Finding:
    selector = region.route_reflector_selector or format_list(region.route_reflector_nodes)
    finding = Finding(
        ClusterRef(region.name),
        expected=f"a route reflector ({selector})",
        observed=f"none of its {pluralize(nodes, 'node')} is a route reflector",
        cause="without a reflector the cluster exchanges no routes",
    )
    if not peerings.speakers(region):
        return finding
    return replace(finding, advice=peerings.set_up_reflectors(region), correction=_REFLECTORS)


def _wrong_cluster_id(node: Node, cluster_id: str | None, region: RegionPlan, peerings: Peerings) -> Iterator[Finding]:
    subject = "reflector " + NodeRef(node.region, node.name)
    if cluster_id is None:
        yield Finding(
            subject,
            expected="a route reflector cluster id",
            observed="no cluster id",
            cause="a node without a cluster id does not reflect routes",
            advice=peerings.set_up_reflectors(region),
            correction=_REFLECTORS,
        )
    elif region.cluster_id is not None and cluster_id != region.cluster_id:
        yield Finding(subject, f"cluster id {region.cluster_id}", f"cluster id {cluster_id}")


def _check_shared_cluster_ids(clusters_by_id: Mapping[str, set[str]], configuration: MeshConfiguration) -> Findings:
    found = Findings()
    for shared_id, clusters in sorted(clusters_by_id.items()):
        names = format_list(map(RegionRef, sorted(clusters)))
        if _share_an_as(clusters, configuration):
            cause = "within one AS, a reflector drops routes that carry its own cluster id"
            expected = "distinct route reflector cluster ids"
            found.violations.append(Finding(names, expected, f"share {shared_id}", cause=cause))
        elif len(clusters) > 1:
            found.remarks.append(
                f"{names} share the cluster id {shared_id}, which is harmless as long as their ASNs differ"
            )
    return found


def _share_an_as(clusters: set[str], configuration: MeshConfiguration) -> bool:
    """Return whether any two of `clusters` share an ASN. Only then does a shared cluster id matter (RFC 4456, 8)."""
    asns = [identity.as_number for identity in configuration.identities if identity.region in clusters]
    return len(set(asns)) < len(asns)


@requirement("NET-ROUTE-004", needs=["bgp"], skip_if=[_FULL_MESH])
def test_reflectors_are_redundant(plan: Plan, inventory: Inventory) -> Verdict:
    """Verify that every cluster has at least two Ready route reflectors (NET-ROUTE-004)."""
    observed = [region for region in plan.regions if any(node.region == region.name for node in inventory.nodes)]
    violations: list[Finding] = []
    for region in observed:
        violations += _too_few_reflectors(region, list_reflectors(plan, inventory, region.name))
    return conclude(
        expected=f"every cluster has at least {RECOMMENDED_REFLECTORS} Ready route reflectors",
        examined=len(observed),
        what="clusters",
        measured=format_values(
            n.name for region in observed for n in list_reflectors(plan, inventory, region.name) if n.ready
        ),
        violations=violations,
        gaps=gap_findings(inventory.gaps) + _node_gaps(plan, inventory),
    )


def _too_few_reflectors(region: RegionPlan, reflectors: Iterable[Node]) -> Iterator[Finding]:
    ready = sum(node.ready for node in reflectors)
    required = max(RECOMMENDED_REFLECTORS, len(region.route_reflector_nodes))
    if ready < required:
        # The subjects differ so that a waiver for a single reflector does not cover a cluster with none.
        yield Finding(
            "single route reflector of " + RegionRef(region.name) if ready == 1 else ClusterRef(region.name),
            pluralize(required, "Ready route reflector"),
            f"{pluralize(ready, 'route reflector')} Ready, expected {required}",
            cause="a cluster that loses its last reflector exchanges no routes",
        )


@requirement("NET-ROUTE-005", needs=["bgp"], skip_if=[skips.SINGLE_NODES])
def test_ibgp_sessions_are_established(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, routing: Routing
) -> Verdict:
    """Verify the iBGP sessions of each node with its route reflectors, or in the full mesh (NET-ROUTE-005)."""
    peer = "other node" if plan.bgp is BgpTopology.FULL_MESH else "route reflector"
    expected = f"every node has an Established iBGP session with each {peer} of its cluster"
    index = _SessionIndex(Peerings(plan, inventory, configuration), routing)
    sessions = [
        session for session in expected_ibgp_sessions(plan, inventory) if routing.sampled([session.node, session.peer])
    ]
    faults: list[_SessionFault] = []
    unobserved: list[Node] = []
    for session in sessions:
        errors, unread = _check_both_ends(index, session)
        faults += errors
        unobserved += unread
    return conclude(
        expected=expected,
        examined=len(sessions),
        what=f"iBGP sessions{routing.sample_note}",
        measured=_describe_sessions(plan, inventory, routing, internal=True),
        remarks=_age_remarks(plan, inventory, routing, internal=True),
        violations=[
            *(down_finding(NodeRef(down.region, down.node), down) for down in routing.down),
            *_group_findings(faults, inventory),
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *map(index.gap, dict.fromkeys(unobserved)),
            *_reflector_gaps(plan, inventory),
        ],
    )


def _check_both_ends(index: _SessionIndex, session: ExpectedSession) -> tuple[list[_SessionFault], list[Node]]:
    """Check an iBGP session at both nodes; return (at most one fault, nodes whose needed BGP state was not read)."""
    # Both ends are needed: after a peer fails, the other end stays Established until its hold timer expires.
    reverse = ExpectedSession(session.peer, session.node, session.peer_as)
    ends = [end for end in (session, reverse) if index.is_observed(end.node)]
    unread = index.routing.sampled(end.node for end in (session, reverse) if end not in ends)
    errors = [fault for end in ends if (fault := index.check(end))]
    # Report a failed session once, preferring the end that indicates a cause.
    return sorted(errors, key=lambda fault: fault.cause is None)[:1], unread


@requirement("NET-ROUTE-006", needs=["bgp"])
def test_ebgp_sessions_are_established(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, routing: Routing
) -> Verdict:
    """Verify that every route reflector, or one node of a full mesh, peers with each remote cluster (NET-ROUTE-006)."""
    index = _SessionIndex(Peerings(plan, inventory, configuration), routing)
    peerings = list(_cluster_peerings(plan, index))
    faults: list[_SessionFault] = []
    unobserved: list[Node] = []
    for sessions in peerings:
        errors, unread = _check_peering(plan, index, sessions)
        faults += errors
        unobserved += unread
    speaker = "cluster" if plan.bgp is BgpTopology.FULL_MESH else "route reflector"
    return conclude(
        expected=f"every {speaker} has an Established BGP session with each remote cluster's ASN: "
        + format_list((f"{region.name} {region.as_number}" for region in plan.regions), limit=8),
        examined=len(peerings),
        what=f"BGP peerings of a {speaker} with a remote cluster{routing.sample_note}",
        measured=_describe_sessions(plan, inventory, routing, internal=False),
        remarks=_age_remarks(plan, inventory, routing, internal=False),
        violations=[
            *_connection_findings(plan, inventory, index, faults),
            *_sessions_with_unknown_hosts(plan, inventory, configuration, routing),
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *map(index.gap, dict.fromkeys(unobserved)),
            *_reflector_gaps(plan, inventory),
        ],
    )


def _sessions_with_unknown_hosts(
    plan: Plan, inventory: Inventory, configuration: MeshConfiguration, routing: Routing
) -> Iterator[Finding]:
    """Report cross-cluster BGPPeers whose session is Established, although no node has the peer's address.

    The unknown host that answers can announce routes.
    """
    if inventory.gaps or inventory.unreachable:
        return
    owners = {node.internal_ip: node for node in inventory.registered_nodes if node.internal_ip is not None}
    established = {(session.region, session.peer_address) for session in routing.sessions if session.established}
    for peering in _cross_cluster_peerings(plan, configuration, owners):
        if peering.peer_ip and peering.peer_ip not in owners and (peering.region, peering.peer_ip) in established:
            yield Finding(
                f"BGPPeer {peering.name} of " + RegionRef(peering.region),
                "sessions only with nodes of the remote cluster",
                f"its session with {peering.peer_ip} is Established, although no node has that address",
                cause="a deleted node is still running, or another host has its address",
                refutes=(),
                symptom_of="NET-ROUTE-007",
            )


def _check_peering(
    plan: Plan, index: _SessionIndex, sessions: Sequence[ExpectedSession]
) -> tuple[list[_SessionFault], list[Node]]:
    """Check that at least one of `sessions` is Established at both ends.

    Return (faults, nodes whose BGP state is needed for a decision but was not read). Both are empty on success.
    """
    errors = {session: index.check(session) for session in sessions if index.is_observed(session.node)}
    up = [session for session, error in errors.items() if error is None]
    if not up and len(errors) == len(sessions):
        return list(filter(None, errors.values())), []
    # One end stays Established until its hold timer expires, so the other must confirm it.
    remote_errors = _check_remote_ends(plan, index, up)
    if not all(remote_errors):
        return [], []
    unread = _unread_ends(index, sessions)
    if up:
        unread = index.routing.sampled(unread)
    if unread:
        return [], unread
    return list(filter(None, remote_errors)), []


def _check_remote_ends(
    plan: Plan, index: _SessionIndex, sessions: Iterable[ExpectedSession]
) -> list[_SessionFault | None]:
    """Return the fault at the peer's end of each BGP session, or None if it is Established; skip unread peers."""
    reverse = [
        ExpectedSession(session.peer, session.node, plan.region(session.node.region).as_number) for session in sessions
    ]
    return [index.check(session) for session in reverse if index.is_observed(session.node)]


def _unread_ends(index: _SessionIndex, sessions: Iterable[ExpectedSession]) -> list[Node]:
    return [node for session in sessions for node in (session.node, session.peer) if not index.is_observed(node)]


def _connection_findings(
    plan: Plan, inventory: Inventory, index: _SessionIndex, faults: Iterable[_SessionFault]
) -> Iterator[Finding]:
    """Report the faulty sessions, then the pairs of clusters whose sessions are up but carry no routes."""
    by_pair = grouped(((fault.node.region, fault.peer.region), fault) for fault in dict.fromkeys(faults))
    down = _pairs_without_session(index, by_pair)
    filtered = {pair: via for pair, via in transit_only(plan, inventory, index.routing) if pair not in down}
    disconnected = down | filtered.keys()
    refutes = {pair: refuted_questions(plan, pair, disconnected) for pair in (*by_pair, *filtered)}
    spare = {pair for pair in by_pair.keys() - disconnected if _has_working_session(index, pair)}
    judged = (
        replace(fault, refutes=refutes[pair], has_spare=pair in spare)
        for pair, group in by_pair.items()
        for fault in group
    )
    yield from _group_findings(judged, inventory)
    for (local, remote), via in filtered.items():
        yield Finding(
            PathRef(RegionRef(local), RegionRef(remote)),
            "routes from that cluster itself",
            f"learns the routes to its pods only from {format_list(via)}",
            cause="a filter at one end of the direct session rejects them",
            layer=Layer.RIB,
            advice=NextCheck(f"Check the BGPFilters of the BGPPeers between {local} and {remote}, in both clusters."),
            refutes=refutes[local, remote],
        )


def _pairs_without_session(index: _SessionIndex, pairs: Iterable[RegionPair]) -> set[RegionPair]:
    """Return the cluster pairs of `pairs` between which every BGP session is down, each in both orders."""
    down = {pair for pair in pairs if _has_no_session(index, pair)}
    return down | {(remote, local) for local, remote in down}


def _has_no_session(index: _SessionIndex, pair: RegionPair) -> bool:
    nodes, peers = map(index.border_nodes, pair)
    return all(index.is_down(node, peer) or index.is_down(peer, node) for node, peer in product(nodes, peers))


def _has_working_session(index: _SessionIndex, pair: RegionPair) -> bool:
    def is_up(node: Node, peer: Node) -> bool:
        return index.is_observed(node) and not index.is_down(node, peer)

    return any(is_up(node, peer) and is_up(peer, node) for node, peer in product(*map(index.border_nodes, pair)))


def _cluster_peerings(plan: Plan, index: _SessionIndex) -> Iterator[list[ExpectedSession]]:
    """Yield groups of expected cross-cluster BGP sessions, of which at least one per group must be Established.

    A group has one route reflector's sessions with a remote cluster or, in a full mesh, one cluster's with another.
    """
    for region, remote in plan.ordered_pairs():
        nodes, peers = index.border_nodes(region.name), index.border_nodes(remote.name)
        groups = [[ExpectedSession(node, peer, remote.as_number) for peer in peers] for node in nodes]
        if plan.bgp is BgpTopology.FULL_MESH:
            groups = [_configured_sessions(index, list(chain(*groups)))]
        else:
            groups = [group for node, group in zip(nodes, groups, strict=True) if index.routing.sampled([node])]
        yield from filter(None, groups)


def _configured_sessions(index: _SessionIndex, candidates: list[ExpectedSession]) -> list[ExpectedSession]:
    """Return the `candidates` that may be configured: the session was observed, or its node could not be read.

    If none qualifies, return all of them.
    """
    return [
        session for session in candidates if index.find(session) or not index.is_observed(session.node)
    ] or candidates


@requirement("NET-ROUTE-007", needs=["bgp"])
def test_peer_ips_are_current(plan: Plan, inventory: Inventory, configuration: MeshConfiguration) -> Verdict:
    """Verify that cross-cluster BGPPeers point to current border nodes of all remote clusters (NET-ROUTE-007)."""
    owners = {node.internal_ip: node for node in inventory.registered_nodes if node.internal_ip is not None}
    topology = Peerings(plan, inventory, configuration)
    border = {node for region in plan.regions for node in _possible_peers(topology, region)}
    role = "node" if plan.bgp is BgpTopology.FULL_MESH else "reflector"
    peerings = _cross_cluster_peerings(plan, configuration, owners)
    peered, wrong_peer_ips = _check_peer_ips(topology, peerings, owners, border, role)
    observed = _observed_regions(inventory, configuration)
    disconnected = set(permutations(observed, 2)) - _named_pairs(peerings, owners)
    violations = [*_missing_peerings(topology, observed, peered, disconnected, role), *wrong_peer_ips]
    return conclude(
        expected=f"every cross-cluster BGPPeer has the current InternalIP of a remote {role} as its peerIP",
        examined=len(peerings),
        what="cross-cluster BGPPeers",
        measured=format_groups((peering.region, peering.peer_ip) for peering in configuration.peerings),
        violations=violations,
        gaps=[
            *gap_findings(configuration.gaps),
            *identity_gaps(plan, configuration),
            *(gap_findings(inventory.gaps) or _reflector_gaps(plan, inventory)),
        ],
        reference_gaps=inventory.in_listed_regions(inventory.gaps),
    )


def _possible_peers(topology: Peerings, region: RegionPlan) -> Sequence[Node]:
    """Return the nodes of `region` that another cluster's BGPPeer may name, even if they are excluded or down.

    They are all nodes in a full mesh, and otherwise the route reflectors or the nodes that should become reflectors.
    A BGPPeer is not wrong because its node has yet to become a route reflector; NET-ROUTE-003 reports that.
    """
    nodes = [node for node in topology.inventory.registered_nodes if node.region == region.name]
    if topology.plan.bgp is BgpTopology.FULL_MESH:
        return nodes
    return [node for node in nodes if is_reflector(region, node)] or topology.speakers(region)


def _cross_cluster_peerings(
    plan: Plan, configuration: MeshConfiguration, owners: Mapping[IPv4Address, Node]
) -> list[BgpPeering]:
    planned = {region.name for region in plan.regions}
    return [
        peering
        for peering in configuration.peerings
        if peering.region in planned and _is_cross_cluster(plan, peering, owners)
    ]


def _check_peer_ips(
    topology: Peerings,
    peerings: Iterable[BgpPeering],
    owners: Mapping[IPv4Address, Node],
    border: set[Node],
    role: str,
) -> tuple[set[RegionPair], list[Finding]]:
    """Check that each BGPPeer's `peerIP` belongs to a remote node in `border`, the nodes that may peer across clusters.

    Return (the (local, remote) region pairs that have such a BGPPeer, findings for the other BGPPeers).
    """
    peered: set[RegionPair] = set()
    violations = []
    for peering in peerings:
        owner = owners.get(peering.peer_ip) if peering.peer_ip else None
        if owner and owner in border and owner.region != peering.region:
            peered.add((peering.region, owner.region))
        elif owner and owner.region != peering.region and topology.has_cluster_id(owner):
            violations.append(_unplanned_reflector(peering, owner, role))
        elif owner or not topology.inventory.unreachable:  # the nodes of an unreachable cluster are unknown
            violations.append(replace(_wrong_peer_ip(peering, owner, role), refutes=()))
    return peered, violations


def _observed_regions(inventory: Inventory, configuration: MeshConfiguration) -> set[str]:
    return {node.region for node in inventory.nodes} & {identity.region for identity in configuration.identities}


def _named_pairs(peerings: Iterable[BgpPeering], owners: Mapping[IPv4Address, Node]) -> set[RegionPair]:
    """Return the pairs of regions of which the first has a BGPPeer for any node of the second."""
    addressed = ((peering.region, peering.peer_ip) for peering in peerings if peering.peer_ip)
    return {(region, owners[address].region) for region, address in addressed if address in owners}


def _wrong_peer_ip(peering: BgpPeering, owner: Node | None, role: str) -> Finding:
    subject = f"BGPPeer {peering.name} of " + RegionRef(peering.region)
    expected = f"the InternalIP of a remote {role}"
    if owner is None:
        observed = f"peerIP {peering.peer_ip or 'is empty'}, which belongs to no node"
        cause = f"the {role} was replaced, or peerIP was never set"
        controls = ("NET-ROUTE-006", "NET-POD-002") if peering.peer_ip else None  # its successor may have a BGPPeer
        return Finding(subject, expected, observed, cause=cause, controls=controls)
    observed = f"peerIP {peering.peer_ip} is node {NodeRef(owner.region, owner.name)}, not a remote {role}"
    return Finding(subject, expected, observed)


def _unplanned_reflector(peering: BgpPeering, owner: Node, role: str) -> Finding:
    """Return the finding for a BGPPeer whose node reflects routes, although the environment file does not select it."""
    return replace(
        _wrong_peer_ip(peering, owner, role),
        cause=f"{owner.name} has a route reflector cluster id, but `regions[].route_reflectors` does not select it",
        advice=NextCheck(
            f"Compare the labels of {owner.name} with `regions[].route_reflectors` in the environment file."
        ),
        refutes=(),
    )


def _missing_peerings(
    peerings: Peerings, observed: set[str], peered: set[RegionPair], disconnected: set[RegionPair], role: str
) -> Iterator[Finding]:
    for region, other in peerings.plan.ordered_pairs():
        if not {region.name, other.name} <= observed or (region.name, other.name) in peered:
            continue
        yield Finding(
            ClusterRef(region.name),
            expected=f"a peering with {other.name}",
            observed=f"no BGPPeer names a {role} of {other.name}",
            refutes=refuted_questions(peerings.plan, (region.name, other.name), disconnected),
            advice=peerings.peer_with(region, other),
            correction=Correction(SetupStep.BGP_PEERS),
        )


@dataclass(frozen=True)
class _SessionFault:
    """A deviation from the plan at one end of a BGP session."""

    node: Node
    peer: Node
    expected: str
    observed: str
    cause: str | None
    misconfigured: bool = False
    advice: Advice | None = None
    refutes: tuple[str, ...] | None = None
    correction: Correction | None = None
    setting: Setting | None = None
    has_spare: bool = False


class _SessionIndex:
    """Observed BGP sessions, indexed by node."""

    def __init__(self, topology: Peerings, routing: Routing) -> None:
        self._topology = topology
        self._plan = topology.plan
        self._peerings = topology.configuration.peerings
        self._sessions = grouped(((session.region, session.node), session) for session in routing.sessions)
        self._with_routes = reporting_nodes(routing.routes)
        self._gaps = routing.gaps_in("sessions")
        self.routing = routing

    def border_nodes(self, region: str) -> Sequence[Node]:
        """Return a region's nodes that may peer with other clusters: its route reflectors, or all in a full mesh.

        In a full mesh, a node that is excluded from the run counts only if a BGPPeer names it.
        """
        inventory = self._topology.inventory
        border = list_border_nodes(self._plan, inventory, region)
        if self._plan.bgp is not BgpTopology.FULL_MESH:
            return border
        named = {peering.peer_ip for peering in self._peerings if peering.peer_ip}
        peers = (node for node in inventory.registered_nodes if node.region == region and node.internal_ip in named)
        return tuple(dict.fromkeys((*border, *peers)))

    def gap(self, node: Node) -> Finding:
        """Return the finding for a node whose sessions are needed, but were not read."""
        gap = node_gap(node, "BGP sessions", self._gaps)
        if self.routing.sampled([node]):
            return gap
        return replace(gap, observed="needs the tier node-access, which reads all nodes", reason=GapReason.UNSUPPORTED)

    def is_observed(self, node: Node) -> bool:
        """Return whether the node's BGP sessions were read.

        A node without sessions counts as read if its routes were read and it has no gap.
        """
        key = (node.region, node.name)
        queried = key in self._with_routes and not any((gap.region, gap.node) == key for gap in self._gaps)
        return key in self._sessions or queried

    def find(self, planned: ExpectedSession) -> list[BgpSession]:
        """Return the observed BGP sessions of `planned.node` with `planned.peer`, in any state."""
        sessions, address = self._sessions.get((planned.node.region, planned.node.name), ()), planned.peer.internal_ip
        return [session for session in sessions if address is not None and session.peer_address == address]

    def is_down(self, node: Node, peer: Node) -> bool:
        """Return whether the node's BGP session with `peer` is known to be missing, down or flapping, with any ASN."""
        return self.is_observed(node) and self.check(ExpectedSession(node, peer, None)) is not None

    def check(self, planned: ExpectedSession) -> _SessionFault | None:
        """Return the deviation at the session's local end; None if it is Established with the planned ASN."""
        node, peer = planned.node, planned.peer
        expected = "an Established session" + (f" with AS {planned.peer_as}" if planned.peer_as else "")
        sessions = self.find(planned)
        if not sessions:
            return _with_other_address(self._missing(node, peer, expected))
        session = max(sessions, key=lambda candidate: candidate.established)
        if self.routing.from_node_status:
            session = replace(session, peer_as=self._configured_as(node, peer))
        if planned.peer_as is not None and session.peer_as not in (None, planned.peer_as):
            observed = f"configured for AS {session.peer_as}, {describe_state(session)}"
            fault = _SessionFault(node, peer, expected, observed, None, misconfigured=True)
            return self._with_wrong_as(fault, node, peer, session.peer_as, planned.peer_as)
        if session.restarts >= FLAPPING_RESTARTS:
            observed = f"flapping: it had just restarted, and did so {pluralize(session.restarts, 'more time')}"
            cause = (
                "BIRD kept running at both ends: automation, a changing BGPPeer or a device on the path may reset it"
            )
            return _SessionFault(node, peer, f"{expected} that stays up", observed, cause)
        if session.established:
            return None
        fault = _SessionFault(node, peer, expected, describe_state(session), down_cause(session))
        return _with_other_address(self._with_wrong_as_at_peer(fault))

    def _with_wrong_as_at_peer(self, fault: _SessionFault) -> _SessionFault:
        """Add the cause to a session's fault if the peer is configured with the wrong ASN for this node.

        The peer gets no fault of its own while it has a session with another route reflector of this node's cluster.
        """
        node, peer = fault.node, fault.peer
        own_as, configured = self._plan.region(node.region).as_number, self._configured_as(peer, node)
        if own_as and configured and configured != own_as:
            return self._with_wrong_as(fault, peer, node, configured, own_as)
        return fault

    def _with_wrong_as(
        self, fault: _SessionFault, node: Node, peer: Node, configured: int | None, planned: int
    ) -> _SessionFault:
        """Return the fault with cause and advice: `node` expects the ASN `configured` of `peer`, not `planned`."""
        cause = f"the peer ASN is {configured}, but {planned} is planned"
        covering = [peering for peering in self._peerings if peer_covers(peering, node, peer)]
        wrong = [peering for peering in covering if peering.as_number == configured]
        where = f"the BGPPeer {format_list(peering.name for peering in wrong)} in {node.region}"
        if wrong:
            cause += f": see spec.asNumber of {where}"
        remote = self._topology.configuration.identity(peer.region)
        if not (wrong and remote and remote.as_number == planned):  # the BGPPeer may be right, and the plan wrong
            return replace(fault, cause=cause, advice=_COMPARE_AS)
        if any(peering.as_number in (planned, None) for peering in covering):
            check = f"Check the `peerIP` of {where}: another BGPPeer has the planned AS for {peer.internal_ip}."
            return replace(fault, cause=cause, advice=NextCheck(check))
        commands = chain.from_iterable(
            self._topology.patch_command(peering, {"asNumber": planned}) for peering in wrong
        )
        return replace(
            fault,
            cause=cause,
            advice=Fix(FixKind.PEER_AS_NUMBER, f"Set `asNumber: {planned}` in {where}.", tuple(commands)),
            correction=Correction(SetupStep.AS_NUMBERS),
        )

    def _missing(self, node: Node, peer: Node, expected: str) -> _SessionFault:
        observed = "session not configured"
        if not any(peer_covers(peering, node, peer) for peering in self._peerings):
            return self._without_peering(node, peer, expected, observed)
        if self.routing.from_node_status:
            observed = "session disabled or not configured"
            cause = "a matching BGPPeer exists, but the session is disabled in BIRD, or calico-node has not applied it"
        else:
            cause = "a matching BGPPeer exists, but calico-node has not applied it"
        return _SessionFault(node, peer, expected, observed, cause, misconfigured=self.routing.from_node_status)

    def _without_peering(self, node: Node, peer: Node, expected: str, observed: str) -> _SessionFault:
        """Return the fault for a BGP session that no BGPPeer declares.

        For nodes of different clusters it carries no advice, because NET-ROUTE-007 reports the fix.
        """
        cause = f"no BGPPeer of {node.region} selects these two nodes"
        fault = _SessionFault(node, peer, expected, observed, cause, misconfigured=self.routing.from_node_status)
        if setting := self._topology.idle_selector(node, peer):
            advice = NextCheck(f"Compare that selector with the labels of {node.name} and the other nodes.")
            return replace(fault, setting=setting, advice=advice)
        if node.region != peer.region or self._plan.bgp is BgpTopology.FULL_MESH:
            return fault
        set_up = self._topology.set_up_reflectors(self._plan.region(node.region))
        return replace(fault, advice=set_up, correction=_REFLECTORS if isinstance(set_up, Fix) else None)

    def _configured_as(self, node: Node, peer: Node) -> int | None:
        """Return the ASN that `node`'s BGPPeers give for `peer`'s address; None if there are none or they disagree."""
        to_peer = [peering for peering in self._peerings if peering.peer_ip == peer.internal_ip]
        numbers = {peering.as_number for peering in to_peer if is_local(peering, node)}
        return numbers.pop() if len(numbers) == 1 else None


def _with_other_address(fault: _SessionFault) -> _SessionFault:
    """Return the fault with a cause and advice if Calico's address of either node differs from its InternalIP.

    Such a difference can be intended, so it is reported only for a session that has a fault.
    """
    for node in (fault.node, fault.peer):
        address = parse_ipv4(dict(node.annotations).get(ADDRESS_ANNOTATION, "").partition("/")[0])
        if address and node.internal_ip and address != node.internal_ip and not fault.correction:
            cause = f"{node.name} has the address {node.internal_ip}, but Calico has {address} for it"
            check = f"Check whether the node still has {address}. calico-node sets {ADDRESS_ANNOTATION} as it starts."
            command = Kubectl(node.region, ("describe", "node", node.name))
            return replace(fault, cause=cause, advice=NextCheck(check, command))
    return fault


def _group_findings(faults: Iterable[_SessionFault], inventory: Inventory) -> list[Finding]:
    """Return one finding per peer and identical session fault: misconfigured ends first, then larger groups."""
    groups = grouped((replace(fault, node=fault.peer), fault.node) for fault in faults)
    return [
        Finding(
            PathRef(
                describe_nodes([(node.region, node.name) for node in nodes], inventory),
                NodeRef(fault.peer.region, fault.peer.name) + f" ({fault.peer.internal_ip or 'no InternalIP'})",
            ),
            fault.expected,
            fault.observed,
            cause=fault.cause,
            layer=Layer.SESSION,
            advice=fault.advice,
            refutes=fault.refutes,
            correction=fault.correction,
            setting=fault.setting,
            has_spare=fault.has_spare,
        )
        for fault, nodes in sorted(groups.items(), key=lambda group: (not group[0].misconfigured, -len(group[1])))
    ]


def _is_cross_cluster(plan: Plan, peering: BgpPeering, owners: Mapping[IPv4Address, Node]) -> bool:
    """Return whether a BGPPeer has the address or the ASN of another cluster, unlike one for a ToR or cloud router."""
    if peering.peer_ip is None:
        return peering.peer_selector is None  # an unfinished BGPPeer
    region, others = plan.region(peering.region), plan.others(peering.region)
    remote_as_numbers = {other.as_number for other in others} - {region.as_number}
    if peering.as_number in remote_as_numbers:
        return True
    if not any(covers(other.node_cidrs, peering.peer_ip) for other in others):
        return False
    # A subnet that clusters share also has the local nodes and the router.
    owner = owners.get(peering.peer_ip)
    return not covers(region.node_cidrs, peering.peer_ip) or (owner is not None and owner.region != region.name)


def _node_gaps(plan: Plan, inventory: Inventory) -> list[Finding]:
    return missing_region_gaps(plan, (node.region for node in inventory.nodes), "its nodes")


def _reflector_gaps(plan: Plan, inventory: Inventory) -> list[Finding]:
    """Return a gap for each cluster without a route reflector or, in a full mesh, without observed nodes.

    The expected sessions of such a cluster are undefined. NET-ROUTE-003 reports the violation.
    """
    if plan.bgp is BgpTopology.FULL_MESH:
        return _node_gaps(plan, inventory)
    return [
        Finding(ClusterRef(region.name), "a route reflector", "none of its nodes is a route reflector")
        for region in plan.regions
        if not list_reflectors(plan, inventory, region.name)
    ]


def _session_ends(plan: Plan, inventory: Inventory, routing: Routing, *, internal: bool) -> list[BgpSession]:
    """Return the observed BGP sessions with peers in the same cluster if `internal`, otherwise all the others."""
    cidrs = {region.name: region.node_cidrs for region in plan.regions}
    owners = {node.internal_ip: node.region for node in inventory.registered_nodes}

    def is_internal(end: BgpSession) -> bool:
        is_local = owners.get(end.peer_address, end.region) == end.region
        return is_local and covers(cidrs.get(end.region, ()), end.peer_address)

    return [end for end in routing.sessions if is_internal(end) == internal]


def _age_remarks(plan: Plan, inventory: Inventory, routing: Routing, *, internal: bool) -> list[str]:
    ends = _session_ends(plan, inventory, routing, internal=internal)
    if ends and all(end.daemon_age is None for end in ends):
        return ["the age of the sessions is unknown, so one that keeps restarting would go undetected"]
    recent = [
        f"{NodeRef(end.region, end.node)} with {end.peer_address} ({end.age:.0f} s ago)"
        for end in ends
        if end.established and changed_within(end, RECENT)
    ]
    return [f"established recently, while BIRD kept running at both ends: {format_list(recent)}"] if recent else []


def _describe_sessions(plan: Plan, inventory: Inventory, routing: Routing, *, internal: bool) -> str:
    """Return a summary that counts the internal or external BGP sessions by region, peer AS and state."""
    ends = _session_ends(plan, inventory, routing, internal=internal)
    if routing.from_node_status:
        return format_counts(f"{end.state} in {end.region}" for end in ends)
    return format_counts(f"{end.region} -> AS {end.peer_as or 'unknown'} {end.state}" for end in ends)
