"""Evaluate the liveness of database nodes, their connections, and reads after writes."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import replace
from itertools import permutations

from meshproof.analysis.formation.members import (
    current_nodes,
    database_of,
    describe_database_node,
    describe_replicas,
    has_primary,
    region_of_node,
)
from meshproof.analysis.formation.refusals import explain_refusal
from meshproof.model.facts import Database, NodeRole
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.measurements import format_durations, format_values
from meshproof.model.plan import Plan
from meshproof.model.subjects import PathRef, RegionRef
from meshproof.model.verdict import Finding, Verdict, conclude

OK = 200


def check_live_nodes(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-001: verify that every region has the planned number of live nodes."""
    expected = f"live nodes in {len(plan.regions)} regions, {describe_replicas(plan)}"
    current = current_nodes(plan, database)
    node_regions = {node.name: region_of_node(plan, node) for node in database.nodes}
    live = Counter(node_regions[node.name] for node in database.nodes if node.live)
    unknown = [node for node in database.nodes if node.live is None]
    gaps = gap_findings(database.gaps, "nodes")
    gaps += [
        Finding(describe_database_node(plan, node), "a liveness status", "liveness not reported") for node in unknown
    ]
    unlocated = sum(not node.has_descriptor for node in database.nodes if node.live)
    gaps += gossip_gaps(plan, database)
    violations = []
    for region in plan.regions if database.nodes else ():
        replicas = database_of(plan).replicas_in(region.name)
        dead = [node for node in database.nodes if node.live is False and node_regions[node.name] == region.name]
        too_few = live[region.name] + unlocated < replicas and region.name not in {
            node_regions[node.name] for node in unknown
        }
        if too_few or live[region.name] > replicas:
            names = f"; {format_list(describe_database_node(plan, node) for node in dead)} not live" if dead else ""
            violations.append(
                Finding(
                    "database in " + RegionRef(region.name),
                    f"{pluralize(replicas, 'live node')}",
                    f"{pluralize(live[region.name], 'live node')}{names}",
                    "a pod is down or cannot reach its peers" if live[region.name] < replicas else None,
                )
            )
    violations += [
        Finding(
            describe_database_node(plan, node), f"to be in one of {_regions(plan)}", f"its region is {node.region!r}"
        )
        for node in database.nodes
        if node.live and node.has_descriptor and node_regions[node.name] not in {region.name for region in plan.regions}
    ]
    return conclude(
        expected=expected,
        examined=len(current),
        what="database nodes",
        measured=f"{live.total()} live, {describe_replicas(plan)}",
        violations=violations,
        gaps=gaps,
        warnings=[
            f"{describe_database_node(plan, node)} is dead but still a member: decommission it"
            for node in database.nodes
            if node not in current
        ],
    )


def check_links(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-010: verify the connections between database nodes."""
    nodes = {node.name: node for node in database.nodes}
    known = {(link.source, link.target): link for link in database.links}
    pairs: defaultdict[tuple[str, str], list[tuple[str, str]]] = defaultdict(list)
    for source, target in expected_links(replace(database, nodes=current_nodes(plan, database))):
        pairs[region_of_node(plan, nodes[source]), region_of_node(plan, nodes[target])].append((source, target))
    violations, missing = [], []
    for (source_region, target_region), links in pairs.items():
        subject = PathRef("nodes of " + RegionRef(source_region), "nodes of " + RegionRef(target_region))
        reported = [known.get(link) for link in links]
        broken = [link for link in reported if link and link.healthy is False]
        unreported = sum(link is None or link.healthy is None for link in reported)
        if broken:
            observed = f"{len(broken)} of {pluralize(len(links), 'connection')} not healthy"
            detail = f": {broken[0].detail}" if broken[0].detail else ""
            cause = "traffic in this direction is blocked, or a node is down"
            violations.append(Finding(subject, "healthy connections", observed + detail, cause))
        elif unreported:
            missing.append(
                Finding(subject, "the status of every connection", f"{unreported} of {len(links)} not reported")
            )
    return conclude(
        expected=f"every node has a healthy connection to {'the primary' if has_primary(database) else 'every other'}",
        examined=sum(map(len, pairs.values())),
        what="inter-node connections",
        measured=format_values(
            f"{source} -> {target}: {len(links)} healthy" for (source, target), links in pairs.items()
        ),
        violations=violations,
        gaps=[*gap_findings(database.gaps, "links", "nodes"), *missing],
    )


def expected_links(database: Database) -> list[tuple[str, str]]:
    """Return the (source, target) node names that must be connected.

    Peers need a full mesh. With a primary, each standby needs a link to or from it, and all reported links count.
    """
    if not has_primary(database):
        return list(permutations((node.name for node in database.nodes), 2))
    names = {node.name for node in database.nodes}
    pairs = [(link.source, link.target) for link in database.links if {link.source, link.target} <= names]
    primaries = [node.name for node in database.nodes if node.role is NodeRole.PRIMARY]
    for primary in primaries:
        for standby in names.difference(primaries):
            if (primary, standby) not in pairs and (standby, primary) not in pairs:
                pairs.append((primary, standby))
    return pairs


def gossip_gaps(plan: Plan, database: Database) -> list[Finding]:
    """Return a gap for each current node whose address and locality are unknown."""
    return [
        Finding(f"node {node.name}", "its address and locality", "it has a liveness record but is not in gossip")
        for node in current_nodes(plan, database)
        if not node.has_descriptor
    ]


def _regions(plan: Plan) -> str:
    return format_list(region.name for region in plan.regions)


def check_read_after_write(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-011: verify read-after-write consistency between all regions."""
    reads = {(read.written_in, read.read_in): read for read in database.cross_region_reads}
    violations: list[Finding] = []
    gaps = gap_findings(database.gaps, "cross_region_reads")
    for source, target in plan.ordered_pairs():
        read = reads.get((source.name, target.name))
        subject = "written in " + RegionRef(source.name) + ", read in " + RegionRef(target.name)
        if read and read.seen is False:
            delay = f" {read.latency * 1000:.0f} ms after the commit" if read.latency is not None else ""
            cause = "the read is stale, or went to a different database cluster"
            violations.append(Finding(subject, "the committed row", f"row not found{delay}", cause))
        elif (read is None and not gaps) or (read and read.seen is None):
            reason = explain_refusal(read.detail) or read.detail if read and read.detail else "not attempted"
            gaps.append(Finding(subject, "a completed write and read", reason))
    return conclude(
        expected="a row committed in one region is immediately visible in every other",
        examined=len(reads),
        what="cross-region reads",
        measured=format_durations((read.latency for read in reads.values()), "read after"),
        violations=violations,
        gaps=gaps,
    )
