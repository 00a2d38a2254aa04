"""Say whether a database still works: its live members, its quorum, its canaries, and the effect of one more loss."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from http import HTTPStatus

from meshproof.analysis.formation.members import (
    count_planned_nodes,
    database_of,
    has_primary,
    member_of,
    planned_members,
    region_of_node,
)
from meshproof.analysis.formation.placement import (
    by_actual_region,
    is_declared,
    is_shared,
    loses_quorum,
    placement_gaps,
)
from meshproof.analysis.service.health import (
    STALLS,
    check_canaries,
    check_links,
    check_standbys,
    count_leaderless,
    shows_degradation,
)
from meshproof.model.facts import Database, NodeRole, Placement, Workloads
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import Plan
from meshproof.model.subjects import locate
from meshproof.model.verdict import GapReason


@dataclass(frozen=True)
class DatabaseState:
    """What the facts of a run show. Each text is a clause, or "".

    Attributes:
        degraded: it is not healthy, or a measurement was withheld for its sake.
        has_quorum: whether all its data can be written; None if unknown.
        summary: the quorum and the live members. It starts a sentence.
        next_loss: the effect of one more loss.
        tolerates_loss: whether that effect is known to be none.
    """

    degraded: bool
    has_quorum: bool | None
    summary: str
    canaries: str = ""
    next_loss: str = ""
    tolerates_loss: bool = False


def database_state(plan: Plan, database: Database) -> DatabaseState:
    """Return the state that the database reports."""
    has_quorum, quorum = _primary_quorum(database) if has_primary(database) else _range_quorum(plan, database)
    regions = _serving_regions(plan, database)
    if has_quorum and 0 < len(regions) < len(plan.regions):
        quorum += f" in {format_list(regions)}"
    tolerates_loss, next_loss = _next_loss(plan, database) if has_quorum else (False, "")
    was_spared = any(gap.reason is GapReason.WITHHELD for gap in database.gaps)
    canary_fails = bool(check_canaries(plan, database.canaries).violations)
    return DatabaseState(
        degraded=was_spared or canary_fails or shows_degradation(plan, database),
        has_quorum=has_quorum,
        summary=f"{quorum}: {_describe_members(plan, database)}",
        canaries=_describe_canaries(plan, database),
        next_loss=next_loss,
        tolerates_loss=tolerates_loss,
    )


def state_of_pods(plan: Plan, workloads: Workloads) -> DatabaseState:
    """Return what Kubernetes shows of a database that was not queried."""
    ready = [pod.region for pod in workloads.pods if pod.ready]
    planned = count_planned_nodes(plan)
    where = f", in {format_list(dict.fromkeys(ready))}" if ready else ""
    summary = f"The database was not queried: {len(ready)} of {planned} pods are known to be Ready{where}"
    return DatabaseState(degraded=len(ready) < planned, has_quorum=None, summary=summary)


_QUORUM = True, "The database has a quorum"
_UNKNOWN = None, "The database's quorum is unknown"


def _primary_quorum(database: Database) -> tuple[bool | None, str]:
    """The member list can be stale, so the primary itself must have answered."""
    if not database.nodes:
        return _UNKNOWN
    if faults := check_standbys(database, same_timeline=False).violations:
        return False, f"The database cannot commit, since {faults[0].observed}"
    if database.synchronous is None:  # it is read in a read-write session
        return _UNKNOWN
    standbys = {node.name for node in database.nodes if node.live and node.role is NodeRole.SYNCHRONOUS}
    if database.synchronous and not standbys - _detached_standbys(database):
        return False, "The database cannot commit, since no synchronous standby replicates"
    return _QUORUM


def _range_quorum(plan: Plan, database: Database) -> tuple[bool | None, str]:
    """Only live nodes count: an isolated one takes all its ranges for unavailable."""
    dead = {node.name for node in database.nodes if node.live is False}
    counts = [each for each in database.counts if each.node not in dead and each.live_nodes != 0]
    if not counts:
        all_report = len(database.counts) >= count_planned_nodes(plan)
        return (False, "The database has no quorum") if all_report else _UNKNOWN
    if unavailable := sum(each.unavailable or 0 for each in counts):
        return False, f"The database has no quorum for {pluralize(unavailable, 'range')}"
    if not 0 < _count_live(database) <= len(counts) or any(each.unavailable is None for each in counts):
        return _UNKNOWN
    leaderless = count_leaderless(counts)
    if leaderless:
        return False, f"The database has no leader for {pluralize(leaderless, 'range')}"
    is_stalled = any(getattr(each, symptom.gauge) for each in counts for symptom in STALLS)
    if leaderless is None or is_stalled or not any(each.ranges for each in counts):
        return _UNKNOWN
    return _QUORUM


def _count_live(database: Database) -> int:
    by_gauge = max((each.live_nodes or 0 for each in database.counts), default=0)
    return sum(bool(node.live) for node in database.nodes) or by_gauge


def _detached_standbys(database: Database) -> set[str]:
    return {link.source for link in database.links if link.healthy is False} if has_primary(database) else set()


def _serving_regions(plan: Plan, database: Database) -> list[str]:
    detached = _detached_standbys(database)
    regions = {region_of_node(plan, node) for node in database.nodes if node.live and node.name not in detached}
    return [region.name for region in plan.regions if region.name in regions]


def _describe_members(plan: Plan, database: Database) -> str:
    planned, live = count_planned_nodes(plan), _count_live(database)
    if not live:
        unready = {(each.region, each.pod) for each in database.health if each.status != HTTPStatus.OK}
        ready = {(each.region, each.pod) for each in database.health} - unready
        return f"{len(ready)} of {planned} members report that they are ready"
    text = f"{live} of {planned} members are live"
    found = {member_of(plan, node) for node in database.nodes if node.live}
    missing = [each for each in planned_members(plan, database.pods) if each not in found]
    if live < planned and len(missing) == planned - live:
        return f"{text}, not {format_list(missing, limit=2)}"
    if live >= planned and check_links(plan, database).violations:
        return f"{text}, but not all are connected"
    return text


def _describe_canaries(plan: Plan, database: Database) -> str:
    if not database_of(plan).canaries:
        return "no canary is declared"
    found = check_canaries(plan, database.canaries)
    failing = {place.region for each in found.violations for place in locate(each.subject).places}
    unknown = {place.region for each in found.gaps for place in locate(each.subject).places}
    answering = {region.name for region in plan.regions} - failing - unknown
    parts = [f"the canaries answer in {format_list(sorted(answering))}"] if answering else []
    if failing:
        parts.append(f"a canary fails in {format_list(sorted(failing))}")
    return ", but ".join(parts) or "no canary could be run"


def _next_loss(plan: Plan, database: Database) -> tuple[bool, str]:
    """Return whether it tolerates the loss of one more region, and the clause that says so."""
    located, serving = by_actual_region(plan, database), _serving_regions(plan, database)
    lost = {region.name for region in plan.regions}.difference(serving)
    units = [unit for unit in located.placement if not unit.dropped and not is_declared(plan, unit)]

    def stopped_by(region: str, spared: Collection[str] | None) -> list[Placement]:
        return [unit for unit in units if loses_quorum(plan, located, unit, {region, *lost}, spared)]

    for what, spared in (("one more member in ", ()), ("", None)):
        stopped = {region: stopped_by(region, spared) for region in serving}
        if critical := [region for region in serving if stopped[region]]:
            effect = _describe_effect([stopped[region] for region in critical])
            return False, f"the loss of {what}{' or '.join(critical)} would stop {effect}"
    if not serving or placement_gaps(plan, located) or check_links(plan, database).violations:
        return False, "the effect of one more loss is unknown"
    return True, "its replicas tolerate one more loss"


def _describe_effect(stopped: Sequence[Sequence[Placement]]) -> str:
    return "it" if all(any(map(is_shared, units)) for units in stopped) else "some or all of its tables"
