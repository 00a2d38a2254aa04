"""Read what shows whether CockroachDB could rebuild, or has rebuilt, the replicas of a lost region elsewhere."""

import time
from datetime import timedelta

from meshproof.analysis.formation.placement import placement_gaps
from meshproof.analysis.survival.availability import HITLESS_MODES
from meshproof.analysis.survival.dead_stores import SETTING, describe_misplacement, require_return_in_time
from meshproof.analysis.survival.outages import REGION_LOSS_MODES
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import COCKROACHDB, Database, Gap
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Plan
from meshproof.model.preconditions import Established, PreconditionError
from meshproof.polling import poll
from meshproof.probes.database.interface import DatabaseAdapter, DatabaseError
from meshproof.scenarios.survival.experiments import Experiment, FaultDurations

LISTING_INTERVAL = timedelta(seconds=10)
"""The pause between two listings of the ranges, which load the database."""

LISTING_ATTEMPTS = 3

type DeadStoreTime = timedelta | PreconditionError | None
"""The value of `SETTING`, or why it is unknown. None if the engine never gives up on a node."""


def read_dead_store_time(database: DatabaseAdapter) -> DeadStoreTime:
    """Read the time after which the database rebuilds the replicas of an absent node."""
    try:
        return database.read_dead_store_time()
    except (DatabaseError, ProbeError) as error:
        remedy = "run `meshproof doctor FILE`, which prints missing grants such as VIEWCLUSTERSETTING"
        return PreconditionError(f"no fault was injected: {SETTING} is unknown", observed=str(error), remedy=remedy)


def require_no_dead_store(plan: Plan, experiment: Experiment, limit: DeadStoreTime) -> list[Established]:
    """Verify that the nodes of a lost region return before they are declared dead. Raises PreconditionError.

    The other outages keep no node down, and so do not depend on `limit`.
    """
    if experiment.mode not in REGION_LOSS_MODES or limit is None:
        return []
    if isinstance(limit, PreconditionError):
        raise limit
    durations = FaultDurations.of(plan, experiment)
    keys = "budgets.rejoin" if durations.staged else "outages.hold or budgets.rto"
    return [require_return_in_time(durations.longest_absence, limit, keys)]


class PlacementComparison:
    """Compares the replica placement after an outage with that at this object's creation. Not thread-safe.

    Attributes:
        misplaced: the last result of `problem`.
        gaps: why the last comparison was impossible, if it was.
        seconds: how long the last comparison took. That time is meshproof's, and no part of the database's rejoin.
    """

    def __init__(self, plan: Plan, database: DatabaseAdapter, mode: OutageMode) -> None:
        self.misplaced = ""
        self.gaps: tuple[Gap, ...] = ()
        self.seconds = 0.0
        self._plan = plan
        self._database = database
        self._next_listing = 0.0
        moves_replicas = database.engine == COCKROACHDB and mode not in HITLESS_MODES
        self._before = self._read("before") if moves_replicas else None

    def problem(self) -> str:
        """Describe the ranges that tolerate less than before; "" if there are none, or if `gaps` says why not known."""
        if self._before is None or (self.misplaced and time.monotonic() < self._next_listing):
            return self.misplaced
        started = time.monotonic()
        after = self._read("after")
        self.seconds = time.monotonic() - started
        self.misplaced = describe_misplacement(self._plan, self._before, after) if after else ""
        self._next_listing = time.monotonic() + LISTING_INTERVAL.total_seconds()
        return self.misplaced

    def _read(self, when: str) -> Database | None:
        """Return the placement; None, with the reason in `gaps`, if it is unknown."""

        def attempt() -> Database | str:
            try:
                facts = self._database.read_placement()
            except ProbeError as error:
                return str(error)
            return next((gap.observed for gap in placement_gaps(self._plan, facts)), facts)

        result = poll(
            attempt,
            until=lambda result: isinstance(result, Database),
            within=timedelta(0),
            wait=LISTING_INTERVAL,
            min_attempts=LISTING_ATTEMPTS,
        )
        if isinstance(result, str):
            self.gaps = (Gap("", f"the placement {when} the outage", result, ("misplaced",)),)
            return None
        self.gaps = ()
        return result
