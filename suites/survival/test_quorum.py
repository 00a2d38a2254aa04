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
from meshproof.model.facts.database import Database, count_ranges
from meshproof.model.facts.operation import OperationResult
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list, pluralize

REGION_FAILURES = (OutageMode.POWER, OutageMode.PODS, OutageMode.ISOLATION, OutageMode.HANG)

_PLACEMENT_UNKNOWN = Finding("the database", "replica placement", "placement unknown, so quorum cannot be determined")
_SPLIT_BRAIN = "split brain: a minority accepts writes, which are lost when the regions reconnect"


@requirement("DB-SURV-003", disruptive=True)
def test_isolated_region_accepts_no_writes(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that an isolated region acknowledges no write and fails its readiness checks."""
    isolations = select_outages(outages, (OutageMode.ISOLATION,), regions=1)
    violations: list[Finding] = []
    gaps: list[Finding] = []
    examined = 0
    for outage in complete_outages(isolations, gaps, "readiness", "operations"):
        examined += 1
        for region in outage.regions:
            acknowledged, missing = _check_minority_writes(outage, region)
            violations += acknowledged
            gaps += missing
            if not is_http_open(plan, region):
                gaps.append(closed_port_gap(outage.about(RegionRef(region)), database_of(plan).console_port))
                continue
            still_ready, readiness_gaps = _check_readiness(outage, region)
            violations += still_ready
            gaps += readiness_gaps
    return conclude_outages(
        expected="An isolated region acknowledges no write, and its database pods fail their readiness check",
        outages=isolations,
        examined=examined,
        violations=violations,
        gaps=gaps,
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
    violations: list[Finding] = []
    gaps: list[Finding] = []
    examined = 0
    if relevant and len(plan.regions) == 4 and not has_primary(database):
        # Two of four regions can hold three of CockroachDB's five voters. The workload's ranges are not in the facts,
        # but system ranges are placed by the same rule.
        ranges = [group for group in database.placement if group.system]
        if not ranges:
            gaps += [*gap_findings(database.gaps, "placement"), _PLACEMENT_UNKNOWN]
            return conclude_outages(
                expected=expected, outages=relevant, examined=0, gaps=gaps, what="two-region outages"
            )
        kept = (x for x in ranges if any(not loses_quorum(plan, database, x, each.regions) for each in relevant))
        if quorate := count_ranges(kept):
            reason = f"the two surviving regions keep a quorum for {quorate} of {count_ranges(ranges)} system ranges"
            return not_tested(expected, f"needs a loss of quorum: {reason}", opt_in=True)
    for outage in complete_outages(relevant, gaps, "operations", "finals"):
        examined += 1
        for region in plan.regions:
            acknowledged, missing = _check_minority_writes(outage, region.name)
            violations += acknowledged
            if region.name not in outage.regions:
                gaps += missing
                late, resume_gaps = _check_writes_resume(outage, region.name, limit)
                violations += late
                gaps += resume_gaps
        anomalies, undecided = history_findings([outage])
        violations += anomalies
        gaps += undecided
    return conclude_outages(
        expected=expected,
        outages=relevant,
        examined=examined,
        violations=violations,
        gaps=gaps,
        what="two-region outages",
        summary=f"no write acknowledged without a quorum; writes resumed within {limit:g} s of healing; RPO 0",
    )


@requirement("DB-SURV-007", disruptive=True)
def test_recovery_from_pod_loss_in_every_region(plan: Plan, outages: Sequence[Outage], database: Database) -> Verdict:
    """Verify recovery after one database pod in every region is killed simultaneously."""
    relevant = select_outages(outages, (OutageMode.POD_EACH,))
    violations: list[Finding] = []
    gaps: list[Finding] = []
    all_measurements: list[Availability] = []
    remarks: list[str] = []
    for outage in complete_outages(relevant, gaps, "operations", "before", "after"):
        pods = tuple((pod.region, pod.name) for pod in outage.before)
        impact = outage.impact or predict_impact(plan, replace(database, pods=pods), outage.mode, outage.regions)
        if impact.unknown:
            gaps.append(_PLACEMENT_UNKNOWN)
            continue
        inquorate = (SYSTEM if has_primary(database) else WORKLOADS_DATABASE) in impact.databases
        undetermined = SYSTEM in impact.databases  # the workload needs some system ranges, and not others
        budget = plan.budgets.rejoin if inquorate else plan.budgets.rto
        limit = budget.total_seconds()
        measurements = measure_regions(outage, [region.name for region in plan.regions], until=Milestone.ENDED)
        all_measurements += measurements
        for availability in measurements:
            finding = Finding(
                outage.about(availability.subject),
                f"an RTO of at most {limit:g} s",
                f"unavailable for {availability.downtime:.1f} s",
            )
            if not availability.resumed and availability.downtime < limit:
                gaps.append(finding)
            elif availability.exceeds(limit, outage):
                may_be_met = undetermined and availability.downtime <= plan.budgets.rejoin.total_seconds()
                (gaps if may_be_met else violations).append(finding)
            else:
                gaps += sample_size_gaps(outage, availability)
        service = check_all_regions(plan, outage)
        violations = violations or service.violations  # they would repeat an exceeded RTO
        gaps += service.gaps
        longest = max((availability.downtime for availability in measurements), default=0.0)
        remarks.append(f"{outage.name}: RTO {longest:.1f} s (budget {limit:g} s); {describe_impact(impact)}")
        anomalies, undecided = history_findings([outage])
        violations += anomalies
        gaps += undecided
    return conclude_outages(
        expected="With one database pod of every region killed at once, service resumes within "
        f"{plan.budgets.rto.total_seconds():g} s ({plan.budgets.rejoin.total_seconds():g} s if its range lost quorum), "
        "with no data lost",
        outages=relevant,
        examined=len(all_measurements),
        violations=violations,
        gaps=gaps,
        what="regional read and write workloads",
        summary="; ".join([*remarks, "RPO 0"]),
        warnings=[*remarks, *(coverage_remarks(plan) if all_measurements else ())],
    )


def _check_minority_writes(outage: Outage, region: str) -> tuple[list[Finding], list[Finding]]:
    """Return (violations, gaps) for writes both invoked and acknowledged while the fault was in effect.

    A write that overlaps injection or healing may have committed with a quorum. One that reached no node of the region
    shows nothing about them, and is no attempt.
    """
    injected, effective, healing = outage.times(Milestone.INJECTING, Milestone.EFFECTIVE, Milestone.HEALING)
    writes = select_operations(outage.operations, region, AccessType.WRITES)
    before = sum(write.result is OperationResult.OK and write.completed < injected for write in writes)
    attempted = [write for write in writes if effective < write.invoked < healing]
    acknowledged = [write for write in attempted if write.result is OperationResult.OK and write.completed < healing]
    if outage.mode is OutageMode.ISOLATION:  # a load balancer outside the mesh may still lead to the majority
        acknowledged = [write for write in acknowledged if write.node_region in (region, "", None)]
    subject, expected = outage.about("writes in " + RegionRef(region)), "none acknowledged"
    if acknowledged:
        first = acknowledged[0]
        observed = (
            f"{pluralize(len(acknowledged), 'write')} of {len(attempted)} acknowledged, the first sent "
            f"{first.invoked - effective:.1f} s after the fault took effect "
            f"(operation {first.number}{f', by {first.node}' if first.node else ''})"
        )
        return [Finding(subject, expected, observed, _SPLIT_BRAIN)], []
    reached = sum(
        write.node_region is None or (write.node_region == region and write.completed < healing) for write in attempted
    )
    if before < MIN_ACKS or reached < MIN_WRITE_ATTEMPTS:
        observed = f"too few writes: {before} acknowledged before the fault, {reached} attempted at its nodes during it"
        return [], [
            Finding(
                subject, f"{MIN_ACKS} acknowledged before the fault, {MIN_WRITE_ATTEMPTS} attempted during it", observed
            )
        ]
    return [], []


def _check_readiness(outage: Outage, region: str) -> tuple[list[Finding], list[Finding]]:
    """Return (violations, gaps) for pods whose last response during the isolation was "ready"."""
    injected, effective, healing = outage.times(Milestone.INJECTING, Milestone.EFFECTIVE, Milestone.HEALING)
    samples = sorted((sample for sample in outage.readiness if sample.region == region), key=lambda sample: sample.at)
    ready_before = {sample.pod for sample in samples if sample.at < injected and sample.ready}
    last = {sample.pod: sample for sample in samples if effective < sample.at < healing and sample.ready is not None}
    pods = sorted({pod.name for pod in outage.before if pod.region == region} | {sample.pod for sample in samples})
    violations, gaps = [], []
    for pod in pods:
        subject = outage.about(f"pod {pod} of " + RegionRef(region))
        if pod not in ready_before:
            gaps.append(Finding(subject, "ready before the fault (control)", "not observed ready before the fault"))
        elif pod not in last:
            gaps.append(Finding(subject, "a readiness response", "no readiness response while isolated"))
        elif last[pod].ready and sum(each.pod == pod and last[pod].at < each.at < healing for each in samples) > 1:
            gaps.append(Finding(subject, "a readiness response", "ready at first, then no response while isolated"))
        elif last[pod].ready:
            observed = f"still ready {last[pod].at - effective:.1f} s after the fault took effect"
            cause = "the readiness endpoint checks only the process, not its quorum"
            violations.append(Finding(subject, "not ready while isolated", observed, cause))
    if not pods:
        gaps.append(Finding(outage.about(RegionRef(region)), "database pods", "no database pod observed"))
    return violations, gaps


def _check_writes_resume(outage: Outage, region: str, limit: float) -> tuple[list[Finding], list[Finding]]:
    """Return (violations, gaps) for the resumption of a region's writes after healing.

    If one failed region is restored first, writes must resume before the other is.
    """
    remainder = outage.at(Milestone.HEALING_REMAINDER)
    since, until = outage.times(Milestone.HEALING if remainder else Milestone.HEALED, Milestone.ENDED)
    until = remainder or until
    writes = select_operations(outage.operations, region, AccessType.WRITES)
    attempted = [write for write in writes if since <= write.completed < until]
    after = [write for write in attempted if write.result is OperationResult.OK]
    when = "restoring one region" if remainder else "healing"
    subject, expected = outage.about("writes in " + RegionRef(region)), f"to resume within {limit:g} s of {when}"
    excused = excused_time(outage, region, since, after[0].completed if after else until)
    if not after:
        observed = f"unavailable for {until - since:.1f} s after {when}"
        finding = Finding(subject, expected, f"{observed} ({format_errors(attempted)})")
        return ([finding], []) if until - since - excused >= limit else ([], [finding])
    delay = after[0].completed - since
    if delay - excused > limit:
        return [Finding(subject, expected, f"resumed after {delay:.1f} s")], []
    if len(after) < MIN_ACKS:
        return [], [Finding(subject, expected, f"only {pluralize(len(after), 'acknowledgement')} after {when}")]
    return [], []
