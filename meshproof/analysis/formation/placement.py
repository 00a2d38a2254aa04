"""Verify that replica placement tolerates the loss of any one region (DB-FORM, DB-SURV-012).

A Raft range needs a majority of its voters. With synchronous primary-standby replication every voter has every
acknowledged write, so one surviving voter is enough.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace

from meshproof.analysis.formation.members import (
    WORKLOADS_DATABASE,
    database_of,
    has_primary,
    is_stand_in,
    region_of_node,
    stand_in_lacks,
)
from meshproof.analysis.formation.zone_config import find_restricting_zone
from meshproof.model.facts import Database, Placement, SurvivalGoal, ZoneConfiguration
from meshproof.model.facts.database import split_owner
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import check_file_first, format_list, pluralize
from meshproof.model.measurements import format_counts, format_groups
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict, conclude, not_applicable

MIN_REGIONS = 3
"""Each unit needs replicas in this many regions, or in all if there are fewer."""

COCKROACHDB_REMEDY = "run ALTER DATABASE ... SURVIVE REGION FAILURE, which requires three regions"
PATRONI_REMEDY = "enable synchronous_mode and synchronous_mode_strict in Patroni, with a standby in another region"
ZONE = "zone"
"""The survival goal that does not cover a region failure."""


@dataclass(frozen=True)
class ReplicaLayout:
    """The distribution of a unit's replicas over regions. Units with the same layout share one finding.

    Attributes:
        voters: (region, number of voters), sorted.
        non_voting: regions that have only non-voting replicas.
    """

    voters: tuple[tuple[str, int], ...]
    non_voting: tuple[str, ...]

    @property
    def regions(self) -> frozenset[str]:
        """The known regions that have a replica."""
        return frozenset({*dict(self.voters), *self.non_voting} - {""})

    def __str__(self) -> str:
        """Format as "voters: 2 in us-east-1, 1 in us-east-2; non-voters in us-west-1"."""
        voters = ", ".join(f"{number} in {region or 'no region'}" for region, number in self.voters) or "none"
        return f"voters: {voters}" + (f"; non-voters in {format_list(self.non_voting)}" if self.non_voting else "")


def replica_layout(placement: Placement) -> ReplicaLayout:
    """Return the replica layout of a unit."""
    voters: defaultdict[str, int] = defaultdict(int)
    for replica in placement.replicas:
        if replica.voter:
            voters[replica.region] += 1
    non_voting = {replica.region for replica in placement.replicas} - voters.keys()
    return ReplicaLayout(tuple(sorted(voters.items())), tuple(sorted(non_voting)))


def loses_quorum(
    plan: Plan, database: Database, unit: Placement, regions: Collection[str], spared: Collection[str] | None = None
) -> bool:
    """Return whether a unit is unavailable without these regions. Every prediction and verdict rests on this.

    Voters of unknown region count as lost. With `spared`, each region loses only one node, which is none of those.
    """
    hit = [x.region for x in unit.replicas if x.voter and x.region in regions and x.node not in (spared or ())]
    if spared is None and has_primary(database) and 2 * len(regions) >= len(plan.regions):
        return True  # Patroni's DCS has one member per region, and needs a majority
    voters = [replica.region for replica in unit.replicas if replica.voter]
    left = len(voters) - voters.count("") - len(hit if spared is None else set(hit))
    return left < (1 if has_primary(database) else len(voters) // 2 + 1)


def critical_regions(plan: Plan, database: Database, unit: Placement) -> tuple[str, ...]:
    """Return the regions, among those with a replica, whose loss makes a unit unavailable."""
    regions = sorted(replica_layout(unit).regions) or [""]
    return tuple(region for region in regions if loses_quorum(plan, database, unit, {region} - {""}))


def is_shared(unit: Placement) -> bool:
    """Return whether every database may depend on a unit: it holds system data, or is known only by its start key."""
    return unit.system or unit.owner.startswith("/")


def by_actual_region(plan: Plan, database: Database) -> Database:
    """Locate replicas by their pods where possible: an outage hits a pod whatever its locality says."""
    regions = {node.name: "" if node.live is False else region_of_node(plan, node) for node in database.nodes}
    placement = tuple(
        replace(
            unit, replicas=tuple(replace(r, region=r.region and regions.get(r.node, r.region)) for r in unit.replicas)
        )
        for unit in database.placement
    )
    return replace(database, placement=placement)


def placement_gaps(plan: Plan, database: Database) -> list[Finding]:
    """Return the reasons why the placement cannot show what the loss of a planned region does."""
    reported = {replica.region for unit in database.placement for replica in unit.replicas} - {""}
    planned = {region.name for region in plan.regions}
    gaps = gap_findings(database.gaps, "placement")
    if reported - planned and planned - reported:
        observed = f"the localities name {format_list(sorted(reported - planned))}, which the environment file lacks"
        gaps.append(Finding("placement", "the regions of the environment file", observed))
    return gaps or ([] if database.placement else [Finding("placement", "to be observed", "no range is listed")])


@dataclass(frozen=True)
class Survival:
    """Whether a database survives the loss of a region, and why.

    Attributes:
        survives: None if unknown.
        declared: it fails only through data in `database.single_region`.
    """

    database: str
    region: str
    survives: bool | None
    why: str
    declared: bool = False


def survival_table(plan: Plan, database: Database) -> list[Survival]:
    """Predict from the current voters whether each database survives the loss of each region."""
    database = by_actual_region(plan, database)
    gaps, units = placement_gaps(plan, database), [unit for unit in database.placement if not unit.dropped]
    lost = {x.name: [unit for unit in units if loses_quorum(plan, database, unit, [x.name])] for x in plan.regions}
    return [_survival(plan, database, goal, region, lost[region], gaps) for goal in database.goals for region in lost]


def _survival(
    plan: Plan, database: Database, goal: SurvivalGoal, region: str, units: Sequence[Placement], gaps: Sequence[Finding]
) -> Survival:
    """Decide one cell from the `units` that lose quorum with the region."""
    name, setting = goal.database, f"survival goal {goal.goal}" if goal.goal else "no survival goal"
    lost = [unit for unit in units if is_shared(unit) or unit.dropped is None or name in unit.databases]
    if stable := [unit for unit in lost if not unit.moving and unit.dropped is False]:
        unit = min(stable, key=lambda unit: (_is_declared(plan, unit, name), not unit.system))
        declared, layout = _is_declared(plan, unit, name), replica_layout(unit)
        reasons = (
            "declared in database.single_region" if declared else "",
            "all databases depend on the system ranges" if unit.system and not has_primary(database) else setting,
            _placement_cause(layout, [unit], MIN_REGIONS, database.zones),
            f"{pluralize(len(stable), 'range')} without quorum, such as {unit.unit} of {unit.owner} ({layout})",
        )
        return Survival(name, region, False, "; ".join(filter(None, reasons)), declared)
    if gaps or lost:
        return Survival(name, region, None, gaps[0].observed if gaps else "a range is moving, or its table is hidden")
    if not any(has_primary(database) or name in unit.databases for unit in database.placement):
        # A database without tables has no range. Its goal decides where the first one is placed.
        placed_safely = goal.goal and not (goal.goal == ZONE and goal.primary in (region, ""))
        return Survival(name, region, True if placed_safely else None, f"{setting}; no range is listed for it")
    return Survival(name, region, True, f"{setting}; at present, a quorum of its voters is in other regions")


def _is_declared(plan: Plan, unit: Placement, only: str = "") -> bool:
    """Return whether `database.single_region` covers all data of a unit, or all that belongs to the database `only`."""
    declared = set(database_of(plan).single_region)
    owners = [(name, f"{name}.{table}") for name, table in map(split_owner, unit.owners) if only in ("", name)]
    return not is_shared(unit) and all(map(declared.intersection, owners))


def judge_range_health(database: Database) -> Verdict:
    """DB-FORM-013: verify that no range is under-replicated or unavailable."""
    expected = "no range is under-replicated or unavailable"
    if is_stand_in(database):
        return not_applicable(expected, stand_in_lacks("ranges"))
    moving = any(placement.moving for placement in database.placement)
    violations: list[Finding] = []
    gaps = gap_findings(database.gaps, "counts")
    regions = {node.name: node.region for node in database.nodes}
    for metrics in database.counts:
        subject = f"{regions.get(metrics.node) or 'database'}: node {metrics.node}"
        if metrics.unavailable:
            cause = "a majority of their voters is on dead nodes"
            violations.append(Finding(subject, "no range unavailable", pluralize(metrics.unavailable, "range"), cause))
        elif metrics.underreplicated and moving:
            gaps.append(Finding(subject, "stable replica placement", "rebalancing in progress"))
        elif metrics.underreplicated:
            observed = f"{pluralize(metrics.underreplicated, 'range')} under-replicated"
            violations.append(Finding(subject, "no range under-replicated", observed, "a node is dead or out of disk"))
        elif None in (metrics.unavailable, metrics.underreplicated):
            gaps.append(Finding(subject, "range metrics", "range metrics not reported"))
    unreported = {node.name for node in database.nodes if node.live} - {metrics.node for metrics in database.counts}
    if not gaps:
        gaps += [Finding(f"node {name}", "range metrics", "range metrics not collected") for name in sorted(unreported)]
    return conclude(
        expected=expected,
        examined=len(database.counts),
        what="database nodes",
        measured="0 under-replicated and 0 unavailable ranges",
        violations=violations,
        gaps=gaps,
    )


def judge_replica_placement(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-014: verify that replicas span the regions and tolerate the loss of any one."""
    database = database if has_primary(database) else by_actual_region(plan, database)
    min_regions = min(MIN_REGIONS, len(plan.regions))
    zonal = {goal.database for goal in database.goals if goal.goal == ZONE} - set(database_of(plan).must_survive)
    judged = [unit for unit in database.placement if not unit.dropped and not _is_declared(plan, unit)]
    stable = [unit for unit in judged if not unit.moving]
    violations: list[Finding] = []
    gaps = gap_findings(database.gaps, "placement", "synchronous")
    if moving := [unit for unit in judged if unit.moving]:
        gaps.append(Finding(_subject(moving, ()), "stable replica placement", "rebalancing in progress"))
    goals_unknown = gap_findings(database.gaps, "goals")
    for layout, group in group_by_layout(stable):
        units = [unit for unit in group if unit.dropped is False]
        must_survive = [unit for unit in units if unit.system or not (goals_unknown or unit.databases <= zonal)]
        critical = critical_regions(plan, database, group[0])
        if not units:
            observed = f"{layout}; only an admin can tell a dropped table from a hidden one"
            gaps += [Finding(_subject(group, critical), "a known table", observed)] if critical else []
        elif len(layout.regions) < min_regions:
            violations.append(_too_few_regions_finding(layout, units, min_regions, database.zones))
        elif must_survive and critical:
            violations.append(_quorum_loss_finding(layout, must_survive, critical))
        elif critical and goals_unknown:
            gaps += goals_unknown  # the survival goal may be "zone"
    if database.synchronous is False:
        violations.append(
            Finding(
                "synchronous replication",
                "commits wait for a standby in another region",
                "commits do not require a standby",
                "synchronous_mode or synchronous_mode_strict is off",
            )
        )
    return conclude(
        expected=f"all data has replicas in at least {min_regions} regions and tolerates the loss of any one",
        examined=len(stable),
        what="replicated instances" if has_primary(database) else "ranges",
        measured=format_counts((replica.region for unit in stable for replica in unit.replicas), "replicas in"),
        violations=violations,
        gaps=gaps,
        warnings=[
            f"{format_list(sorted(names))} need not survive the loss of a region: {reason}"
            for names, reason in (
                (zonal, "the survival goal is zone"),
                (database_of(plan).single_region, "declared in database.single_region"),
            )
            if names
        ],
    )


def judge_zone_goals(plan: Plan, database: Database) -> Verdict:
    """DB-SURV-012: verify that `database.must_survive` survives any region, and name the others that do not."""
    expected = "every database in database.must_survive tolerates the loss of a region"
    needed = database_of(plan).must_survive
    goals = {goal.database: goal for goal in database.goals}
    table = survival_table(plan, database)
    gaps = gap_findings(database.gaps, "goals") or [
        Finding(f"database {name}", "to exist", "listed in database.must_survive but not visible to the SQL user")
        for name in needed
        if name not in goals and name != WORKLOADS_DATABASE  # exists only during the outage checks
    ]
    violations: list[Finding] = []
    warnings: list[str] = []
    for name, goal in goals.items():
        subject, cells = f"database {name}", [cell for cell in table if cell.database == name]
        lost = [cell for cell in cells if cell.survives is False]
        undeclared = [cell for cell in lost if not cell.declared]
        impact = f"its availability depends on {format_list(cell.region for cell in undeclared or lost)}"
        if name in needed and undeclared:
            observed = f'its goal is "{goal.goal}": {impact}' if goal.goal else f"it has no goal, and {impact}"
            violations.append(Finding(subject, "to survive the loss of any region", observed, undeclared[0].why))
        elif name in needed and goal.goal == ZONE:
            observed = 'its goal is "zone", so nothing keeps a quorum of its voters outside its primary region'
            violations.append(Finding(subject, "a goal that covers the loss of any region", observed))
        elif name in needed and (unknown := [cell for cell in cells if cell.survives is None]):
            gaps.append(Finding(subject, "its ranges to be observed", unknown[0].why))
        elif lost:
            warnings.append(f"{subject} cannot survive the loss of a region: {impact} ({(undeclared or lost)[0].why})")
        elif goal.goal == ZONE or (name in needed and goal.goal is None):
            warnings.append(f"{subject} has no survival goal that covers a region; that depends on its current voters")
    return conclude(
        expected=expected,
        examined=len(goals),
        what="databases",
        measured=format_groups(((goal.database, goal.goal) for goal in goals.values()), "goal"),
        violations=violations,
        gaps=gaps,
        warnings=warnings,
        remedy=check_file_first(
            "database.must_survive", PATRONI_REMEDY if has_primary(database) else COCKROACHDB_REMEDY
        ),
    )


def group_by_layout(placements: Iterable[Placement]) -> list[tuple[ReplicaLayout, list[Placement]]]:
    """Group units by layout: groups with system ranges first, then by descending size."""
    groups: defaultdict[ReplicaLayout, list[Placement]] = defaultdict(list)
    for placement in placements:
        groups[replica_layout(placement)].append(placement)
    return sorted(groups.items(), key=lambda group: (not any(p.system for p in group[1]), -len(group[1])))


def _placement_cause(
    layout: ReplicaLayout, units: Sequence[Placement], min_regions: int, zones: Sequence[ZoneConfiguration]
) -> str:
    """Return the locality or zone configuration that explains a layout, or ""."""
    if "" in {*dict(layout.voters), *layout.non_voting}:
        return "a node's locality has no region tier"
    targets = (find_restricting_zone(owner, min_regions, zones) for unit in units for owner in unit.owners)
    return next((f"the zone configuration of {target} allows fewer regions" for target in targets if target), "")


def _too_few_regions_finding(
    layout: ReplicaLayout, units: Sequence[Placement], min_regions: int, zones: Sequence[ZoneConfiguration]
) -> Finding:
    cause = _placement_cause(layout, units, min_regions, zones) or "a node was down when the replicas were placed"
    return Finding(_subject(units, layout.regions), f"replicas in {min_regions} regions", str(layout), cause)


def _quorum_loss_finding(layout: ReplicaLayout, units: Sequence[Placement], regions: Sequence[str]) -> Finding:
    cause = "the entire cluster depends on this system data" if any(unit.system for unit in units) else None
    return Finding(_subject(units, regions), f"to survive the loss of {format_list(regions)}", str(layout), cause)


def _subject(units: Sequence[Placement], regions: Iterable[str]) -> str:
    owners = format_list(dict.fromkeys(owner for unit in units for owner in unit.owners if owner)) or "all data"
    return (
        f"{owners} ({format_list(unit.unit for unit in units)}) in {format_list(sorted(regions)) or 'no known region'}"
    )
