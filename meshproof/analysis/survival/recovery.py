"""Verify that regions rejoin after an outage, no acknowledged write is lost and pods shut down gracefully."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from meshproof.analysis.history.anomaly import Anomaly, AnomalyKind
from meshproof.analysis.history.check import check_history
from meshproof.analysis.survival.availability import (
    MIN_ACKS,
    AccessType,
    measure_regions,
    refused_time,
    select_operations,
)
from meshproof.analysis.survival.outages import (
    complete_outages,
    conclude_outages,
    outage_gaps,
    select_outages,
    surviving_regions,
)
from meshproof.model.facts.database import COCKROACHDB
from meshproof.model.facts.findings import gap_findings
from meshproof.model.facts.operation import READS, Operation, OperationResult, OperationType
from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list, pluralize, qualify_name
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict

REGION_LOSS_MODES = (OutageMode.PODS, OutageMode.ISOLATION, OutageMode.POWER, OutageMode.ONE_WAY, OutageMode.HANG)
"""The modes in which the database loses a region."""

DIVERGENCE = frozenset({AnomalyKind.DIVERGENT})


def judge_rejoin(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """DB-SURV-004: verify that the database is fully replicated within the rejoin budget after healing."""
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
        subject = f"{outage.name}: {format_list(outage.regions)}"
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
        gaps += _final_read_gaps(plan, outage)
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


def judge_durability(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """DB-SURV-005: verify that no history has a lost write or another consistency anomaly."""
    violations, gaps = history_findings(outages)
    acknowledged = 0
    for outage in outages:
        gaps += outage_gaps(outage, "operations", "finals") + _final_read_gaps(plan, outage)
        writes = [
            operation
            for operation in outage.operations
            if operation.result is OperationResult.OK and operation.op_type not in READS
        ]
        if len(writes) < MIN_ACKS:
            gaps.append(Finding(outage.name, f"at least {MIN_ACKS} writes", f"only {len(writes)} writes acknowledged"))
        acknowledged += len(writes)
    indeterminate = sum(op.result is OperationResult.UNKNOWN for outage in outages for op in outage.operations)
    return conclude_outages(
        expected="No acknowledged write is lost (RPO 0), and the history has no consistency anomaly",
        outages=outages,
        examined=acknowledged,
        violations=violations,
        gaps=gaps,
        what="acknowledged writes",
        summary=f"RPO 0: none of {acknowledged} acknowledged writes lost in {pluralize(len(outages), 'outage')}; "
        f"no anomalies, {pluralize(indeterminate, 'indeterminate operation')}",
    )


def judge_shutdown(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """DB-SURV-013: verify that a database pod exits with code 0 within its grace period after SIGTERM."""
    shutdowns = select_outages(outages, (OutageMode.SHUTDOWN,))
    violations: list[Finding] = []
    gaps: list[Finding] = []
    ends = [(outage, end) for outage in shutdowns for end in outage.ends]
    for outage in shutdowns:
        gaps += gap_findings(outage.gaps, "ends")
        if not outage.ends:
            gaps.append(Finding(outage.name, "a pod termination", "termination not observed"))
    for outage, end in ends:
        subject = f"{outage.name}: pod {qualify_name((end.region, end.pod))}"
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
            f"{qualify_name((end.region, end.pod))} exited 0 after "
            f"{end.seconds or 0:.1f} s (grace period {end.grace:g} s)"
            for _, end in ends
        ),
    )


def history_findings(
    outages: Sequence[Outage], only: frozenset[AnomalyKind] | None = None
) -> tuple[list[Finding], list[Finding]]:
    """Check the histories and return (violations, gaps), restricted to the anomaly kinds in `only` if given.

    Each outage has its own keys. Rereads of them after later outages count as final reads.
    """
    violations: list[Finding] = []
    gaps: list[Finding] = []
    for outage in outages:
        for anomaly in check_history(outage.operations, _finals_of(outage, outages)):
            if only is not None and anomaly.kind not in only:
                continue
            finding = Finding(f"{outage.name}: {anomaly.kind.value}", "no anomaly", _describe_anomaly(outage, anomaly))
            (gaps if anomaly.kind is AnomalyKind.UNDECIDED else violations).append(finding)
    return violations, gaps


def _finals_of(outage: Outage, outages: Sequence[Outage]) -> list[Operation]:
    """Return an outage's final reads and later rereads of its keys, renumbered to be unique."""
    keys = {operation.key for operation in outage.operations}
    rereads = [read for other in outages if other is not outage for read in other.rereads if read.key in keys]
    last_number = max((operation.number for operation in (*outage.operations, *outage.finals)), default=0)
    renumbered = [replace(read, number=last_number + n) for n, read in enumerate(rereads, 1)]
    return [*outage.finals, *renumbered]


def _describe_anomaly(outage: Outage, anomaly: Anomaly) -> str:
    since, until = (at - outage.origin for at in anomaly.times)
    return f"{anomaly.explanation} ({since:.1f} s to {until:.1f} s of the outage)"


def _final_read_gaps(plan: Plan, outage: Outage) -> list[Finding]:
    """Return a gap for each region and workload without a successful final read."""
    read = {
        (final.region, final.op_type)
        for final in outage.finals
        if final.result is OperationResult.OK and not final.stale
    }
    used = {_READ_BY[operation.op_type] for operation in outage.operations if operation.op_type in _READ_BY}
    return [
        Finding(f"{outage.name}: {region.name}", f"a final {op_type.value}", f"no successful final {op_type.value}")
        for region in plan.regions
        for op_type in sorted(used)
        if (region.name, op_type) not in read
    ]


_READ_BY = {
    OperationType.APPEND: OperationType.READ_LEDGER,
    OperationType.TRANSFER: OperationType.READ_BANK,
    OperationType.WRITE: OperationType.READ,
    OperationType.COMPARE_AND_SET: OperationType.READ,
    OperationType.INCREMENT: OperationType.READ_COUNTER,
}
"""The read that verifies each type of write."""


def _post_recovery_gaps(outage: Outage, recovered: float) -> list[Finding]:
    """Return gaps for restored regions without a successful read or write after recovery.

    Every CockroachDB node serves clients, so only an acknowledgement from a restored node counts.
    """
    return [
        Finding(f"{outage.name}: {work.value} in {region}", "an acknowledgement", "none acknowledged after recovery")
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
            f"{outage.name}: {availability.subject}",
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
