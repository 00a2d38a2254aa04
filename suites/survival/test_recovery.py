"""Verify replication, durability and pod state after outages."""

from collections.abc import Sequence

from meshproof import Finding, Plan, PodRef, RegionRef, Verdict, gap_findings, requirement
from meshproof.analysis.history.anomaly import AnomalyKind
from meshproof.analysis.survival.availability import (
    AccessType,
    measure_regions,
    refused_time,
    select_operations,
)
from meshproof.analysis.survival.outages import (
    complete_outages,
    conclude_outages,
    select_outages,
    surviving_regions,
)
from meshproof.analysis.survival.recovery import (
    REGION_LOSS_MODES,
    check_durability,
    final_read_gaps,
    history_findings,
)
from meshproof.model.facts.database import COCKROACHDB
from meshproof.model.facts.operation import OperationResult
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list, pluralize

DIVERGENCE = frozenset({AnomalyKind.DIVERGENT})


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
    warnings: list[str] = []
    times: list[float] = []
    for outage in complete_outages(relevant, gaps, "operations"):
        (healed, ended), recovered = outage.times(Milestone.HEALED, Milestone.ENDED), outage.at(Milestone.RECOVERED)
        read_gaps = gap_findings(outage.gaps, "finals")
        gaps += read_gaps
        subject = outage.about(format_list(map(RegionRef, outage.regions)))
        expected = f"fully replicated within {limit:g} s of healing"
        if recovered is None:
            finding = Finding(subject, expected, f"not fully replicated after {ended - healed:.1f} s")
            (violations if ended - healed >= limit else gaps).append(finding)
            continue
        times.append(recovered - healed)
        if recovered - healed > limit:
            violations.append(Finding(subject, expected, f"fully replicated after {recovered - healed:.1f} s"))
        if read_gaps:
            continue
        gaps += final_read_gaps(plan, outage)
        anomalies, _ = history_findings([outage], DIVERGENCE)
        violations += anomalies
        gaps += _post_recovery_gaps(outage, recovered)
        interruptions, remarks = _check_rejoin_downtime(plan, outage)
        violations += interruptions
        warnings += remarks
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


def _check_rejoin_downtime(plan: Plan, outage: Outage) -> tuple[list[Finding], list[str]]:
    """Return (violations, warnings) for downtime in surviving regions while the failed region rejoins.

    If quorum was lost, there was no service to interrupt.
    """
    if 2 * len(outage.regions) >= len(plan.regions):
        return [], []
    rto, stall_budget = plan.budgets.rto.total_seconds(), plan.budgets.stall.total_seconds()
    healing, ended = outage.times(Milestone.HEALING, Milestone.ENDED)
    stalled = [
        availability
        for availability in measure_regions(outage, surviving_regions(plan, outage))
        if availability.rejoin_downtime > stall_budget
    ]
    violations = [
        Finding(
            outage.about(availability.subject),
            f"at most {rto:g} s of downtime during the rejoin",
            f"unavailable for {availability.rejoin_downtime:.1f} s during the rejoin",
            "the rejoining region triggers an election, or takes over leadership before it has caught up",
        )
        for availability in stalled
        if availability.rejoin_downtime - refused_time(outage.operations, availability.region, healing, ended) > rto
    ]
    remarks = [
        f"{outage.name}: {availability.subject} stalled for {availability.rejoin_downtime:.1f} s during the rejoin"
        for availability in stalled
        if availability.rejoin_downtime <= rto
    ]
    return violations, remarks
