"""Decide whether an outage harmed the database, so that no further fault may follow.

The predicted loss of a quorum is no harm, and neither is an interval that the runner could not observe.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from meshproof.analysis.formation.members import WORKLOADS_DATABASE
from meshproof.analysis.service.outages import check_after_healing, check_all_regions, check_during_fault
from meshproof.analysis.survival.availability import excused_time, measure_regions, unobserved_time
from meshproof.analysis.survival.impact import SYSTEM, check_user_data
from meshproof.analysis.survival.outages import history_findings, surviving_regions
from meshproof.model.facts.operation import OperationType
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding


def describe_harm(plan: Plan, outage: Outage, earlier: Sequence[Outage]) -> str:
    """Describe an outage's worst effect: data anomaly, exceeded RTO or rejoin budget, or degraded service; "" if none.

    Lost writes of the `earlier` outages count too.
    """
    anomalies, _ = history_findings([*earlier, outage])
    if anomalies:
        return f"a write was lost or data was inconsistent in the outage {outage.name}"
    if _exceeds_rto(plan, outage):
        return f"the outage {outage.name} exceeded the RTO of {plan.budgets.rto.total_seconds():g} s"
    if _exceeds_rejoin(plan, outage):
        return f"the outage {outage.name} exceeded the rejoin budget of {plan.budgets.rejoin.total_seconds():g} s"
    if finding := next(_degradations(plan, outage), None):
        return f"the service degraded in the outage {finding.subject}: {finding.observed}"
    return ""


def only_appends(outage: Outage) -> Outage:
    """Return the outage with only the SQL appends among its operations, which later outages read back.

    The other operations are dropped so that a long series of outages stays cheap to evaluate.
    """
    appends = tuple(op for op in outage.operations if op.op_type is OperationType.APPEND)
    return replace(outage, operations=appends, finals=(), rereads=())


def _exceeds_rto(plan: Plan, outage: Outage) -> bool:
    if outage.at(Milestone.EFFECTIVE) is None:
        return False
    rto = plan.budgets.rto.total_seconds()
    if outage.mode is OutageMode.POD_EACH:  # it targets every region, and all of them must survive
        measurements = measure_regions(outage, outage.regions, until=Milestone.ENDED)
        return _workload_keeps_quorum(outage) and any(measurement.exceeds(rto, outage) for measurement in measurements)
    survivors = surviving_regions(plan, outage)
    if 2 * len(survivors) <= len(plan.regions):
        return False
    if check_user_data(plan, [outage]).violations:
        return True
    if not _workload_keeps_quorum(outage):
        return False
    healing, ended = outage.times(Milestone.HEALING, Milestone.ENDED)
    return any(
        measurement.exceeds(rto, outage)
        or measurement.rejoin_downtime - excused_time(outage, measurement.region, healing, ended) > rto
        for measurement in measure_regions(outage, survivors)
    )


def _degradations(plan: Plan, outage: Outage) -> Iterator[Finding]:
    if outage.at(Milestone.EFFECTIVE) is None:
        return
    if outage.mode is OutageMode.POD_EACH:
        yield from check_all_regions(plan, outage).violations
    elif 2 * len(outage.regions) < len(plan.regions):
        if not _workload_keeps_quorum(outage):
            outage = replace(outage, operations=())
        yield from check_during_fault(plan, outage).violations
    if outage.at(Milestone.RECOVERED) is not None:
        yield from check_after_healing(plan, outage).violations


def _workload_keeps_quorum(outage: Outage) -> bool:
    return outage.impact is None or {SYSTEM, WORKLOADS_DATABASE}.isdisjoint(outage.impact.databases)


def _exceeds_rejoin(plan: Plan, outage: Outage) -> bool:
    healed, ended = outage.times(Milestone.HEALED, Milestone.ENDED)
    recovered = outage.at(Milestone.RECOVERED) or ended
    unobserved = max(unobserved_time(outage, region.name, healed, recovered) for region in plan.regions)
    return recovered - healed - unobserved > plan.budgets.rejoin.total_seconds()
