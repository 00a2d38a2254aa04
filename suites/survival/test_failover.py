"""Verify that the database fails over within the RTO when a region is lost, and recovers afterwards (DB-SURV)."""

from collections.abc import Sequence

from meshproof import Finding, Plan, PodRef, RegionRef, Verdict, gap_findings, not_tested, requirement
from meshproof.analysis.formation.connections import may_fail_over
from meshproof.analysis.formation.members import database_of, has_other_localities
from meshproof.analysis.formation.placement import check_zone_goals
from meshproof.analysis.history.anomaly import AnomalyKind
from meshproof.analysis.service.measure import coverage_remarks
from meshproof.analysis.service.outages import check_after_healing, check_during_fault, describe_performance
from meshproof.analysis.survival.availability import (
    MIN_ACKS,
    AccessType,
    Availability,
    excused_time,
    format_errors,
    format_failed_share,
    measure_regions,
    select_operations,
    unobserved_time,
)
from meshproof.analysis.survival.impact import check_user_data, primary_regions
from meshproof.analysis.survival.outages import (
    REGION_LOSS_MODES,
    check_durability,
    complete_outages,
    conclude_outages,
    final_read_gaps,
    history_findings,
    sample_size_gaps,
    select_outages,
    surviving_regions,
    untested_regions,
)
from meshproof.model.facts.database import COCKROACHDB, POSTGRESQL, Database
from meshproof.model.facts.operation import OperationResult
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.verdict import Findings, Outcome
from meshproof.suites import skips

PROCESS_FAILURES = (OutageMode.PODS, OutageMode.POWER, OutageMode.HANG)
PARTITIONS = (OutageMode.ISOLATION, OutageMode.ONE_WAY)

_SLOW_FAILOVER = "the surviving regions have no quorum, leader election is slow, or clients reconnect too late"

DIVERGENCE = frozenset({AnomalyKind.DIVERGENT})


@requirement("DB-SURV-001", disruptive=True)
def test_failover_after_pod_loss(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify failover within the RTO when a region loses power or its database pods."""
    relevant = select_outages(outages, PROCESS_FAILURES, regions=1)
    return _check_downtime(
        plan, relevant, "one region loses power or its database pods", [], warnings=untested_regions(plan, relevant)
    )


@requirement("DB-SURV-002", disruptive=True)
def test_failover_after_partition(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify failover within the RTO when a region is partitioned."""
    return _check_downtime(plan, select_outages(outages, PARTITIONS, regions=1), "one region is partitioned", [])


@requirement("DB-SURV-011", disruptive=True)
def test_failover_from_primary_region(plan: Plan, outages: Sequence[Outage], database: Database) -> Verdict:
    """Verify the survival goals, and failover within the RTO when the primary region is lost."""
    # PostgreSQL has one primary for all databases, which moves with each failover.
    primaries = primary_regions(database_of(plan), database.goals) if database.engine == COCKROACHDB else []
    relevant = [
        outage
        for outage in select_outages(outages, (*PROCESS_FAILURES, *PARTITIONS), regions=1)
        if outage.regions[0] in (primaries or [outage.primary])
    ]
    violations, gaps = _check_goals(plan, database)
    if outages and not relevant and not violations and all(outage.primary for outage in outages):
        return not_tested("", "needs an outage of the primary region", opt_in=True)
    lost = {outage.regions[0] for outage in relevant}
    untested = [f"the loss of the primary region {name} was not tested" for name in primaries if name not in lost]
    return _check_downtime(plan, relevant, "the primary region is lost", gaps, violations, warnings=untested)


_NEEDS_REMOTE_SQL = "needs the SQL port of another region for the client in policy.allow"
_ONLY_LOCAL_CLIENTS = skips.not_tested_if(
    lambda plan: not any(may_fail_over(plan, region.name) for region in plan.regions), _NEEDS_REMOTE_SQL
)


@requirement("DB-SURV-014", disruptive=True, skip_if=[_ONLY_LOCAL_CLIENTS])
def test_clients_fail_over_to_remote_region(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that clients fail over to another region when their local database pods are down."""
    of_pods = select_outages(outages, (OutageMode.PODS,), regions=1)
    relevant = [outage for outage in of_pods if all(may_fail_over(plan, region) for region in outage.regions)]
    if of_pods and not relevant:
        return not_tested("", _NEEDS_REMOTE_SQL, opt_in=True)
    violations: list[Finding] = []
    gaps: list[Finding] = []
    examined = 0
    for outage in complete_outages(relevant, gaps, "operations"):
        effective, healing = outage.times(Milestone.EFFECTIVE, Milestone.HEALING)
        for region, work in ((region, work) for region in outage.regions for work in AccessType):
            operations = select_operations(outage.operations, region, work)
            attempted = [op for op in operations if effective < op.invoked < healing]
            acknowledged = [op for op in attempted if op.result is OperationResult.OK and op.completed < healing]
            before = [op for op in operations if op.result is OperationResult.OK and op.completed < effective]
            subject, expected = outage.about(f"{work.value} in " + RegionRef(region)), "failover to another region"
            examined += 1
            if len(acknowledged) >= MIN_ACKS:
                continue
            excused = excused_time(outage, region, effective, healing)
            if len(before) < MIN_ACKS or len(attempted) < MIN_ACKS:
                observed = f"{len(before)} acknowledged before the fault, {len(attempted)} attempted during it"
                gaps.append(Finding(subject, expected, f"too few operations: {observed}"))
            elif acknowledged or healing - effective - excused < plan.budgets.rto.total_seconds():
                observed = (
                    f"too few acknowledgements: {len(acknowledged)}/{len(attempted)} in {healing - effective:.1f} s"
                )
                gaps.append(Finding(subject, expected, observed))
            else:
                observed = (
                    f"0/{len(attempted)} acknowledged in {healing - effective:.1f} s ({format_errors(attempted)})"
                )
                cause = "the DNS names of remote database pods do not resolve, or network policy denies the traffic"
                violations.append(Finding(subject, expected, observed, cause))
    return conclude_outages(
        expected="Clients in a region without database pods fail over to another region by DNS name",
        outages=relevant,
        examined=examined,
        violations=violations,
        gaps=gaps,
        what="read and write workloads in failed regions",
        summary=f"clients in {format_list(dict.fromkeys(r for outage in relevant for r in outage.regions))} "
        "failed over "
        "to other regions",
        warnings=untested_regions(plan, relevant),
    )


def _check_downtime(
    plan: Plan,
    relevant: Sequence[Outage],
    condition: str,
    gaps: Sequence[Finding],
    violations: Sequence[Finding] = (),
    warnings: Sequence[str] = (),
) -> Verdict:
    """Compare the read and write downtime of every surviving region with the RTO budget."""
    budget = plan.budgets.rto.total_seconds()
    all_gaps, all_violations = list(gaps), list(violations)
    measurements: dict[Availability, Outage] = {}
    complete = list(complete_outages(relevant, all_gaps, "operations"))
    for outage in complete:
        for availability in measure_regions(outage, surviving_regions(plan, outage)):
            measurements[availability] = outage
            subject, expected = outage.about(availability.subject), f"an RTO of at most {budget:g} s"
            if not availability.baseline_acks or not availability.attempted:
                all_gaps += sample_size_gaps(outage, availability)
            elif availability.exceeds(budget, outage):
                suffix = "" if availability.resumed else ", until the fault was healed"
                observed = f"unavailable for {availability.downtime:.1f} s{suffix}; {format_failed_share([outage])}"
                all_violations.append(Finding(subject, expected, observed, _SLOW_FAILOVER))
            elif not availability.resumed and availability.downtime <= budget:
                observed = (
                    f"unavailable for {availability.downtime:.1f} s; the fault was healed before the RTO budget expired"
                )
                all_gaps.append(Finding(subject, expected, observed))
            else:
                all_gaps += sample_size_gaps(outage, availability)
    user_data = check_user_data(plan, complete)
    service = Findings()
    for outage in complete:
        service.add(check_during_fault(plan, outage))
    summary = ""
    if measurements:
        slowest = max(measurements, key=lambda availability: availability.downtime)
        canaries = "".join(f", {name} {downtime:.1f} s" for name, downtime in user_data.canaries.items())
        summary = f"RTO {slowest.downtime:.1f} s (budget {budget:g} s; {slowest.subject}){canaries}. "
        summary += f"{_describe_rpo(plan, relevant)}; {format_failed_share(complete)}; "
        summary += describe_performance(measurements[slowest])
    return conclude_outages(
        expected=f"When {condition}, the other regions resume reads and writes within the RTO of {budget:g} s",
        outages=relevant,
        examined=len(measurements),
        violations=all_violations + user_data.violations or service.violations,  # they would repeat an exceeded RTO
        gaps=all_gaps + user_data.gaps or service.gaps,
        what="read and write workloads in surviving regions",
        summary=summary,
        warnings=[*warnings, *(coverage_remarks(plan) if complete else ()), *service.warnings, *user_data.warnings],
    )


def _describe_rpo(plan: Plan, outages: Sequence[Outage]) -> str:
    """Claim RPO 0 only if the histories of these outages prove it."""
    durability = check_durability(plan, outages)
    if durability.outcome is not Outcome.MET:
        return "RPO 0 not confirmed: see DB-SURV-005"
    return f"RPO 0: none of {durability.examined} acknowledged writes lost"


def _check_goals(plan: Plan, database: Database) -> tuple[list[Finding], list[Finding]]:
    """Return (violations, gaps) for the configuration. For CockroachDB they include those of DB-SURV-012."""
    subject = "the database"
    if database.engine == POSTGRESQL:
        expected = "synchronous cross-region replication"
        if database.synchronous is None:
            return [], [Finding(subject, expected, "replication mode unknown")]
        cause = "synchronous_mode is off, so a failover can lose acknowledged writes (RPO > 0)"
        observed = "writes are acknowledged before a second region has them"
        return [] if database.synchronous else [Finding(subject, expected, observed, cause)], []
    goals = check_zone_goals(plan, database)
    violations = list(goals.violations)
    gaps = [finding for finding in goals.findings if finding not in violations]
    if has_other_localities(plan, database):  # no goal can name the planned regions, so the placement decides
        return violations, gaps
    expected = "to accept SURVIVE REGION FAILURE"
    if database.accepts_region_goal is None:
        gaps.append(Finding(subject, expected, "the statement could not be run"))
    elif not database.accepts_region_goal:
        cause = "the cluster has fewer than three regions, or lacks the licence that this version requires"
        violations.append(Finding(subject, expected, "SURVIVE REGION FAILURE rejected", cause))
    return violations, gaps


@requirement("DB-SURV-005", disruptive=True)
def test_no_acknowledged_write_is_lost(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    return check_durability(plan, outages)


@requirement("DB-SURV-004", disruptive=True)
def test_regions_rejoin_automatically(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that the database is fully replicated within the rejoin budget after healing."""
    limit = plan.budgets.rejoin.total_seconds()
    relevant = select_outages(outages, (*REGION_LOSS_MODES, OutageMode.SHUTDOWN))
    violations: list[Finding] = []
    gaps: list[Finding] = []
    warnings = [f"{outage.name}: {edit}" for outage in relevant for edit in outage.edits]
    times: list[float] = []
    for outage in complete_outages(relevant, gaps, "operations"):
        (healed, ended), recovered = outage.times(Milestone.HEALED, Milestone.ENDED), outage.at(Milestone.RECOVERED)
        read_gaps = gap_findings(outage.gaps, "finals")
        gaps += read_gaps
        subject = outage.about(format_list(map(RegionRef, outage.regions)))
        expected = f"fully replicated within {limit:g} s of healing"
        unobserved = max(unobserved_time(outage, region.name, healed, recovered or ended) for region in plan.regions)
        if recovered is None:
            finding = Finding(subject, expected, f"not fully replicated after {ended - healed:.1f} s")
            api_gaps = gap_findings(outage.gaps, "after")  # the database's health is read through the API servers
            gaps += api_gaps
            (violations if ended - healed - unobserved >= limit and not api_gaps else gaps).append(finding)
            continue
        times.append(recovered - healed)
        if recovered - healed - unobserved > limit:
            violations.append(Finding(subject, expected, f"fully replicated after {recovered - healed:.1f} s"))
        if read_gaps:
            continue
        gaps += final_read_gaps(plan, outage)
        anomalies, _ = history_findings([outage], DIVERGENCE)
        violations += anomalies
        gaps += _post_recovery_gaps(outage, recovered)
        service = check_after_healing(plan, outage)
        violations += service.violations
        gaps += service.gaps
        warnings += _rejoin_stalls(plan, outage) + service.warnings
    return conclude_outages(
        expected=f"The database is fully replicated within {limit:g} s of healing, without intervention",
        outages=relevant,
        examined=len(times),
        violations=violations,
        gaps=gaps,
        what="recoveries",
        summary=f"slowest rejoin {max(times, default=0.0):.1f} s (budget "
        f"{limit:g} s) in {pluralize(len(times), 'outage')}",
        warnings=warnings,
    )


@requirement("DB-SURV-013", disruptive=True)
def test_graceful_shutdown(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """Verify that a database pod exits with code 0 within its grace period after SIGTERM."""
    shutdowns = select_outages(outages, (OutageMode.SHUTDOWN,))
    violations: list[Finding] = []
    gaps: list[Finding] = []
    ends = [(outage, end) for outage in shutdowns for end in outage.ends]
    for outage in shutdowns:
        gaps += gap_findings(outage.gaps, "ends")
        if not outage.ends:
            gaps.append(Finding(outage.about(), "a pod termination", "termination not observed"))
    for outage, end in ends:
        subject = outage.about("pod " + PodRef(end.region, end.pod))
        expected = f"exit code 0 within its grace period of {end.grace:g} s"
        if not end.grace:
            reason = "the pod's terminationGracePeriodSeconds is 0"
            violations.append(Finding(subject, "a grace period", "killed without a grace period", reason))
        elif end.exit_code is None or end.seconds is None:
            observed = "termination not observed" if end.seconds is None else "exit code not observed"
            gaps.append(Finding(subject, expected, observed))
        elif end.exit_code or end.seconds > end.grace:
            cause = "SIGKILL after the grace period" if end.exit_code == 137 or end.seconds > end.grace else None
            observed = f"exit code {end.exit_code} after {end.seconds:.1f} s"
            violations.append(Finding(subject, expected, observed, cause))
    return conclude_outages(
        expected="After SIGTERM, a database pod exits with code 0 within its grace period",
        outages=shutdowns,
        examined=len(ends),
        violations=violations,
        gaps=gaps,
        what="pod terminations",
        summary=format_list(
            f"{PodRef(end.region, end.pod)} exited 0 after {end.seconds or 0:.1f} s (grace period {end.grace:g} s)"
            for _, end in ends
        ),
    )


def _post_recovery_gaps(outage: Outage, recovered: float) -> list[Finding]:
    """Return gaps for restored regions without a successful read or write after recovery.

    Every CockroachDB node serves clients, so only an acknowledgement from a restored node counts.
    """
    return [
        Finding(
            outage.about(f"{work.value} in " + RegionRef(region)),
            "an acknowledgement",
            "none acknowledged after recovery",
        )
        for region in outage.regions
        for work in AccessType
        if not any(
            op.result is OperationResult.OK and op.completed >= recovered
            for op in (
                *select_operations(outage.operations, region, work),
                *(outage.finals if work is AccessType.READS else ()),
            )
            if op.region == region and (outage.engine != COCKROACHDB or op.node_region in (region, None))
        )
    ]


def _rejoin_stalls(plan: Plan, outage: Outage) -> list[str]:
    """Describe the stalls of surviving regions during the rejoin. Without a quorum, there was no service to stall."""
    if 2 * len(outage.regions) >= len(plan.regions):
        return []
    return [
        f"{outage.name}: {availability.subject} stalled for {availability.rejoin_downtime:.1f} s during the rejoin"
        for availability in measure_regions(outage, surviving_regions(plan, outage))
        if availability.rejoin_downtime > plan.budgets.stall.total_seconds()
    ]
