"""Tabulate each region's downtime during an outage against its budget."""

from dataclasses import dataclass

from meshproof.analysis.survival.availability import (
    AccessType,
    format_errors,
    measure_availability,
    select_operations,
    worst_stall,
)
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Plan

HITLESS_MODES = (OutageMode.CONTROL_PLANE, OutageMode.ROUTING)
"""The modes to which `budgets.stall` applies instead of `budgets.rto`."""


@dataclass(frozen=True)
class DowntimeRow:
    """The downtime of reads or writes in one region. Durations are in seconds.

    Attributes:
        downtime: the longest interval without an acknowledgement until healing.
        budgeted_downtime: the value compared with `budget`: `downtime`, or the longest stall in a hitless mode.
        budget: None if the region need not be available.
        resumed: whether service resumed before healing.
        rejoin_downtime: the longest interval without an acknowledgement since healing started.
        rejoin_time: the time from healing to full replication; None if not observed.
        errors: the client error counts by category.
    """

    region: str
    work: AccessType
    downtime: float
    budgeted_downtime: float
    budget: float | None
    resumed: bool
    rejoin_downtime: float
    rejoin_time: float | None
    errors: str

    @property
    def within_budget(self) -> bool:
        """Whether service resumed within the budget; true without a budget."""
        return self.budget is None or (self.resumed and self.budgeted_downtime <= self.budget)


def exceeds_budget(plan: Plan, outage: Outage) -> bool:
    """Return whether failover or recovery exceeded its budget."""
    rejoin, rto = plan.budgets.rejoin.total_seconds(), plan.budgets.rto.total_seconds()
    healed, recovered = outage.at(Milestone.HEALED), outage.at(Milestone.RECOVERED)
    if healed is None or recovered is None or recovered - healed > rejoin:
        return True
    return any(
        not row.within_budget
        or row.rejoin_downtime > (rejoin if row.budget is None else rto)
        or (outage.mode is OutageMode.POD_EACH and not row.resumed)
        for row in downtime_rows(plan, outage)
    )


def downtime_rows(plan: Plan, outage: Outage) -> tuple[DowntimeRow, ...]:
    """Return a read row and a write row per region, or no rows if injection or healing was not recorded."""
    injected, healed, recovered = (
        outage.at(milestone) for milestone in (Milestone.INJECTING, Milestone.HEALED, Milestone.RECOVERED)
    )
    rows = []
    for region in (region.name for region in plan.regions):
        for work in AccessType:
            availability = measure_availability(outage, region, work)
            if availability is None or injected is None:
                continue
            operations = select_operations(outage.operations, region, work)
            stall = worst_stall(outage, region, work, injected, outage.at(Milestone.HEALING) or injected)
            rows.append(
                DowntimeRow(
                    region=region,
                    work=work,
                    downtime=availability.downtime,
                    budgeted_downtime=stall if outage.mode in HITLESS_MODES else availability.downtime,
                    budget=_budget(plan, outage, region),
                    resumed=availability.resumed,
                    rejoin_downtime=availability.rejoin_downtime,
                    rejoin_time=None if healed is None or recovered is None else recovered - healed,
                    errors=format_errors(operations),
                )
            )
    return tuple(rows)


def _budget(plan: Plan, outage: Outage, region: str) -> float | None:
    if outage.mode is not OutageMode.ROUTING and (
        region in outage.regions or 2 * len(outage.regions) >= len(plan.regions)
    ):
        return None
    return (plan.budgets.stall if outage.mode in HITLESS_MODES else plan.budgets.rto).total_seconds()
