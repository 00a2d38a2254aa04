"""Check that replica placement tolerates the loss of a region."""

from collections.abc import Iterable, Iterator, Sequence

from meshproof import Finding, Plan, RegionRef, Subject, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.formation.members import (
    database_of,
    has_primary,
)
from meshproof.analysis.formation.placement import (
    MIN_REGIONS,
    ReplicaLayout,
    by_actual_region,
    check_zone_goals,
    critical_regions,
    is_declared,
    placement_cause,
    replica_layout,
    with_survival_advice,
)
from meshproof.analysis.service.headroom import MIN_FREE_DISK
from meshproof.analysis.service.health import check_ranges, live_counts, node_subject
from meshproof.model.facts import (
    Database,
    Placement,
)
from meshproof.model.facts.database import count_ranges, split_owner
from meshproof.model.formatting import format_list, grouped
from meshproof.model.measurements import format_counts
from meshproof.model.subjects import extend_location
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Findings
from meshproof.suites import skips

_TWO_REGIONS = skips.not_tested_if(
    lambda plan: len(plan.regions) < MIN_REGIONS,
    "needs three regions; with two, DB-FORM-014 reports the lack of a quorum",
)
"""Skips a plan with two regions: no survival goal helps, and a second violation would only need a second waiver."""


@requirement("DB-SURV-012", skip_if=[_TWO_REGIONS])
def test_survival_goals(plan: Plan, database: Database) -> Verdict:
    return check_zone_goals(plan, database)


@requirement("DB-FORM-013", skip_if=[skips.stand_in_without("ranges")])
def test_no_range_is_under_replicated(plan: Plan, database: Database) -> Verdict:
    """Verify that every range is fully replicated, has a leader and makes progress.

    A nearly full store is only an advisory, as are tripped replica circuit breakers without another range problem.
    """
    found = check_ranges(plan, database)
    uncounted = sum((count.ranges or 0) - (count.leaders or 0) for count in live_counts(database))
    leaders = "0 leaderless ranges"
    if uncounted > 0:
        leaders = f"0 stalled ranges; no leader is counted for {uncounted}, as when leaders move or ranges are idle"
    return conclude(
        expected="every range is fully replicated, has a leader and makes progress",
        examined=found.examined,
        what="database nodes",
        measured=f"0 under-replicated, 0 unavailable and {leaders}",
        violations=[*found.violations, *_full_stores(database)],
        gaps=found.gaps,
    )


def _full_stores(database: Database) -> Iterator[Finding]:
    for count in database.counts:
        if count.free_disk is not None and count.free_disk < MIN_FREE_DISK:
            expected = f"stores that are at least {MIN_FREE_DISK:.0%} free"
            observed = f"a store is {count.free_disk:.0%} free"
            yield Finding(node_subject(database, count.node), expected, observed, advisory=True)


@requirement("DB-FORM-014")
def test_replicas_are_spread_over_the_regions(plan: Plan, database: Database) -> Verdict:
    """Verify that replicas span the regions and tolerate the loss of any one."""
    database = database if has_primary(database) else by_actual_region(plan, database)
    min_regions = min(MIN_REGIONS, len(plan.regions))
    stable, moving = _split_by_stability(plan, database)
    found = Findings(gaps=gap_findings(database.gaps, "placement", "synchronous"))
    if moving:
        found.gaps.append(Finding(_subject(moving, ()), "stable replica placement", "rebalancing in progress"))
    found.add(_check_regions_and_quorum(plan, database, stable, min_regions))
    found.violations += _asynchronous_commits(database)
    return conclude(
        expected=f"all data has replicas in at least {min_regions} regions and tolerates the loss of any one",
        examined=count_ranges(stable),
        what="replicated instances" if has_primary(database) else "ranges",
        measured=format_counts(
            (replica.region for unit in stable for replica in unit.replicas * unit.count), "replicas in"
        ),
        violations=with_survival_advice(plan, database, found.violations),
        gaps=found.gaps,
        remarks=[*_exemption_remarks(plan), *_unused_exemptions(plan, database)],
    )


def _split_by_stability(plan: Plan, database: Database) -> tuple[list[Placement], list[Placement]]:
    """Split the replica placements of the data that must survive a region's loss into (stable, moving).

    A placement is moving if it would not survive that loss now, but its replicas are being rebalanced.
    """
    stable: list[Placement] = []
    moving: list[Placement] = []
    for unit in database.placement:
        if unit.dropped or is_declared(plan, unit):
            continue
        # A learner does not vote. It matters only as a sign that an unsafe placement may be about to change.
        if unit.moving and critical_regions(plan, database, unit):
            moving.append(unit)
        else:
            stable.append(unit)
    return stable, moving


def _asynchronous_commits(database: Database) -> Iterator[Finding]:
    if database.synchronous is False:
        yield Finding(
            "synchronous replication",
            "commits wait for a standby in another region",
            "commits do not require a standby",
            cause="synchronous_mode or synchronous_mode_strict is off",
        )


def _check_regions_and_quorum(
    plan: Plan, database: Database, placements: Iterable[Placement], min_regions: int
) -> Findings:
    """Check that each replica layout spans enough regions, and keeps its quorum without any one of them."""
    found = Findings()
    for layout, group in group_by_layout(placements):
        units = [unit for unit in group if unit.dropped is False]
        critical = critical_regions(plan, database, group[0])
        if not units:
            if critical:
                observed = f"{layout}; only an admin can tell a dropped table from a hidden one"
                observed += "".join(f" ({gap.error})" for gap in database.gaps_naming("hidden_tables")[:1])
                found.gaps.append(Finding(_subject(group, critical), "a known table", observed))
        elif len(layout.regions) < min_regions:
            found.violations.append(_too_few_regions_finding(plan, layout, units, min_regions, database))
        elif critical:
            found.violations.append(_quorum_loss_finding(layout, units, critical))
    return found


def _exemption_remarks(plan: Plan) -> Iterator[str]:
    if names := database_of(plan).single_region:
        yield f"{format_list(sorted(names))} need not survive the loss of a region: declared in database.single_region"


def _unused_exemptions(plan: Plan, database: Database) -> Iterator[str]:
    if has_primary(database) or database.gaps_in("goals", "placement"):
        return
    known = {goal.database for goal in database.goals}
    for unit in database.placement:
        known |= unit.databases
        known |= {".".join(split_owner(owner)) for owner in unit.owners}
    for name in database_of(plan).single_region:
        if name not in known:
            suggestion = did_you_mean(name, sorted(known))
            yield f"{name} in database.single_region matches no database or table that the SQL user sees{suggestion}"


def group_by_layout(placements: Iterable[Placement]) -> list[tuple[ReplicaLayout, list[Placement]]]:
    """Group placements by replica layout: groups with system ranges first, then by descending number of ranges."""
    groups = grouped((replica_layout(placement), placement) for placement in placements)
    return sorted(groups.items(), key=lambda group: (not any(p.system for p in group[1]), -count_ranges(group[1])))


def _too_few_regions_finding(
    plan: Plan, layout: ReplicaLayout, units: Sequence[Placement], min_regions: int, database: Database
) -> Finding:
    subject, cause = _subject(units, layout.regions), placement_cause(layout, units, min_regions, database)
    if not cause:
        cause = "a node was down when the replicas were placed"
        # That node is in a region without a replica, so a violation there can explain this one.
        missing = [RegionRef(region.name) for region in plan.regions if region.name not in layout.regions]
        is_still_down = not any(node.live and node.region in missing for node in database.nodes)
        subject = Subject(subject, *missing) if is_still_down else extend_location(subject, *missing)
    return Finding(subject, f"replicas in {min_regions} regions", str(layout), cause=cause)


def _quorum_loss_finding(layout: ReplicaLayout, units: Sequence[Placement], regions: Sequence[str]) -> Finding:
    cause = "the entire cluster depends on this system data" if any(unit.system for unit in units) else None
    return Finding(_subject(units, regions), f"to survive the loss of {format_list(regions)}", str(layout), cause=cause)


def _subject(units: Sequence[Placement], regions: Iterable[str]) -> str:
    owners = format_list(dict.fromkeys(owner for unit in units for owner in unit.owners if owner)) or "all data"
    where = format_list(map(RegionRef, sorted(regions))) or "no known region"
    return f"{owners} ({format_list(unit.unit for unit in units)}) in " + where
