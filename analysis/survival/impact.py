"""Predict which data an outage leaves without a quorum, and decide whether the outage may be injected."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence

from analysis.core.fleet import OutageMode
from analysis.core.formatting import format_list
from analysis.core.plan import Plan
from analysis.facts import Database, Impact, Placement
from analysis.formation.members import has_primary, member_of
from analysis.formation.placement import by_actual_region, keeps_quorum, placement_gaps, replica_layout
from analysis.survival.downtime import HITLESS_MODES

SYSTEM, UNKNOWN, ALL = "system", "unknown", "all"
"""Stand for the system ranges, for tables that the SQL user cannot see, and for any loss, in --accept-quorum-loss."""

SINGLE_POD_MODES = (OutageMode.POD_EACH, OutageMode.SHUTDOWN)
"""These take the first pod of each target region, by name."""


def predict_impact(plan: Plan, database: Database, mode: OutageMode, regions: Sequence[str]) -> Impact:
    """Return the ranges that lose quorum, given the placement, nodes and pods in `database`.

    A voter counts as lost if it is dead, has no region, or may be in a killed pod.
    """
    if mode in HITLESS_MODES:
        return Impact()
    database = by_actual_region(plan, database)
    pods = {node.name: (member.region, member.pod) for node in database.nodes if (member := member_of(plan, node))}
    first = {min(pod for pod in database.pods if pod[0] == region) for region, _ in database.pods}
    spared = {node for node, pod in pods.items() if pod in database.pods and pod not in first}

    def lost_replicas(unit: Placement, *, voters_only: bool) -> int:
        hit = [each for each in unit.replicas if each.region in regions and (each.voter or not voters_only)]
        return len({each.region for each in hit if each.node not in spared} if mode in SINGLE_POD_MODES else hit)

    def loses_quorum(unit: Placement) -> bool:
        # Patroni's DCS has a member wherever the database has one, and needs a majority.
        if has_primary(database) and 2 * lost_replicas(unit, voters_only=False) >= len(unit.replicas):
            return True
        lost_voters = lost_replicas(unit, voters_only=True)
        return not keeps_quorum(replica_layout(unit), lost_voters, primary=has_primary(database))

    units = list(filter(loses_quorum, database.placement))
    lost: defaultdict[str, list[str]] = defaultdict(list)
    for unit in (unit for unit in units if not unit.dropped):
        for name in _databases(unit):
            lost[name].append(unit.unit)
    unknown = next((gap.observed for gap in placement_gaps(plan, database)), "")
    return Impact(tuple((name, tuple(lost[name])) for name in sorted(lost)), len(units), unknown)


def describe_impact(impact: Impact) -> str:
    """Describe a prediction: "quorum is lost by shop (range 72) and system (range 3)"."""
    lost = format_list((f"{name} ({format_list(ranges)})" for name, ranges in impact.lost), limit=len(impact.lost))
    parts = (lost and f"quorum is lost by {lost}", impact.unknown and f"the placement is unknown: {impact.unknown}")
    return "; ".join(filter(None, parts)) or "no range loses quorum"


def missing_acceptance(impact: Impact, accepted: Collection[str]) -> str:
    """Return the options that must be added before the outage may be injected, or ""."""
    names = [ALL] if impact.unknown else [name for name in impact.databases if name not in accepted]
    return "" if ALL in accepted else " ".join(f"--accept-quorum-loss {name}" for name in names)


def _databases(unit: Placement) -> set[str]:
    if unit.dropped is None:
        return {UNKNOWN}
    owners = (owner for owner in unit.owners if "." in owner or not (unit.system or owner.startswith("/")))
    names = {owner.partition(".")[0] for owner in owners if owner != "timeseries"}
    return names | {SYSTEM} if unit.system or not names else names
