"""Verify that the database acknowledges no write without a quorum and stays available with one (DB-SURV)."""

from collections.abc import Sequence
from dataclasses import replace

from meshproof import Finding, Plan, RegionRef, Verdict, gap_findings, not_applicable, not_tested, requirement
from meshproof.analysis.formation.connections import closed_port_gap, is_http_open
from meshproof.analysis.formation.members import WORKLOADS_DATABASE, database_of, has_primary
from meshproof.analysis.formation.placement import loses_quorum
from meshproof.analysis.service.measure import coverage_remarks
from meshproof.analysis.service.outages import check_all_regions
from meshproof.analysis.survival.availability import (
    MIN_ACKS,
    MIN_WRITE_ATTEMPTS,
    AccessType,
    Availability,
    excused_time,
    format_errors,
    measure_regions,
    select_operations,
)
from meshproof.analysis.survival.impact import SYSTEM, describe_impact, predict_impact
from meshproof.analysis.survival.outages import (
    complete_outages,
    conclude_outages,
    history_findings,
    sample_size_gaps,
    select_outages,
)
from meshproof.model.facts.database import Database, Placement, count_ranges
from meshproof.model.facts.operation import Operation, OperationResult
from meshproof.model.facts.outage import Impact, Milestone, Outage, ReadinessSample
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.verdict import Findings

REGION_FAILURES = (OutageMode.POWER, OutageMode.PODS, OutageMode.ISOLATION, OutageMode.HANG)

_PLACEMENT_UNKNOWN = Finding("the database", "replica placement", "placement unknown, so quorum cannot be determined")
_SPLIT_BRAIN = "split brain: a minority accepts writes, which are lost when the regions reconnect"


@requirement("DB-SURV-003", disruptive=True)
def test_isolated_region_accepts_no_writes(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that an isolated region acknowledges no write and fails its readiness checks."""
    isolations = select_outages(outages, (OutageMode.ISOLATION,), regions=1)
    found = Findings()
    for outage in complete_outages(isolations, found.gaps, "readiness", "operations"):
        found.examined += 1
        for region in outage.regions:
            found.add(_check_minority_writes(outage, region))
            if is_http_open(plan, region):
                found.add(_check_readiness(outage, region))
            else:
                found.gaps.append(closed_port_gap(outage.about(RegionRef(region)), database_of(plan).console_port))
    return conclude_outages(
        expected="An isolated region acknowledges no write, and its database pods fail their readiness check",
        outages=isolations,
        examined=found.examined,
        violations=found.violations,
        gaps=found.gaps,
        what="isolated regions",
        summary="no write was acknowledged in "
        f"{format_list(sorted({region for outage in isolations for region in outage.regions}))} "
        "while isolated, and its database pods were not ready",
    )


def _keeps_majority(plan: Plan) -> Verdict | None:
    regions = len(plan.regions)
    return not_applicable("", f"{regions} regions keep a majority when two are lost") if regions > 4 else None


@requirement(
    "DB-SURV-006",
    tested_if="the loss of two regions costs the test data its quorum",
    disruptive=True,
    skip_if=[_keeps_majority],
)
def test_quorum_loss_stops_writes_without_data_loss(
    plan: Plan, outages: Sequence[Outage], database: Database
) -> Verdict:
    """Verify that the loss of two regions stops writes, and that they resume without data loss."""
    limit = plan.budgets.rejoin.total_seconds()
    expected = f"The loss of two regions stops writes; they resume within {limit:g} s of healing, with RPO 0"
    relevant = select_outages(outages, REGION_FAILURES, regions=2)
    if verdict := _unless_quorum_is_lost(plan, database, relevant, expected):
        return verdict
    found = Findings()
    for outage in complete_outages(relevant, found.gaps, "operations", "finals"):
        found.examined += 1
        found.add(_check_writes_stop_and_resume(plan, outage, limit))
        found.add(_check_history(outage))
    return conclude_outages(
        expected=expected,
        outages=relevant,
        examined=found.examined,
        violations=found.violations,
        gaps=found.gaps,
        what="two-region outages",
        summary=f"no write acknowledged without a quorum; writes resumed within {limit:g} s of healing; RPO 0",
    )


def _unless_quorum_is_lost(plan: Plan, database: Database, outages: Sequence[Outage], expected: str) -> Verdict | None:
    """Return a verdict that ends the check early if a two-region outage may have left a quorum; otherwise None.

    That is possible only with four regions. The verdict is "not tested" if some system ranges kept a quorum, and
    inconclusive if their placement is unknown.
    """
    if not outages or len(plan.regions) != 4 or has_primary(database):
        return None
    # Two of four regions can hold three of CockroachDB's five voters. The workload's ranges are not in the facts,
    # but system ranges are placed by the same rule.
    ranges = [group for group in database.placement if group.system]
    if not ranges:
        gaps = [*gap_findings(database.gaps, "placement"), _PLACEMENT_UNKNOWN]
        return conclude_outages(expected=expected, outages=outages, examined=0, gaps=gaps, what="two-region outages")
    if quorate := _count_quorate_ranges(plan, database, ranges, outages):
        reason = f"the two surviving regions keep a quorum for {quorate} of {count_ranges(ranges)} system ranges"
        return not_tested(expected, f"needs a loss of quorum: {reason}", opt_in=True)
    return None


def _count_quorate_ranges(
    plan: Plan, database: Database, ranges: Sequence[Placement], outages: Sequence[Outage]
) -> int:
    """Count the ranges that keep their quorum in at least one of the outages."""
    return count_ranges(
        group for group in ranges if any(not loses_quorum(plan, database, group, outage.regions) for outage in outages)
    )


def _check_writes_stop_and_resume(plan: Plan, outage: Outage, limit: float) -> Findings:
    """Check that no region acknowledged a write during the outage, and that survivors resume within `limit` seconds.

    Only the surviving regions must show that writes were attempted.
    """
    found = Findings()
    for region in plan.regions:
        writes = _check_minority_writes(outage, region.name)
        found.violations += writes.violations
        if region.name not in outage.regions:
            found.gaps += writes.gaps
            found.add(_check_writes_resume(outage, region.name, limit))
    return found


def _check_history(outage: Outage) -> Findings:
    anomalies, undecided = history_findings([outage])
    return Findings(violations=anomalies, gaps=undecided)


@requirement("DB-SURV-007", disruptive=True)
def test_recovery_from_pod_loss_in_every_region(plan: Plan, outages: Sequence[Outage], database: Database) -> Verdict:
    """Verify recovery after one database pod in every region is killed simultaneously."""
    relevant = select_outages(outages, (OutageMode.POD_EACH,))
    found = Findings()
    all_measurements: list[Availability] = []
    remarks: list[str] = []
    for outage in complete_outages(relevant, found.gaps, "operations", "before", "after"):
        impact = _impact_of(plan, database, outage)
        if impact.unknown:
            found.gaps.append(_PLACEMENT_UNKNOWN)
            continue
        limit = _recovery_limit(plan, database, impact)
        measurements = measure_regions(outage, [region.name for region in plan.regions], until=Milestone.ENDED)
        all_measurements += measurements
        for availability in measurements:
            found.add(_check_recovery_time(plan, outage, impact, availability, limit))
        service = check_all_regions(plan, outage)
        found.violations = found.violations or service.violations  # they would repeat an exceeded RTO
        found.gaps += service.gaps
        longest = max((availability.downtime for availability in measurements), default=0.0)
        remarks.append(f"{outage.name}: RTO {longest:.1f} s (budget {limit:g} s); {describe_impact(impact)}")
        found.add(_check_history(outage))
    return conclude_outages(
        expected="With one database pod of every region killed at once, service resumes within "
        f"{plan.budgets.rto.total_seconds():g} s ({plan.budgets.rejoin.total_seconds():g} s if its range lost quorum), "
        "with no data lost",
        outages=relevant,
        examined=len(all_measurements),
        violations=found.violations,
        gaps=found.gaps,
        what="regional read and write workloads",
        summary="; ".join([*remarks, "RPO 0"]),
        remarks=[*remarks, *(coverage_remarks(plan) if all_measurements else ())],
    )


def _impact_of(plan: Plan, database: Database, outage: Outage) -> Impact:
    """Return the outage's recorded impact on quorum, or else predict it from the pods that ran before the outage."""
    pods = tuple((pod.region, pod.name) for pod in outage.before)
    return outage.impact or predict_impact(plan, replace(database, pods=pods), outage.mode, outage.regions)


def _recovery_limit(plan: Plan, database: Database, impact: Impact) -> float:
    """Return the seconds allowed for recovery: the RTO budget, or the rejoin budget if the workload loses quorum."""
    inquorate = (SYSTEM if has_primary(database) else WORKLOADS_DATABASE) in impact.databases
    budget = plan.budgets.rejoin if inquorate else plan.budgets.rto
    return budget.total_seconds()


def _check_recovery_time(
    plan: Plan, outage: Outage, impact: Impact, availability: Availability, limit: float
) -> Findings:
    finding = Finding(
        outage.about(availability.subject),
        f"an RTO of at most {limit:g} s",
        f"unavailable for {availability.downtime:.1f} s",
    )
    if not availability.resumed and availability.downtime < limit:
        return Findings(gaps=[finding])
    if not availability.exceeds(limit, outage):
        return Findings(gaps=sample_size_gaps(outage, availability))
    undetermined = SYSTEM in impact.databases  # the workload needs some system ranges, and not others
    if undetermined and availability.downtime <= plan.budgets.rejoin.total_seconds():
        return Findings(gaps=[finding])
    return Findings(violations=[finding])


def _check_minority_writes(outage: Outage, region: str) -> Findings:
    """Check that none of a region's writes was both invoked and acknowledged while the fault was in effect.

    A write that overlaps injection or healing is ignored, as it may have committed with a quorum. A write that reached
    no database node of the region shows nothing about those nodes, and does not count toward the required attempts.
    """
    injected, effective, healing = outage.times(Milestone.INJECTING, Milestone.EFFECTIVE, Milestone.HEALING)
    writes = select_operations(outage.operations, region, AccessType.WRITES)
    attempted = [write for write in writes if effective < write.invoked < healing]
    subject = outage.about("writes in " + RegionRef(region))
    if acknowledged := _acknowledged_by_minority(outage, region, attempted, healing):
        observed = _describe_acknowledged(acknowledged, len(attempted), effective)
        return Findings(violations=[Finding(subject, "none acknowledged", observed, cause=_SPLIT_BRAIN)])
    before = sum(write.result is OperationResult.OK and write.completed < injected for write in writes)
    reached = sum(_reached_region(write, region, healing) for write in attempted)
    if before < MIN_ACKS or reached < MIN_WRITE_ATTEMPTS:
        expected = f"{MIN_ACKS} acknowledged before the fault, {MIN_WRITE_ATTEMPTS} attempted during it"
        observed = f"too few writes: {before} acknowledged before the fault, {reached} attempted at its nodes during it"
        return Findings(gaps=[Finding(subject, expected, observed)])
    return Findings()


def _acknowledged_by_minority(
    outage: Outage, region: str, attempted: Sequence[Operation], healing: float
) -> list[Operation]:
    acknowledged = [write for write in attempted if write.result is OperationResult.OK and write.completed < healing]
    if outage.mode is OutageMode.ISOLATION:  # a load balancer outside the mesh may still lead to the majority
        return [write for write in acknowledged if write.node_region in (region, "", None)]
    return acknowledged


def _describe_acknowledged(acknowledged: Sequence[Operation], attempts: int, effective: float) -> str:
    first = acknowledged[0]
    return (
        f"{pluralize(len(acknowledged), 'write')} of {attempts} acknowledged, the first sent "
        f"{first.invoked - effective:.1f} s after the fault took effect "
        f"(operation {first.number}{f', by {first.node}' if first.node else ''})"
    )


def _reached_region(write: Operation, region: str, healing: float) -> bool:
    return write.node_region is None or (write.node_region == region and write.completed < healing)


def _check_readiness(outage: Outage, region: str) -> Findings:
    """Check that every database pod of an isolated region stopped being ready."""
    samples = sorted((sample for sample in outage.readiness if sample.region == region), key=lambda sample: sample.at)
    by_pod = grouped((sample.pod, sample) for sample in samples)
    pods = sorted({pod.name for pod in outage.before if pod.region == region} | set(by_pod))
    if not pods:
        return Findings(gaps=[Finding(outage.about(RegionRef(region)), "database pods", "no database pod observed")])
    found = Findings()
    for pod in pods:
        found.add(_check_pod_turns_unready(outage, outage.about(f"pod {pod} of " + RegionRef(region)), by_pod[pod]))
    return found


def _check_pod_turns_unready(outage: Outage, subject: str, samples: Sequence[ReadinessSample]) -> Findings:
    """Check that a pod's last response during the isolation was not "ready". Its samples are sorted by time."""
    injected, effective, healing = outage.times(Milestone.INJECTING, Milestone.EFFECTIVE, Milestone.HEALING)
    if not any(sample.at < injected and sample.ready for sample in samples):
        gap = Finding(subject, "ready before the fault (control)", "not observed ready before the fault")
        return Findings(gaps=[gap])
    last = _last_response(samples, effective, healing)
    if last is None:
        return Findings(gaps=[Finding(subject, "a readiness response", "no readiness response while isolated")])
    if not last.ready:
        return Findings()
    unanswered = sum(last.at < sample.at < healing for sample in samples)
    if unanswered > 1:
        gap = Finding(subject, "a readiness response", "ready at first, then no response while isolated")
        return Findings(gaps=[gap])
    observed = f"still ready {last.at - effective:.1f} s after the fault took effect"
    cause = "the readiness endpoint checks only the process, not its quorum"
    return Findings(violations=[Finding(subject, "not ready while isolated", observed, cause=cause)])


def _last_response(samples: Sequence[ReadinessSample], since: float, until: float) -> ReadinessSample | None:
    responses = [sample for sample in samples if since < sample.at < until and sample.ready is not None]
    return responses[-1] if responses else None


def _check_writes_resume(outage: Outage, region: str, limit: float) -> Findings:
    """Check that a region's writes resume after healing."""
    since, until, when = _resumption_window(outage)
    writes = select_operations(outage.operations, region, AccessType.WRITES)
    attempted = [write for write in writes if since <= write.completed < until]
    after = [write for write in attempted if write.result is OperationResult.OK]
    subject, expected = outage.about("writes in " + RegionRef(region)), f"to resume within {limit:g} s of {when}"
    excused = excused_time(outage, region, since, after[0].completed if after else until)
    if not after:
        observed = f"unavailable for {until - since:.1f} s after {when}"
        finding = Finding(subject, expected, f"{observed} ({format_errors(attempted)})")
        return Findings(violations=[finding]) if until - since - excused >= limit else Findings(gaps=[finding])
    delay = after[0].completed - since
    if delay - excused > limit:
        return Findings(violations=[Finding(subject, expected, f"resumed after {delay:.1f} s")])
    if len(after) < MIN_ACKS:
        observed = f"only {pluralize(len(after), 'acknowledgement')} after {when}"
        return Findings(gaps=[Finding(subject, expected, observed)])
    return Findings()


def _resumption_window(outage: Outage) -> tuple[float, float, str]:
    """Return (start, end, name of the starting event) of the period in which writes must resume after an outage.

    If one of two failed regions is restored first, the period ends when the second begins to be restored.
    """
    remainder = outage.at(Milestone.HEALING_REMAINDER)
    since, ended = outage.times(Milestone.HEALING if remainder else Milestone.HEALED, Milestone.ENDED)
    if remainder:
        return since, remainder, "restoring one region"
    return since, ended, "healing"
