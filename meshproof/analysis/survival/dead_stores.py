"""Decide whether an outage could make CockroachDB declare stores dead, and whether replicas have moved as a result.

After `server.time_until_store_dead`, the replicas of an absent node are rebuilt on the others. The survivors' data
grows, and the ranges are then fully replicated although they may depend on one region.
Source: "Node Shutdown" in CockroachDB's manual.
"""

from collections.abc import Iterator
from datetime import timedelta
from math import ceil

from meshproof.analysis.formation.placement import by_actual_region, loses_quorum, replica_layout
from meshproof.analysis.survival.impact import databases_of
from meshproof.model.facts import Database, Placement
from meshproof.model.facts.database import count_ranges
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import Plan
from meshproof.model.preconditions import Established, PreconditionError

SETTING = "server.time_until_store_dead"


def require_return_in_time(absence: timedelta, limit: timedelta, shortened_by: str) -> Established:
    """Verify that nodes which are away for at most `absence` return before `limit`, the value of `SETTING`.

    `shortened_by` names the keys of the environment file that determine the absence. Raises PreconditionError.
    """
    away, dead = f"{absence.total_seconds():g} s", f"{SETTING} is {limit.total_seconds():g} s"
    if absence < limit:
        return Established("Absence", f"at most {away}, including the rollback and the nodes' start; {dead}")
    statement = f"SET CLUSTER SETTING {SETTING} = '{ceil(absence / timedelta(minutes=1)) + 1}m'"
    raise PreconditionError(
        "no fault was injected: CockroachDB could declare the nodes dead, and rebuild their replicas on the others",
        observed=f"they could be away for {away}, including the rollback and their start, and {dead}",
        remedy=f"shorten {shortened_by}, or run `{statement}` and reset it after the outages",
    )


def describe_misplacement(plan: Plan, before: Database, after: Database) -> str:
    """Describe the ranges that depend on a region whose loss their database survived `before`; "" if there are none.

    Databases are compared rather than ranges, which split and merge. A database that was created meanwhile is ignored.
    """
    existing = {name for unit in before.placement for name in databases_of(unit)}
    for region in plan.regions:
        safe = existing.difference(*map(databases_of, _depending_on(plan, before, region.name)))
        if units := [unit for unit in _depending_on(plan, after, region.name) if databases_of(unit) & safe]:
            names = sorted(safe & set[str]().union(*map(databases_of, units)))
            return (
                f"{pluralize(count_ranges(units), 'range')} of {format_list(names)} would no longer survive the loss "
                f"of {region.name}, such as {units[0].unit} ({replica_layout(units[0])})"
            )
    return ""


def _depending_on(plan: Plan, database: Database, region: str) -> Iterator[Placement]:
    located = by_actual_region(plan, database)
    return (unit for unit in located.placement if not unit.dropped and loses_quorum(plan, located, unit, [region]))
