"""Tabulate each region's downtime during an outage against its budget."""

from __future__ import annotations

from dataclasses import dataclass

from analysis.core.fleet import OutageMode
from analysis.core.plan import Plan
from analysis.facts.outage import Moment, Outage
from analysis.survival.availability import Work, errors, operations_of, service
from analysis.survival.stalls import longest_wait

UNNOTICED = (OutageMode.CONTROL_PLANE, OutageMode.ROUTING)
"""The modes to which `budgets.stall` applies instead of `budgets.rto`."""


@dataclass(frozen=True)
class Row:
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
    work: Work
    gap: float
    waited: float
    budget: float | None
    served: bool
    returned: float
    rejoined: float | None
    errors: str

    @property
    def kept(self) -> bool:
        """Whether service resumed within the budget; true without a budget."""
        return self.budget is None or (self.served and self.waited <= self.budget)


def overdue(plan: Plan, outage: Outage) -> bool:
    """Return whether failover or recovery exceeded its budget."""
    rejoin, rto = plan.budgets.rejoin.total_seconds(), plan.budgets.rto.total_seconds()
    healed, recovered = outage.at(Moment.HEALED), outage.at(Moment.WHOLE)
    if healed is None or recovered is None or recovered - healed > rejoin:
        return True
    return any(
        not row.kept
        or row.returned > (rejoin if row.budget is None else rto)
        or (outage.mode is OutageMode.POD_EACH and not row.served)
        for row in timetable(plan, outage)
    )


def timetable(plan: Plan, outage: Outage) -> tuple[Row, ...]:
    """Return a read row and a write row per region, or no rows if injection or healing was not recorded."""
    injected, healed, recovered = (outage.at(milestone) for milestone in (Moment.BEGUN, Moment.HEALED, Moment.WHOLE))
    rows = []
    for region in (region.name for region in plan.regions):
        for work in Work:
            availability = service(outage, region, work)
            if availability is None or injected is None:
                continue
            operations = operations_of(outage.operations, region, work)
            stall = longest_wait(operations, injected, outage.at(Moment.HEALING) or injected)
            rows.append(
                Row(
                    region=region,
                    work=work,
                    gap=availability.gap,
                    waited=stall if outage.mode in UNNOTICED else availability.gap,
                    budget=_budget(plan, outage, region),
                    served=availability.resumed,
                    returned=availability.returned,
                    rejoined=None if healed is None or recovered is None else recovered - healed,
                    errors=errors(operations),
                )
            )
    return tuple(rows)


def _budget(plan: Plan, outage: Outage, region: str) -> float | None:
    if outage.mode is not OutageMode.ROUTING and (
        region in outage.regions or 2 * len(outage.regions) >= len(plan.regions)
    ):
        return None
    return (plan.budgets.stall if outage.mode in UNNOTICED else plan.budgets.rto).total_seconds()
