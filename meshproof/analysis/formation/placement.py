"""Compute which failures the placement of replicas tolerates.

A Raft range needs a majority of its voters. With synchronous primary-standby replication every voter has every
acknowledged write, so one surviving voter is enough.

A zone configuration that confines replicas supplies only the cause of a finding. The verdict depends on the actual
placement.
"""

import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from meshproof.analysis.formation.members import (
    database_of,
    has_other_localities,
    has_primary,
    lacks_members,
    region_of_node,
)
from meshproof.model.advice import Advice, Fix, FixKind, NextCheck
from meshproof.model.facts import Database, Placement, Replica, SurvivalGoal, ZoneConfiguration
from meshproof.model.facts.database import count_ranges, quote, split_owner
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Findings, Verdict, conclude

MIN_REGIONS = 3
"""The fewest regions in which a range needs replicas, or all regions if there are fewer."""

_PATRONI = NextCheck("Check Patroni's `synchronous_mode` and `synchronous_mode_strict`, and its standbys' regions.")
ZONE = "zone"
"""The survival goal that does not cover a region failure."""

_MEMBERSHIP = "DB-FORM-001"
_NUM_REPLICAS = re.compile(r"\bnum_replicas = (\d+)")
_CONSTRAINTS = re.compile(r"\bconstraints = '([^']*)'")
_PER_REPLICA_CONSTRAINT = re.compile(r'"?\+region=[^:,"}]+"?: ?(\d+)')
DEFAULT_NUM_REPLICAS = "3"


@dataclass(frozen=True)
class ReplicaLayout:
    """The distribution of a range's replicas over regions. Ranges with the same layout share one finding.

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
        others = format_list(region or "no region" for region in self.non_voting)
        return f"voters: {voters}" + (f"; non-voters in {others}" if self.non_voting else "")


def replica_layout(placement: Placement) -> ReplicaLayout:
    """Return the replica layout of a group of ranges."""
    voters: defaultdict[str, int] = defaultdict(int)
    for replica in placement.replicas:
        if replica.voter:
            voters[replica.region] += 1
    non_voting = {replica.region for replica in placement.replicas} - voters.keys()
    return ReplicaLayout(tuple(sorted(voters.items())), tuple(sorted(non_voting)))


def loses_quorum(
    plan: Plan, database: Database, unit: Placement, regions: Collection[str], spared: Collection[str] | None = None
) -> bool:
    """Return whether a group of ranges (`unit`) would lose its quorum if these regions were lost.

    Voters of unknown region count as lost. If `spared` is given, each of the regions loses only one database node
    instead of all, and never a node that `spared` names.
    """
    hit = [
        replica.region
        for replica in unit.replicas
        if replica.voter and replica.region in regions and replica.node not in (spared or ())
    ]
    all_regions = max(len(plan.regions), len({replica.region for replica in unit.replicas} - {""}))
    if spared is None and has_primary(database) and 2 * len(regions) >= all_regions:
        return True  # Patroni's DCS has one member per region, and needs a majority
    voters = [replica.region for replica in unit.replicas if replica.voter]
    left = len(voters) - voters.count("") - len(hit if spared is None else set(hit))
    return left < (1 if has_primary(database) else len(voters) // 2 + 1)


def critical_regions(plan: Plan, database: Database, unit: Placement) -> tuple[str, ...]:
    """Return the regions, among those with a replica, whose loss makes a group of ranges unavailable."""
    regions = sorted(replica_layout(unit).regions) or [""]
    return tuple(region for region in regions if loses_quorum(plan, database, unit, {region} - {""}))


def is_shared(unit: Placement) -> bool:
    """Return whether a group of ranges holds system data or has no known owner, so that every database may need it."""
    return unit.system or unit.owner.startswith("/")


def by_actual_region(plan: Plan, database: Database) -> Database:
    """Return the database facts with each replica in its pod's region: an outage hits a pod whatever its locality."""
    regions = {node.name: "" if node.live is False else region_of_node(plan, node) for node in database.nodes}
    with_tier = {node.name for node in database.nodes if node.region}

    def locate(replica: Replica) -> Replica:
        if replica.node in with_tier and not replica.region:  # it was not in gossip when the ranges were listed
            return replica
        return replace(replica, region=regions.get(replica.node, replica.region))

    placement = tuple(replace(unit, replicas=tuple(map(locate, unit.replicas))) for unit in database.placement)
    return replace(database, placement=placement)


def placement_gaps(plan: Plan, database: Database) -> list[Finding]:
    """Return inconclusive findings if the replica placement is unknown, or has other regions than the plan."""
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
        declared: only data that `database.single_region` exempts would be unavailable.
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
    lost = {
        region.name: [unit for unit in units if loses_quorum(plan, database, unit, [region.name])]
        for region in plan.regions
    }
    return [_survival(plan, database, goal, region, lost[region], gaps) for goal in database.goals for region in lost]


def _survival(
    plan: Plan, database: Database, goal: SurvivalGoal, region: str, units: Sequence[Placement], gaps: Sequence[Finding]
) -> Survival:
    """Return a `Survival` that says whether the database of `goal` survives the loss of `region`, and why.

    `units` are the groups of ranges that would lose their quorum. `gaps` report placement data that is missing; with
    any of them, the result is unknown unless a group of ranges is certain to fail.
    """
    name, setting = goal.database, f"survival goal {goal.goal}" if goal.goal else "no survival goal"
    lost = [unit for unit in units if is_shared(unit) or unit.dropped is None or name in unit.databases]
    if stable := [unit for unit in lost if not unit.moving and unit.dropped is False]:
        unit = min(stable, key=lambda unit: (is_declared(plan, unit, name), not unit.system))
        declared, layout = is_declared(plan, unit, name), replica_layout(unit)
        reasons = (
            "declared in database.single_region" if declared else "",
            "all databases depend on the system ranges" if unit.system and not has_primary(database) else setting,
            placement_cause(layout, [unit], MIN_REGIONS, database),
            f"{pluralize(count_ranges(stable), 'range')} without quorum, "
            f"such as {unit.unit} of {unit.owner} ({layout})",
        )
        return Survival(name, region, False, "; ".join(filter(None, reasons)), declared)
    if gaps or lost:
        return Survival(name, region, None, gaps[0].observed if gaps else "a range is moving, or its table is hidden")
    if not any(has_primary(database) or name in unit.databases for unit in database.placement):
        # A database without tables has no range. Its goal decides where the first one is placed.
        placed_safely = goal.goal and not (goal.goal == ZONE and goal.primary in (region, ""))
        return Survival(name, region, True if placed_safely else None, f"{setting}; no range is listed for it")
    return Survival(name, region, True, f"{setting}; at present, a quorum of its voters is in other regions")


def is_declared(plan: Plan, unit: Placement, only: str = "") -> bool:
    """Return whether `database.single_region` exempts all data in a group of ranges from surviving a region's loss.

    If `only` names a database, the data of other databases is ignored.
    """
    declared = set(database_of(plan).single_region)
    owners = [(name, f"{name}.{table}") for name, table in map(split_owner, unit.owners) if only in ("", name)]
    return not is_shared(unit) and all(map(declared.intersection, owners))


def check_zone_goals(plan: Plan, database: Database) -> Verdict:
    """DB-SURV-012: verify that all data outside `database.single_region` survives the loss of any region."""
    located = by_actual_region(plan, database)
    cells = grouped((cell.database, cell) for cell in survival_table(plan, database))
    found = Findings(gaps=gap_findings(database.gaps, "goals") or placement_gaps(plan, located))
    if not database.goals and not found.gaps:
        found.gaps.append(Finding("databases", "to be observed", "none is listed"))
    found.gaps += _undecided_ranges(plan, located)
    recovering = _recovering_databases(plan, database)
    for goal in database.goals:
        symptom_of = _MEMBERSHIP if goal.database in recovering else ""
        found.add(_check_goal(plan, located, goal, cells[goal.database], symptom_of))
    return conclude(
        expected="every database that is not in database.single_region tolerates the loss of a region",
        examined=len(database.goals),
        what="databases",
        measured=format_groups(((goal.database, goal.goal) for goal in database.goals), "goal"),
        violations=with_survival_advice(plan, located, found.violations),
        gaps=found.gaps,
        remarks=found.remarks,
    )


def _check_goal(
    plan: Plan, database: Database, goal: SurvivalGoal, cells: Sequence[Survival], symptom_of: str
) -> Findings:
    subject = f"database {goal.database}"
    lost = [cell for cell in cells if cell.survives is False]
    undeclared = [cell for cell in lost if not cell.declared]
    impact = f"its availability depends on {format_list(cell.region for cell in undeclared or lost)}"
    found = Findings()
    if undeclared:
        observed = f'its goal is "{goal.goal}": {impact}' if goal.goal else f"it has no goal, and {impact}"
        expected = "to survive the loss of any region"
        found.violations.append(Finding(subject, expected, observed, cause=undeclared[0].why, symptom_of=symptom_of))
    elif _needs_region_goal(plan, database, goal):
        observed = 'its goal is "zone", so nothing keeps a quorum of its voters outside its primary region'
        found.violations.append(Finding(subject, "a goal that covers the loss of any region", observed))
    elif lost:
        found.remarks.append(f"{subject} cannot survive the loss of a region: {impact} ({lost[0].why})")
    elif goal.goal is None and _own_units(database, goal.database):
        found.remarks.append(f"{subject} has no survival goal that covers a region; that depends on its current voters")
    return found


def _recovering_databases(plan: Plan, database: Database) -> set[str]:
    """Return the databases that may survive the loss of any region again, once the missing members are back."""
    if not lacks_members(plan, database):
        return set()
    if has_primary(database):  # its goal is derived from the standbys that replicate at present
        return {goal.database for goal in database.goals if database.synchronous}
    names = {goal.database for goal in database.goals if goal.goal != ZONE}
    live_regions = {region_of_node(plan, node) for node in database.nodes if node.live is not False}
    if any(region.name not in live_regions for region in plan.regions):
        return names  # that region's voters move to the others
    restored = replace(database, nodes=tuple(replace(node, live=True) for node in database.nodes))
    misplaced = (cell for cell in survival_table(plan, restored) if cell.survives is False and not cell.declared)
    return names - {cell.database for cell in misplaced}


def _own_units(database: Database, name: str) -> list[Placement]:
    return [unit for unit in database.placement if name in unit.databases and not is_shared(unit)]


def _needs_region_goal(plan: Plan, database: Database, goal: SurvivalGoal) -> bool:
    """Return whether a database must change its survival goal from "zone" to "region".

    It need not if `database.single_region` exempts the database or all its tables. The result is False for the
    database `system`, whose ranges are evaluated only by their placement.
    """
    if goal.goal != ZONE or goal.database in ("system", *database_of(plan).single_region):
        return False
    exempt = [is_declared(plan, unit, goal.database) for unit in _own_units(database, goal.database)]
    return not exempt or not all(exempt)


def _units_at_risk(plan: Plan, database: Database) -> Iterator[Placement]:
    """Yield the groups of ranges that would lose their quorum if one region failed, unless dropped or exempt."""
    for unit in database.placement:
        if unit.dropped or is_declared(plan, unit):
            continue
        if critical_regions(plan, database, unit):
            yield unit


def _undecided_ranges(plan: Plan, database: Database) -> Iterator[Finding]:
    """Yield an inconclusive finding for each group of ranges that depends on one region but cannot be judged.

    It cannot be judged while it is moving, or if its table or database is not visible.
    """
    visible = {goal.database for goal in database.goals}
    for unit in _units_at_risk(plan, database):
        if unit.moving:
            reason = "it is moving"
        elif unit.dropped is None:
            errors = (f" ({gap.error})" for gap in database.gaps_naming("hidden_tables"))
            reason = "its table is dropped, or hidden from the SQL user" + next(errors, "")
        elif not is_shared(unit) and not unit.databases <= visible:
            reason = "SHOW DATABASES does not list its owner"
        else:
            continue
        observed = f"it depends on one region ({replica_layout(unit)}), but {reason}"
        yield Finding(f"{unit.unit} of {unit.owner}", "to survive the loss of any region", observed)


def with_survival_advice(plan: Plan, database: Database, violations: Sequence[Finding]) -> list[Finding]:
    """Return the findings with advice on how the databases can survive a region's loss: SQL, or what to check first.

    The findings get no advice if no database fails because of its own survival goal or its own ranges. `database` is
    the result of `by_actual_region`.
    """
    advice = _survival_advice(plan, database) if violations else None
    return [replace(finding, advice=advice) for finding in violations]


def _survival_advice(plan: Plan, database: Database) -> Advice | None:
    if len(plan.regions) < MIN_REGIONS:
        return NextCheck(f"Check whether the design can have {MIN_REGIONS} regions: one of two is no quorum.")
    advice = _PATRONI if has_primary(database) else _configuration_advice(plan, database)
    if advice and lacks_members(plan, database):
        return NextCheck(f"Find out why members are not live ({_MEMBERSHIP}). The placement may follow from that.")
    return advice


def _configuration_advice(plan: Plan, database: Database) -> Advice | None:
    names = {goal.database for goal in database.goals if _needs_region_goal(plan, database, goal)}
    for unit in _units_at_risk(plan, database):
        if not is_shared(unit):
            names.update(name for name in unit.databases if not is_declared(plan, unit, name))
    failing = [goal for goal in database.goals if goal.database in names]
    if not failing:
        return None
    added = [name for goal in failing for name in _exemptions(plan, database, goal)]
    exempt = json.dumps(list(dict.fromkeys((*database_of(plan).single_region, *added))), ensure_ascii=False)
    exemption = f"Data that need not survive belongs in the environment file: `database.single_region: {exempt}`."
    if has_other_localities(plan, database):
        return NextCheck(f"Check that every node has `--locality=region=REGION,...`, which a goal needs. {exemption}")
    if without_goal := [goal for goal in failing if goal.goal in (None, ZONE)]:
        changes = " and ".join(_describe_change(plan, goal) for goal in without_goal)
        return Fix(FixKind.SURVIVAL_GOAL, f"Run {changes}. {exemption}")
    confined = format_list(quote(goal.database) for goal in failing)
    return NextCheck(f"Look in `SHOW ALL ZONE CONFIGURATIONS;` for what confines the voters of {confined}. {exemption}")


def _exemptions(plan: Plan, database: Database, goal: SurvivalGoal) -> list[str]:
    """Return the `single_region` entries that would exempt a database: its name, or else its tables at risk."""
    if goal.goal in (None, ZONE):
        return [goal.database]
    owners = (split_owner(owner) for unit in _units_at_risk(plan, database) for owner in unit.owners)
    return [f"{name}.{table}" if table else name for name, table in owners if name == goal.database]


def _describe_change(plan: Plan, goal: SurvivalGoal) -> str:
    """Return the SQL that sets the survival goal "region", which needs three regions (see "ALTER DATABASE")."""
    name = quote(goal.database)
    clauses = []
    regions = list(goal.regions)
    for region in plan.regions:
        if region.name not in regions and len(regions) < MIN_REGIONS:
            clauses.append(f"{'ADD' if regions else 'SET PRIMARY'} REGION {quote(region.name)}")
            regions.append(region.name)
    statements = " ".join(f"ALTER DATABASE {name} {clause};" for clause in (*clauses, "SURVIVE REGION FAILURE"))
    choice = "" if goal.regions else " (with the region of most of its clients as the primary)"
    return f"`{statements}`{choice}"


def placement_cause(layout: ReplicaLayout, units: Sequence[Placement], min_regions: int, database: Database) -> str:
    """Return why replicas span too few regions: a dead node, a missing locality or a zone configuration; or ""."""
    if "" in {*dict(layout.voters), *layout.non_voting}:
        dead = {node.name for node in database.nodes if node.live is False}  # `by_actual_region` gives them no region
        is_on_dead_node = any(replica.node in dead for unit in units for replica in unit.replicas)
        return "a replica is on a node that is not live" if is_on_dead_node else "a node's locality has no region tier"
    targets = (find_restricting_zone(owner, min_regions, database.zones) for unit in units for owner in unit.owners)
    return next((f"the zone configuration of {target} allows fewer regions" for target in targets if target), "")


def find_restricting_zone(owner: str, min_regions: int, zones: Iterable[ZoneConfiguration]) -> str:
    """Return the target ("DATABASE shop") whose configuration allows fewer than `min_regions` regions, or "".

    `owner` is a `Placement.owner`, such as "shop.orders". A table inherits each unset variable from its database, then
    from the default range.
    """
    statements = {zone.target.replace('"', ""): zone.statement for zone in zones}
    database, table = split_owner(owner)
    targets = (f"TABLE {database}.public.{table}", f"DATABASE {database}", "RANGE default")

    def resolve(setting: re.Pattern[str], default: str) -> tuple[str, str]:
        for target in targets:
            if match := setting.search(statements.get(target, "")):
                return match[1], target
        return default, ""

    replicas, replicas_target = resolve(_NUM_REPLICAS, DEFAULT_NUM_REPLICAS)
    if int(replicas) < min_regions:
        return replicas_target
    constraints, constraints_target = resolve(_CONSTRAINTS, "")
    if constraints.startswith("["):  # list constraints apply to all replicas
        return constraints_target if "+region=" in constraints else ""
    counts = [int(number) for number in _PER_REPLICA_CONSTRAINT.findall(constraints)]
    return constraints_target if len(counts) + int(replicas) - sum(counts) < min_regions else ""
