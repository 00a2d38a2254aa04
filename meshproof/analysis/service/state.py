"""The one assessment of the database, for the answers, the guard, `outage plan`, `watch` and the decision to write.

It joins the database's own status with its pods, their nodes and the lost regions (docs/reference/service.md).
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from meshproof.analysis.formation.members import count_planned_nodes, database_of, has_primary
from meshproof.analysis.formation.refusals import explain_rejection
from meshproof.analysis.service.health import (
    STALLS,
    check_canaries,
    check_links,
    check_ranges,
    check_readiness,
    check_standbys,
    count_leaderless,
    doubtful_leaders,
    live_counts,
    masked_links,
    missing_nodes,
    with_failing_heartbeats,
)
from meshproof.analysis.service.liveness import Liveness, Member, assess_members, conclusive_replies, pod_sign
from meshproof.analysis.service.quorum import Loss, QuorumCount, has_system_range
from meshproof.model.database_condition import DatabaseCondition, PodListing
from meshproof.model.facts import Database, NodeRole, Placement
from meshproof.model.facts.database import count_ranges
from meshproof.model.formatting import pluralize
from meshproof.model.plan import Plan
from meshproof.model.unreachable import lost_regions
from meshproof.model.verdict import Finding, Findings

_INCOMPLETE_METRICS = "its metrics about ranges are incomplete"

_DOUBT = "its health is not confirmed: "


@dataclass(frozen=True)
class Obstacle:
    """A reason why the database is not known to be healthy.

    Attributes:
        is_fault: True if the database is degraded; False if a status is merely unreadable, or there is only a risk.
    """

    text: str
    is_fault: bool


@dataclass(frozen=True)
class Quorum:
    """Whether all of the database's data has a quorum, and so can be written.

    Attributes:
        holds: None if unknown.
        failure: without a quorum, the rest of a sentence that begins with "The database", such as "has no quorum".
        ranges: how many ranges have no quorum or no leader; 0 if that is not known.
        units: the data without a quorum, as far as the placement shows it.
        unknown: if `holds` is None, why, as a clause that can follow "since".
    """

    holds: bool | None
    failure: str = ""
    ranges: int = 0
    units: tuple[Placement, ...] = ()
    unknown: str = ""


@dataclass(frozen=True)
class DatabaseState:
    """The database's health, from its own status and its pods. Each property is computed on first use.

    Attributes:
        database: the status that the database reports; None if it was not queried.
        listing: the database's pods, and the unreachable clusters.
    """

    plan: Plan
    database: Database | None
    listing: PodListing = field(default_factory=PodListing)

    @cached_property
    def members(self) -> tuple[Member, ...]:
        """The database's members, without the dead nodes that were replaced."""
        return tuple(member for member in self._all_members if member.is_planned)

    @property
    def problem(self) -> str:
        """Why the database is not known to be healthy, or "". Outages and `meshproof watch` start only if it is ""."""
        return next((obstacle.text for obstacle in self._obstacles()), "")

    @cached_property
    def fault(self) -> str:
        """Why the database is degraded, or "". A run does not write to a degraded database."""
        return next((obstacle.text for obstacle in self._obstacles() if obstacle.is_fault), "")

    @cached_property
    def quorum(self) -> Quorum:
        """Whether all data has a quorum now.

        For CockroachDB, both replica placement and metrics must show the quorum, and either can show that it is lost.
        """
        if self.database is None:
            return Quorum(None, unknown="it was not queried")
        if has_primary(self.database):
            return self._quorum_of_primary(self.database)
        by_gauges = self._quorum_by_gauges
        is_proven = self._has_placement and self._count.is_proven
        if units := tuple(self._count.unavailable):
            uncounted = count_ranges(self._count.without_live_replica)
            ranges = max(count_ranges(units), uncounted + by_gauges.ranges)
            is_exact = is_proven and by_gauges.holds is not None and ranges == count_ranges(units)
            bound = "" if is_exact else "at least "
            return Quorum(False, f"has no quorum for {bound}{pluralize(ranges, 'range')}", ranges, units)
        if is_proven or not by_gauges.holds:
            return by_gauges
        missing = "that enough members reach each other" if self._has_placement else "where its replicas are"
        return Quorum(None, unknown=f"the run could not see {missing}, though no member reports an unavailable range")

    @cached_property
    def _quorum_by_gauges(self) -> Quorum:
        """The quorum according to the metrics of CockroachDB's live nodes, which omit ranges with no live replica."""
        reported = self.database.counts if self.database else ()
        dead = {member.node for member in self._all_members if member.liveness is Liveness.DEAD}
        # An isolated node takes all its ranges for unavailable.
        counts = [count for count in reported if count.node not in dead and count.live_nodes != 0]
        if not counts and len(reported) >= count_planned_nodes(self.plan):
            return Quorum(False, "has no quorum")
        if unavailable := sum(count.unavailable or 0 for count in counts):
            return Quorum(False, f"has no quorum for {pluralize(unavailable, 'range')}", unavailable)
        may_be_live = [member for member in self.members if member.liveness is not Liveness.DEAD]
        if not counts or len(counts) < len(may_be_live):
            return Quorum(None, unknown="the state of some members' ranges is not known")
        if any(count.unavailable is None for count in counts):
            return Quorum(None, unknown=_INCOMPLETE_METRICS)
        leaderless = count_leaderless(counts)
        if leaderless:
            return Quorum(False, f"has no leader for {pluralize(leaderless, 'range')}", leaderless)
        for symptom in STALLS:
            if any(getattr(count, symptom.gauge) for count in counts):
                return Quorum(None, unknown=f"a member reports {symptom.what}")
        if leaderless is None or not any(count.ranges for count in counts):
            return Quorum(None, unknown=_INCOMPLETE_METRICS)
        if doubts := doubtful_leaders(counts):
            return Quorum(None, unknown=doubts[0].observed)
        return Quorum(True)

    @property
    def is_stopped(self) -> bool:
        """Whether the database has lost quorum for a system range, or for data that cannot be identified."""
        quorum = self.quorum
        are_tables_known = 0 < count_ranges(quorum.units) == quorum.ranges
        return quorum.holds is False and (not are_tables_known or has_system_range(quorum.units))

    @property
    def needs_unready(self) -> Sequence[Placement]:
        """The ranges that lose their quorum if the members that are not ready stop."""
        return self._count.needs_unready

    @property
    def losses(self) -> Sequence[Loss]:
        """The further failures of a member or region that would cost a range its quorum. Unready ones count as lost."""
        return self._count.losses

    @property
    def is_next_loss_known(self) -> bool:
        """Whether `losses` is known to list every failure of one member or region that would cost a quorum."""
        return self._has_placement and self._count.is_next_loss_known

    @property
    def tolerates_loss(self) -> bool:
        """Whether the database is healthy, and all its data keeps a quorum without any one region."""
        return bool(self.quorum.holds) and not self.problem and self.is_next_loss_known and not self.losses

    @cached_property
    def _all_members(self) -> tuple[Member, ...]:
        return assess_members(self.plan, self.database, self.listing)

    @cached_property
    def _count(self) -> QuorumCount:
        lost = lost_regions(self.listing.unreachable)
        return QuorumCount(self.plan, self.database or Database(""), self._all_members, lost)

    @property
    def _has_placement(self) -> bool:
        return bool(self.database and self.database.placement and not self.database.gaps_in("placement"))

    def _quorum_of_primary(self, database: Database) -> Quorum:
        """Return whether PostgreSQL can commit. The primary must have answered: Patroni's member list can be stale."""
        if 2 * len(lost_regions(self.listing.unreachable)) >= len(self.plan.regions):  # its DCS is in every region
            return Quorum(False, "has no quorum")
        if not database.nodes:
            return Quorum(None, unknown="its members could not be listed")
        if faults := check_standbys(database, same_timeline=False).violations:
            return Quorum(False, f"cannot commit, since {faults[0].observed}")
        if database.synchronous is None:  # it is read in a read-write session
            return Quorum(None, unknown="its replication settings could not be read")
        liveness = {member.node: member.liveness for member in self._all_members}
        detached = {link.source for link in database.links if link.healthy is False}
        needed = {NodeRole.PRIMARY: "the primary is not live"}
        if database.synchronous:
            needed[NodeRole.SYNCHRONOUS] = "no synchronous standby replicates"
        worst = Liveness.READY
        for role, failure in needed.items():
            names = [node.name for node in database.nodes if node.role is role and node.name not in detached]
            best = min(map(liveness.__getitem__, names), default=Liveness.DEAD)
            if best is Liveness.DEAD:
                return Quorum(False, f"cannot commit, since {failure}")
            worst = max(worst, best)
        if worst is Liveness.UNKNOWN:
            return Quorum(None, unknown="a member that every commit needs may be down")
        return Quorum(True)

    def _obstacles(self) -> Iterator[Obstacle]:
        for cluster in self.listing.unreachable:
            yield Obstacle(f"its members in {cluster.region} cannot be observed", is_fault=True)
        if self.database:
            yield from self._missing_nodes(self.database)
        else:
            yield from self._missing_pods()
        for member in self.members:
            if member.reason:
                detail = f": {member.detail}" if member.detail else ""
                yield Obstacle(f"{member.name} is {member.reason}{detail}", is_fault=True)
        for pod in self.listing.pods:  # a surplus pod is no member
            if sign := pod_sign(pod):
                yield Obstacle(f"{pod.region}/{pod.name} is {sign.reason}", is_fault=False)
        if self.database:
            yield from self._reported_obstacles(self.database)
            yield from _failed_requests(self.database)
            yield from self._unknowns(self.database)

    def _missing_pods(self) -> Iterator[Obstacle]:
        for region in self.listing.regions:
            actual = sum(pod.region == region for pod in self.listing.pods)
            planned = database_of(self.plan).replicas_in(region)
            if actual < planned:
                yield Obstacle(f"{region} has {actual} of {planned} database pods", is_fault=True)

    def _missing_nodes(self, database: Database) -> Iterator[Obstacle]:
        for finding in missing_nodes(self.plan, database):
            yield Obstacle(f"{finding.subject}: {finding.observed}; expected {finding.expected}", is_fault=True)
        live, planned = sum(member.is_live for member in self.members), count_planned_nodes(self.plan)
        if live < planned and Liveness.UNKNOWN in {member.liveness for member in self.members if not member.reason}:
            error = next((f": {gap.error}" for gap in database.gaps_in("nodes", "liveness")), "")
            basis = f"by readiness replies that the database's CA verifies; liveness is not readable{error}"
            yield Obstacle(f"{live} of {planned} nodes are live, {basis}", is_fault=False)

    def _reported_obstacles(self, database: Database) -> Iterator[Obstacle]:
        for node in database.nodes:
            if node.decommissioning:
                yield Obstacle(f"node {node.name} is decommissioning", is_fault=False)
        violations = [*self._check_data(database).violations, *check_links(self.plan, database).violations]
        for finding in (*violations, *check_canaries(self.plan, database.canaries).violations):
            yield Obstacle(_describe(finding), is_fault=not finding.advisory)
        for count in with_failing_heartbeats(database):  # they give no verdict if the dead nodes are unknown
            yield Obstacle(f"node {count.node} has failing connections, to a dead node or a live one", is_fault=True)
        if self.quorum.holds is False:
            yield Obstacle(f"the database {self.quorum.failure}", is_fault=True)

    def _unknowns(self, database: Database) -> Iterator[Obstacle]:
        replies = [reply for region in self.plan.regions for reply in conclusive_replies(database, region.name)]
        gaps = [*check_readiness(replies).gaps, *self._check_data(database).gaps]
        if database.nodes:  # an SQL user who cannot list them may still start a watch
            gaps += check_links(self.plan, database).findings
        if database.canaries:  # a poll runs none
            gaps += check_canaries(self.plan, database.canaries).gaps
        doubts = [*masked_links(database).values(), *doubtful_leaders(live_counts(database))]
        for gap in sorted(gaps, key=doubts.__contains__):  # a doubt is the `problem` only if there is no other
            yield Obstacle(_DOUBT * (gap in doubts) + _describe(gap), is_fault=False)

    def _check_data(self, database: Database) -> Findings:
        if not has_primary(database):  # that some replica is moving excuses nothing here
            at_rest = tuple(replace(unit, moving=False) for unit in database.placement)
            return check_ranges(self.plan, replace(database, placement=at_rest))
        if database.nodes:
            return check_standbys(database)
        return Findings(gaps=[Finding("the database", "a list of members", "no member is listed")])


def _failed_requests(database: Database) -> Iterator[Obstacle]:
    """Yield an `Obstacle` for each failed SQL statement or login, unless the server merely rejected the user."""
    for gap in database.gaps:
        if gap.shows_fault:
            yield Obstacle(f"{gap.subject}: {gap.error}", is_fault=True)
    for gateway in database.gateways:
        if not gateway.node and not explain_rejection(gateway.detail, gateway.code):
            yield Obstacle(f"clients in {gateway.region} cannot log in: {gateway.detail}", gateway.shows_fault)


def _describe(finding: Finding) -> str:
    return f"{finding.subject}: {finding.observed}"


def is_only_doubt(problem: str) -> bool:
    """Return whether a `DatabaseState.problem` says only that a connection may be masked, or a range may lack a leader.

    All members are then ready and all data is replicated. No outage starts, but no recovery is late because of it.
    """
    return problem.startswith(_DOUBT)


def unless_doubt(problem: str) -> str:
    """Return a `DatabaseState.problem` if it shows that the database has not recovered yet; otherwise ""."""
    return "" if is_only_doubt(problem) else problem


def decide_writes(earlier: DatabaseCondition, state: DatabaseState) -> DatabaseCondition:
    """Return the `earlier` database condition, or a degraded one if the new `state` is the first to show a fault.

    The run may write to the database only if the result is not degraded.
    """
    if earlier.degraded or not state.fault:
        return earlier
    return DatabaseCondition(state.fault, degraded=True)
