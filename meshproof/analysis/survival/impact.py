"""Predict which data an outage leaves without a quorum, and decide whether the outage may be injected."""

import shlex
from collections import defaultdict
from collections.abc import Collection, Sequence

from meshproof.analysis.formation.members import member_of
from meshproof.analysis.formation.placement import by_actual_region, is_shared, loses_quorum, placement_gaps
from meshproof.analysis.survival.downtime import HITLESS_MODES
from meshproof.model.facts import Database, Impact, Placement
from meshproof.model.facts.database import split_owner
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan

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
    others = {node for node, pod in pods.items() if pod in database.pods and pod not in first}
    spared = others if mode in SINGLE_POD_MODES else None
    units = [unit for unit in database.placement if loses_quorum(plan, database, unit, regions, spared)]
    lost: defaultdict[str, list[str]] = defaultdict(list)
    for unit in (unit for unit in units if not unit.dropped):
        for name in _databases(unit):
            lost[name].append(unit.unit)
    unknown = next((gap.observed for gap in placement_gaps(plan, database)), "")
    return Impact(tuple((name, tuple(lost[name])) for name in sorted(lost)), len(units), unknown)


def option_name(database: str) -> str:
    """Return a database's name in `Impact` and --accept-quorum-loss: in double quotes if it is a keyword there."""
    return f'"{database}"' if database in (UNKNOWN, ALL) else database


def describe_impact(impact: Impact) -> str:
    """Describe a prediction: "quorum is lost by shop (range 72) and system (range 3)"."""
    lost = format_list((f"{name} ({format_list(ranges)})" for name, ranges in impact.lost), limit=len(impact.lost))
    parts = (lost and f"quorum is lost by {lost}", impact.unknown and f"the placement is unknown: {impact.unknown}")
    return "; ".join(filter(None, parts)) or "no range loses quorum"


def missing_acceptance(impact: Impact, accepted: Collection[str]) -> str:
    """Return the options that must be added before the outage may be injected, or ""."""
    names = [ALL] if impact.unknown else [name for name in impact.databases if name not in accepted]
    return "" if ALL in accepted else " ".join(f"--accept-quorum-loss {shlex.quote(name)}" for name in names)


def _databases(unit: Placement) -> set[str]:
    if unit.dropped is None:
        return {UNKNOWN}
    owners = (owner for owner in unit.owners if not is_shared(unit) or ("." in owner and not owner.startswith("/")))
    return {option_name(split_owner(owner)[0]) for owner in owners} | ({SYSTEM} if is_shared(unit) else set())
