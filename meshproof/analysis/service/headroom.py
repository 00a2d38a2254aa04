"""Decide whether the nodes that an outage leaves can carry its load.

The limit on CPU is that of "Essential Metrics" in CockroachDB's manual. The free disk space leaves room for snapshots.
"""

from collections.abc import Collection, Sequence

from meshproof.analysis.formation.members import count_planned_nodes, database_of
from meshproof.analysis.survival.availability import HITLESS_MODES
from meshproof.analysis.survival.impact import SINGLE_POD_MODES
from meshproof.model.facts import POSTGRESQL, NodeLoad
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Plan
from meshproof.model.preconditions import Established, PreconditionError

MAX_CPU = 0.8
MIN_FREE_DISK = 0.15

_NO_HEADROOM = "no fault was injected: the remaining nodes might not carry the load"


def require_headroom(plan: Plan, loads: Sequence[NodeLoad], mode: OutageMode, regions: Collection[str]) -> Established:
    """Verify that the database nodes left by an outage have enough CPU and disk, and return the predicted load.

    Raises:
        PreconditionError: the predicted load is too high, or a planned node is missing from `loads`.
    """
    database = database_of(plan)
    if database.engine == POSTGRESQL:
        return Established("Headroom", "does not apply to the stand-in, in which one member serves all clients")
    planned = count_planned_nodes(plan)
    if len(loads) != planned:
        raise PreconditionError(_NO_HEADROOM, observed=f"{len(loads)} nodes are live, and {planned} are planned")
    fullest = min(loads, key=lambda load: load.free_disk)
    disk = f"the fullest store, of node {fullest.node}, is {fullest.free_disk:.0%} free"
    if fullest.free_disk < MIN_FREE_DISK:
        raise PreconditionError(_NO_HEADROOM, observed=disk, remedy=f"free at least {MIN_FREE_DISK:.0%} of it")
    lost = _lost_nodes(loads, mode, regions)
    survivors = [load for load in loads if load not in lost]
    if not survivors:
        raise PreconditionError(_NO_HEADROOM, observed="no node would remain")
    peak = max(load.cpu for load in survivors) + sum(load.cpu for load in lost) / len(survivors)
    cpu = f"the busiest of {len(survivors)} remaining nodes would use {peak:.0%} of its CPU"
    if peak > MAX_CPU:
        remedy = f"the limit is {MAX_CPU:.0%}; choose a quieter time, or add capacity"
        raise PreconditionError(_NO_HEADROOM, observed=cpu, remedy=remedy)
    return Established("Headroom", f"{cpu}; {disk}")


def _lost_nodes(loads: Sequence[NodeLoad], mode: OutageMode, regions: Collection[str]) -> list[NodeLoad]:
    if mode in HITLESS_MODES:
        return []
    lost: list[NodeLoad] = []
    for region in regions:
        # Of one pod per region, assume the least busy, so that the busiest node is among those that remain.
        nodes = sorted((load for load in loads if load.region == region), key=lambda load: load.cpu)
        if not nodes:
            raise PreconditionError(_NO_HEADROOM, observed=f"no node is known to be in {region}")
        lost += nodes[:1] if mode in SINGLE_POD_MODES else nodes
    return lost
