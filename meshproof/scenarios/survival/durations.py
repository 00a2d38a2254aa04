"""Derive how long an outage lasts from the plan's budgets and the engine's timeouts."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.survival.outages import REGION_LOSS_MODES
from meshproof.model.facts import COCKROACHDB
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Plan
from meshproof.probes.database.interface import OPERATION_TIMEOUTS
from meshproof.scenarios.survival.experiments import Experiment

DEFAULT_HOLDS = {COCKROACHDB: timedelta(seconds=60)}
"""Leases and liveness expire within 9 s, but a range's circuit breaker trips only after 60 s.

Patroni needs no minimum: service resumes only after it has noticed the outage.
"""

OVERRUN = timedelta(seconds=2)
"""The observation time past a budget, so that a verdict can report the excess."""

PREPARATION = timedelta(minutes=45)
"""An allowance for each outage's waits for a healthy database, for a late recovery and for the final reads."""


@dataclass(frozen=True)
class FaultDurations:
    """The time limits of one outage, counted from when its fault is in effect.

    Attributes:
        hold: the minimum duration, unless the RTO budget is exceeded earlier.
        timeout: the longest wait for service. A statement without a quorum needs its own timeout to fail.
        staged: the longest wait for service after the first of two regions is restored; zero in other outages.
    """

    hold: timedelta
    timeout: timedelta
    staged: timedelta

    @classmethod
    def of(cls, plan: Plan, experiment: Experiment) -> FaultDurations:
        """Derive the limits. An outage that takes the majority of regions is not prolonged."""
        engine, zero = database_of(plan).engine, timedelta(0)
        timeout = max(plan.budgets.rto, OPERATION_TIMEOUTS[engine]) + OVERRUN
        if takes_majority(plan, experiment):
            return cls(zero, timeout, plan.budgets.rejoin)
        hold = DEFAULT_HOLDS.get(engine, zero) if plan.outages.hold is None else plan.outages.hold
        return cls(hold if experiment.mode in REGION_LOSS_MODES else zero, timeout, zero)

    @property
    def longest(self) -> timedelta:
        """The latest time at which the runner heals the fault."""
        return self.hold + self.timeout + self.staged

    @property
    def ttl(self) -> timedelta:
        """The delay of the dead man's switch. It must fire only if the runner dies, so it allows for the injection."""
        return timedelta(minutes=2) + self.timeout + self.longest


def takes_majority(plan: Plan, experiment: Experiment) -> bool:
    """Return whether an experiment takes at least half of the regions down."""
    targets = len(experiment.regions(plan, primary=""))
    loses_regions = experiment.mode in REGION_LOSS_MODES and (experiment.mode is not OutageMode.PODS or targets > 1)
    return loses_regions and 2 * targets >= len(plan.regions)


def longest_series(plan: Plan, experiments: Iterable[Experiment]) -> timedelta:
    """Return an upper bound on the time for all experiments."""
    return sum(
        (PREPARATION + FaultDurations.of(plan, each).ttl + plan.budgets.rejoin for each in experiments), timedelta(0)
    )
