"""For reports: how long each region was without service, by outage, with its budget."""

from __future__ import annotations

from dataclasses import dataclass

from analysis.core.fleet import OutageMode
from analysis.core.plan import Plan
from analysis.facts.outage import Moment, Outage
from analysis.survival.availability import Work, errors, operations_of, service
from analysis.survival.stalls import longest_wait

UNNOTICED = (OutageMode.CONTROL_PLANE, OutageMode.ROUTING)
"""Modes that no client is to notice: it may wait for no longer than packets may stand still."""


@dataclass(frozen=True)
class Row:
    """Reads or writes of one region in one outage.

    Attributes:
        outage: its name.
        mode: what was done.
        lost: the regions that it was done to.
        region: whose clients.
        gap: the longest time without an acknowledgement from the last one before the fault to the healing (s).
        waited: as `gap`; where nobody is to notice anything, only while somebody waited for an answer (s).
        budget: that this may be, in a region that has to be served; None elsewhere (s).
        served: whether clients were served again before the healing.
        since_begin: from the first harmful command to the end of that time (s).
        usual: the longest time without one in steady state (s).
        returned: the longest time without one while the lost region came back (s).
        rejoined: from the healing until the database was whole (s); None when that was not seen.
        acknowledged: operations that succeeded, in the whole outage.
        errors: kinds of errors that the clients saw, with their numbers.
    """

    outage: str
    mode: str
    lost: tuple[str, ...]
    region: str
    work: Work
    gap: float
    waited: float
    budget: float | None
    served: bool
    since_begin: float
    usual: float
    returned: float
    rejoined: float | None
    acknowledged: int
    errors: str

    @property
    def kept(self) -> bool:
        """Whether the budget was kept, as far as there is one."""
        return self.budget is None or (self.served and self.waited <= self.budget)


def overdue(plan: Plan, outage: Outage) -> bool:
    """Whether the database took longer than its budgets: to serve those that it has to serve, or to be whole again."""
    rejoin, rto = plan.budgets.rejoin.total_seconds(), plan.budgets.rto.total_seconds()
    healed, whole = outage.at(Moment.HEALED), outage.at(Moment.WHOLE)
    if healed is None or whole is None or whole - healed > rejoin:
        return True
    return any(
        not row.kept
        or row.returned > (rejoin if row.budget is None else rto)
        or (outage.mode is OutageMode.POD_EACH and not row.served)
        for row in timetable(plan, outage)
    )


def timetable(plan: Plan, outage: Outage) -> tuple[Row, ...]:
    """One row for reads and one for writes of every region; none when the outage has no beginning or no healing."""
    begun, healed, whole = (outage.at(each) for each in (Moment.BEGUN, Moment.HEALED, Moment.WHOLE))
    rows = []
    for region in (region.name for region in plan.regions):
        for work in Work:
            served = service(outage, region, work)
            if served is None or begun is None:
                continue
            made = operations_of(outage.operations, region, work)
            waited = longest_wait(made, begun, outage.at(Moment.HEALING) or begun)
            rows.append(
                Row(
                    outage=outage.name,
                    mode=outage.mode.value,
                    lost=outage.regions,
                    region=region,
                    work=work,
                    gap=served.gap,
                    waited=waited if outage.mode in UNNOTICED else served.gap,
                    budget=_budget(plan, outage, region),
                    served=served.resumed,
                    since_begin=served.until - begun,
                    usual=served.usual,
                    returned=served.returned,
                    rejoined=None if healed is None or whole is None else whole - healed,
                    acknowledged=sum(each.result.value == "ok" for each in made),
                    errors=errors(made),
                )
            )
    return tuple(rows)


def _budget(plan: Plan, outage: Outage, region: str) -> float | None:
    """How long a region's clients may be without service (s); None where they need not be served."""
    if outage.mode is not OutageMode.ROUTING and (
        region in outage.regions or 2 * len(outage.regions) >= len(plan.regions)
    ):
        return None
    return (plan.budgets.stall if outage.mode in UNNOTICED else plan.budgets.rto).total_seconds()
