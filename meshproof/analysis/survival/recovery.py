"""Evaluate the history of database operations during an outage for lost writes."""

from collections.abc import Sequence
from dataclasses import replace

from meshproof.analysis.history.anomaly import Anomaly, AnomalyKind
from meshproof.analysis.history.check import check_history
from meshproof.analysis.survival.availability import (
    MIN_ACKS,
)
from meshproof.analysis.survival.outages import (
    conclude_outages,
    outage_gaps,
)
from meshproof.model.facts.operation import READS, Operation, OperationResult, OperationType
from meshproof.model.facts.outage import Outage
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import pluralize
from meshproof.model.plan import Plan
from meshproof.model.subjects import RegionRef
from meshproof.model.verdict import Finding, Verdict

REGION_LOSS_MODES = (OutageMode.PODS, OutageMode.ISOLATION, OutageMode.POWER, OutageMode.ONE_WAY, OutageMode.HANG)
"""The modes in which the database loses a region."""


def check_durability(plan: Plan, outages: Sequence[Outage]) -> Verdict:
    """DB-SURV-005: verify that no history has a lost write or another consistency anomaly."""
    violations, gaps = history_findings(outages)
    acknowledged = 0
    for outage in outages:
        gaps += outage_gaps(outage, "operations", "finals") + final_read_gaps(plan, outage)
        writes = [
            operation
            for operation in outage.operations
            if operation.result is OperationResult.OK and operation.op_type not in READS
        ]
        if len(writes) < MIN_ACKS:
            gaps.append(
                Finding(outage.about(), f"at least {MIN_ACKS} writes", f"only {len(writes)} writes acknowledged")
            )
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
            finding = Finding(outage.about(anomaly.kind.value), "no anomaly", _describe_anomaly(outage, anomaly))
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


def final_read_gaps(plan: Plan, outage: Outage) -> list[Finding]:
    """Return a gap for each region and workload without a successful final read."""
    read = {
        (final.region, final.op_type)
        for final in outage.finals
        if final.result is OperationResult.OK and not final.stale
    }
    used = {_READ_BY[operation.op_type] for operation in outage.operations if operation.op_type in _READ_BY}
    return [
        Finding(
            outage.about(RegionRef(region.name)),
            f"a final {op_type.value}",
            f"no successful final {op_type.value}",
        )
        for region in plan.regions
        for op_type in sorted(used)
        if (region.name, op_type) not in read
    ]


_READ_BY = {
    OperationType.APPEND: OperationType.READ_LEDGER,
    OperationType.WRITE: OperationType.READ,
    OperationType.COMPARE_AND_SET: OperationType.READ,
}
"""The read that verifies each type of write."""
