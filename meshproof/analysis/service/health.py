"""The parts of a healthy database (docs/reference/service.md): members, links, ranges and canaries.

The checks of a run report them as verdicts, and `state.DatabaseState` joins them for everything else. The measure of
service follows the same symptoms over time.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import permutations, product

from meshproof.analysis.formation.members import (
    count_planned_nodes,
    current_nodes,
    database_of,
    describe_database_node,
    has_primary,
    region_of_node,
)
from meshproof.analysis.formation.refusals import explain_rejection, with_sqlstate
from meshproof.model.advice import NextCheck
from meshproof.model.facts import CanaryResult, Database, HealthResponse, NodeRole, RangeSample, ReplicationCount
from meshproof.model.facts.database import count_ranges
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.measurements import format_values
from meshproof.model.plan import Plan
from meshproof.model.subjects import PathRef, PodRef, RegionRef
from meshproof.model.verdict import Finding, Findings, Verdict, conclude

REJECTED_REQUEST = range(300, 500)
"""HTTP statuses that concern the request, and not the node's health."""

CONNECTION_CLASSES = 4
"""A CockroachDB node has up to this many connections to each peer: default, system, rangefeed and Raft."""

LEADER_SKEW = 0.01
"""The share of Raft leaders that the gauges can miss while leaders move, as nodes refresh at different times."""


@dataclass(frozen=True)
class Symptom:
    """A CockroachDB gauge that is 0 on every healthy node, with the likely cause of a higher value.

    Attributes:
        gauge: its field in `ReplicationCount`.
        metric: its name in reports.
        what: the things that it counts, in the plural.
    """

    gauge: str
    metric: str
    what: str
    cause: str


UNAVAILABLE = Symptom(
    "unavailable", "ranges_unavailable", "unavailable ranges", "a majority of their voters is on dead nodes"
)
_NO_PROGRESS = "Raft messages are lost between live nodes, or a disk has stalled"
TRIPPED = Symptom("tripped", "replica circuit breakers", "tripped breakers", _NO_PROGRESS)
STALLS = (
    TRIPPED,
    Symptom("slow_raft", "requests_slow_raft", "requests stuck in Raft", _NO_PROGRESS),
)
"""With `UNAVAILABLE` and `count_leaderless`, the signs of a range that does not serve."""

UNDER_REPLICATED = Symptom(
    "underreplicated", "ranges_underreplicated", "under-replicated ranges", "a node is dead or out of disk"
)
"""The gauge of ranges that lack a replica. Such ranges still serve, as in every rolling restart."""

BROKEN_LINKS = Symptom(
    "broken_links", "rpc_connection_unhealthy", "broken connections between nodes", "traffic between them is blocked"
)
"""What `check_links` finds, as a gauge that can be polled without SQL. It does not name the peers."""


def missing_nodes(plan: Plan, database: Database) -> Iterator[Finding]:
    """Yield a violation for each region that is known to have fewer live nodes than planned."""
    if not database.nodes:
        return
    nodes = grouped(((region_of_node(plan, node), node.live), node) for node in database.nodes)
    unlocated = len(nodes["", True])  # they may be in any region
    for region in (planned.name for planned in plan.regions):
        planned = database_of(plan).replicas_in(region)
        live = len(nodes[region, True])
        has_unknown_liveness = nodes[region, None] or nodes["", None]
        if live + unlocated >= planned or has_unknown_liveness:
            continue
        dead = format_list(describe_database_node(plan, node) for node in nodes[region, False])
        observed = pluralize(live, "live node") + (f"; {dead} not live" if dead else "")
        cause = "a pod is down or cannot reach its peers"
        yield Finding("database in " + RegionRef(region), pluralize(planned, "live node"), observed, cause=cause)


def check_readiness(replies: Iterable[HealthResponse]) -> Findings:
    """Return a violation for each database health endpoint that is silent or fails, and a gap for HTTP 3xx or 4xx.

    A node that drains, or has just died, still counts as live but fails here.
    """
    found = Findings()
    for reply in replies:
        finding = Finding(PodRef(reply.region, reply.pod), f"200 at {reply.path}", reply.describe())
        if reply.status is None:
            found.violations.append(finding)
        elif reply.status in REJECTED_REQUEST:
            found.gaps.append(finding)
        elif reply.status != HTTPStatus.OK:
            found.violations.append(replace(finding, cause="the node is starting, is draining or has lost quorum"))
    return found


def check_standbys(database: Database, *, same_timeline: bool = True) -> Findings:
    """Check that the database has one primary, a synchronous standby if it needs one, and by default one timeline."""
    live = [node for node in database.nodes if node.live]
    roles = [node.role for node in live]
    timelines = {node.timeline for node in live}
    needs_standby = database.synchronous and len(live) > 1
    if roles.count(NodeRole.PRIMARY) != 1:
        observed = "there is no primary"
    elif needs_standby and NodeRole.SYNCHRONOUS not in roles:
        observed = "there is no synchronous standby"
    elif same_timeline and len(timelines) > 1:
        observed = f"members are on several timelines: {sorted(map(str, timelines))}"
    else:
        return Findings()
    return Findings(violations=[Finding("the database", "one primary, which all standbys follow", observed)])


def check_links(plan: Plan, database: Database) -> Verdict:
    """Verify that each database node has a healthy connection to every other, or to the primary (DB-FORM-010).

    Nodes that were replaced are left out.
    """
    nodes = {node.name: node for node in database.nodes}
    known = {(link.source, link.target): link for link in database.links}
    pairs: defaultdict[tuple[str, str], list[tuple[str, str]]] = defaultdict(list)
    for source, target in _expected_links(replace(database, nodes=current_nodes(plan, database))):
        pairs[region_of_node(plan, nodes[source]), region_of_node(plan, nodes[target])].append((source, target))
    violations, missing = [], []
    masked = masked_links(database)
    for (source_region, target_region), links in pairs.items():
        subject = PathRef("nodes of " + RegionRef(source_region), "nodes of " + RegionRef(target_region))
        reported = [known[link] for link in links if link in known]
        broken = [link for link in reported if link.healthy is False]
        settled = (link.healthy is not None or link.unused or link.source in masked for link in reported)
        unreported = len(links) - sum(settled)
        if broken:
            observed = f"{len(broken)} of {pluralize(len(links), 'connection')} not healthy"
            detail = f": {broken[0].detail}" if broken[0].detail else ""
            cause = "traffic in this direction is blocked, or a node is down"
            violations.append(Finding(subject, "healthy connections", observed + detail, cause=cause))
        elif unreported:
            missing.append(
                Finding(subject, "the status of every connection", f"{unreported} of {len(links)} not reported")
            )
    unused = sum(link.unused for link in database.links)
    return conclude(
        expected=f"every node has a healthy connection to {'the primary' if has_primary(database) else 'every other'}",
        examined=sum(map(len, pairs.values())),
        what="inter-node connections",
        measured=format_values(
            f"{source} -> {target}: {len(links)} healthy" for (source, target), links in pairs.items()
        ),
        violations=violations or list(failing_heartbeats(database)),
        gaps=[*gap_findings(database.gaps, "links", "nodes"), *missing, *masked.values()],
        remarks=[f"not counted as broken: {pluralize(unused, 'connection')} that no node has needed"] * bool(unused),
    )


def failing_heartbeats(database: Database) -> Iterator[Finding]:
    """Yield a finding for each database node whose gauge counts more broken connections than dead nodes explain.

    The gauge is used because the latencies in `database.links` can be stale.
    """
    if not database.nodes or any(node.live is None for node in database.nodes):
        return  # the gauge also counts the connections to a node that was replaced
    for count in with_failing_heartbeats(database):
        observed = f"{BROKEN_LINKS.what}: {count.broken_links} ({BROKEN_LINKS.metric})"
        yield Finding(node_subject(database, count.node), "healthy connections", observed, cause=BROKEN_LINKS.cause)


def with_failing_heartbeats(database: Database) -> list[ReplicationCount]:
    """Return the metrics of the database nodes that count more broken connections than the dead nodes can explain."""
    explicable = CONNECTION_CLASSES * sum(node.live is False for node in database.nodes)
    return [count for count in live_counts(database) if (count.broken_links or 0) > explicable]


def masked_links(database: Database) -> dict[str, Finding]:
    """Return, by node, a gap for each count of broken connections that dead nodes may explain, but need not.

    The gauge does not name the peers. It is put down to the dead nodes only if the node has a latency to every live
    peer, and counts no more than one connection for each dead node, or than every other node that counts any.
    """
    dead = {node.name for node in database.nodes if node.live is False}
    failing = {count.node: count.broken_links for count in live_counts(database) if count.broken_links}
    are_dead_known = all(node.live is not None for node in database.nodes)
    peers = {node.name for node in database.nodes} - dead
    unmeasured = {link.source for link in database.links if link.healthy is None and link.target in peers}
    found = {}
    for node, count in failing.items() if dead or not are_dead_known else ():
        usual = max(len(dead), min((value for other, value in failing.items() if other != node), default=0))
        if node in unmeasured or count > usual or not are_dead_known:
            observed = f"it counts {pluralize(count, 'broken connection')}, and a dead node may hide one to a live node"
            advice = "; decommission the dead nodes that will not return" if dead else ""
            found[node] = Finding(node_subject(database, node), "healthy connections", observed + advice)
    return found


def _expected_links(database: Database) -> list[tuple[str, str]]:
    """Return the (source, target) node names that must be connected.

    Peers need a full mesh. With a primary, each standby needs a link to or from it, and all reported links count.
    """
    if not has_primary(database):
        return list(permutations((node.name for node in database.nodes), 2))
    names = {node.name for node in database.nodes}
    pairs = [(link.source, link.target) for link in database.links if {link.source, link.target} <= names]
    primaries = [node.name for node in database.nodes if node.role is NodeRole.PRIMARY]
    for primary in primaries:
        for standby in sorted(names.difference(primaries)):
            if (primary, standby) not in pairs and (standby, primary) not in pairs:
                pairs.append((primary, standby))
    return pairs


def check_ranges(plan: Plan, database: Database) -> Findings:
    """Check that every range is fully replicated, has a leader and makes progress, by `database.counts`."""
    dead = {node.name for node in database.nodes if node.live is False}
    counts = live_counts(database)
    missing = gap_findings(database.gaps, "counts") or list(_unreported_nodes(plan, database, counts))
    found = Findings(gaps=list(missing), examined=len(counts))
    moving = any(unit.moving for unit in database.placement)
    for symptom, count in product((UNAVAILABLE, *STALLS, UNDER_REPLICATED), counts):
        subject = node_subject(database, count.node)
        expected = f"no {symptom.what}"
        value = getattr(count, symptom.gauge)
        if value is None:
            found.gaps.append(Finding(subject, expected, f"its {symptom.what} are not reported"))
        elif value == 0:
            continue
        elif symptom is UNDER_REPLICATED and moving:
            found.gaps.append(Finding(subject, "stable replica placement", "rebalancing in progress"))
        else:
            found.violations.append(Finding(subject, expected, f"{symptom.what}: {value}", cause=symptom.cause))
    if not missing:
        found.add(_check_leaders(counts))
    if dead:
        found.add(_check_uncounted_ranges(database, dead))
    elif not missing:
        found.gaps += _possibly_uncounted_ranges(database)
    has_only_breakers = len(found.violations) == sum(bool(count.tripped) for count in counts)
    if has_only_breakers:
        found.violations = list(map(_as_only_symptom, found.violations))
    return found


def live_counts(database: Database) -> list[ReplicationCount]:
    """Return the gauges of the nodes that are not known to be dead. Over SQL, a dead node's last gauges remain."""
    dead = {node.name for node in database.nodes if node.live is False}
    return [count for count in database.counts if count.node not in dead]


def _check_uncounted_ranges(database: Database, dead: Set[str]) -> Findings:
    """Report the ranges without a live replica, which no gauge counts (CockroachDB issues 19644 and 91165)."""
    found = Findings(gaps=gap_findings(database.gaps, "placement"))
    in_use = (unit for unit in database.placement if not unit.dropped)
    lost = grouped((unit.owner, unit) for unit in in_use if all(replica.node in dead for replica in unit.replicas))
    for owner, units in lost.items():
        observed = f"{pluralize(count_ranges(units), 'range')} without a live replica"
        found.violations.append(Finding(owner, f"no {UNAVAILABLE.what}", observed, cause=UNAVAILABLE.cause))
    return found


def _possibly_uncounted_ranges(database: Database) -> Iterator[Finding]:
    """Yield an inconclusive finding for ranges with replicas only on nodes that have no liveness record or metrics.

    These nodes may be dead, and then no metric counts the ranges as unavailable.
    """
    unknown = {node.name for node in database.nodes if node.live is None} - {count.node for count in database.counts}
    for unit in database.placement if unknown else ():
        if not unit.dropped and unknown.issuperset(replica.node for replica in unit.replicas):
            yield Finding(unit.owner, f"no {UNAVAILABLE.what}", "no node with a replica reports its ranges")


def _as_only_symptom(breaker: Finding) -> Finding:
    """Return the finding about a tripped replica circuit breaker, downgraded to an advisory.

    Use it if there is no other symptom: a replica that merely awaits removal also trips its breaker (CockroachDB issue
    104567).
    """
    return replace(
        breaker,
        cause="a replica awaits removal, or cannot reach the other replicas of its range",
        advice=NextCheck("Find the replica in the Problem Ranges report of the DB Console."),
        advisory=True,
    )


def node_subject(database: Database, name: str) -> str:
    """Return a finding's subject for a database node: "REGION: node ID", or "database: node ID" without a region."""
    region = next((node.region for node in database.nodes if node.name == name), "")
    return (RegionRef(region) if region else "database") + f": node {name}"


def _unreported_nodes(plan: Plan, database: Database, counts: Sequence[ReplicationCount]) -> Iterator[Finding]:
    reporting = {count.node for count in counts}
    live = {node.name for node in database.nodes if node.live}
    for name in sorted(live - reporting):
        yield Finding(node_subject(database, name), "range metrics", "range metrics not collected")
    due = max([count_planned_nodes(plan), *(count.live_nodes or 0 for count in counts)])
    if not live and len(reporting) < due:
        yield Finding("the database", "range metrics", f"{len(reporting)} of {due} nodes report their ranges")


def _check_leaders(counts: Sequence[ReplicationCount]) -> Findings:
    subject, expected = "the database", "a leader for every range"
    leaderless = count_leaderless(counts)
    found = Findings()
    if leaderless is None:
        found.gaps.append(Finding(subject, expected, "a node does not report its ranges, leaders or replicas"))
    elif leaderless:
        observed = f"{pluralize(leaderless, 'range')} {'has' if leaderless == 1 else 'have'} no leader"
        found.violations.append(Finding(subject, expected, observed, cause=_NO_PROGRESS))
    elif not any(count.ranges for count in counts):
        found.gaps.append(Finding(subject, expected, "no node reports a range"))
    found.gaps += doubtful_leaders(counts)
    return found


def doubtful_leaders(counts: Sequence[ReplicationCount]) -> list[Finding]:
    """Return a gap if ranges lack a leader, and the gauges show neither that they are idle nor that some are busy."""
    if count_leaderless(counts) != 0 or not (most := count_leaderless(counts, at_most=True)):
        return []
    observed = f"{pluralize(most, 'range')} without a leader may be idle or busy"
    return [Finding("the database", "a leader for every range", observed)]


def count_leaderless(nodes: Sequence[RangeSample | ReplicationCount], *, at_most: bool = False) -> int | None:
    """Return the number of ranges without a leader, from the gauges of all live nodes; None if a gauge is missing.

    Idle (quiescent) ranges are not counted: with an epoch-based lease, they may elect a leader only on a request.
    The gauge of quiescence counts replicas, and does not say whose leaders are missing. So as many as the idle share of
    the ranges are left out or, with `at_most`, only those for which no replica is left that is awake.
    """

    def total(gauge: str) -> int | None:
        values = [getattr(node, gauge) for node in nodes]
        return sum(values) if values and None not in values else None

    ranges, leaders, replicas = total("ranges"), total("leaders"), total("replicas")
    if ranges is None or leaders is None:
        return None
    if leaders == 0:  # the range of the liveness records is never idle
        return ranges
    missing = ranges - leaders
    quiescent = sum(node.quiescent or 0 for node in nodes)
    if quiescent and missing > LEADER_SKEW * ranges:
        if not replicas:
            return None
        missing = min(missing, replicas - quiescent) if at_most else missing - round(ranges * quiescent / replicas)
    return missing if missing > LEADER_SKEW * ranges else 0


def check_canaries(plan: Plan, results: Sequence[CanaryResult]) -> Findings:
    """Check that each of the user's canary queries succeeded from every region.

    A query that was not run, or that the server rejects, is inconclusive and not a violation.
    """
    by_client = {(result.name, result.region): result for result in results}
    expected = "its canaries to succeed"
    found = Findings()
    for canary, region in product(database_of(plan).canaries, plan.regions):
        subject = "clients in " + RegionRef(region.name)
        result = by_client.get((canary.name, region.name))
        if result is None:
            found.gaps.append(Finding(subject, expected, f"the canary {canary.name} was not run"))
        elif result.succeeded:
            continue
        elif explain_rejection(result.detail, result.code):
            observed = f"{describe_failure(result)}; check its query and the SQL user's privileges"
            found.gaps.append(Finding(subject, expected, observed))
        else:
            cause = "a range of its tables is unavailable, a transaction holds a lock, or the query reads too much"
            found.violations.append(Finding(subject, expected, describe_failure(result), cause=cause))
    return found


def describe_failure(result: CanaryResult) -> str:
    """Return a text like "the canary orders fails (SQLSTATE 57014)"."""
    detail = f": {result.detail}" if result.detail else ""
    return with_sqlstate(f"the canary {result.name} fails{detail}", result.code)
