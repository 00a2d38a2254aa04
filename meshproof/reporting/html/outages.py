"""The RTO, RPO and timeline of each outage."""

from base64 import b64encode
from collections.abc import Collection
from dataclasses import dataclass, replace

from meshproof.analysis.history.anomaly import AnomalyKind
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import format_list
from meshproof.model.subjects import InOutage
from meshproof.model.verdict import Outcome
from meshproof.reporting.html.matrices import Cell
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import Compliance, OutageEntry
from meshproof.reporting.outages import WATCHED

DURABILITY = "DB-SURV-005"
REJOIN = "DB-SURV-004"
FAILOVER = ("DB-SURV-001", "DB-SURV-002", "DB-SURV-007", "DB-SURV-008", "DB-SURV-009", "DB-SURV-011")

MAX_EMBEDDED_BYTES = 700_000
"""For all timelines together. Further ones are only linked."""

TITLES = {
    OutageMode.PODS: "Database pods in {} killed and kept down",
    OutageMode.ISOLATION: "{} partitioned from the other regions",
    OutageMode.POWER: "Power loss in {}",
    OutageMode.ONE_WAY: "Packets from {} to other regions dropped",
    OutageMode.HANG: "Database processes in {} paused (SIGSTOP)",
    OutageMode.CONTROL_PLANE: "Kubernetes control plane of {} stopped",
    OutageMode.ROUTING: "Routing control plane of {} restarted",
    OutageMode.POD_EACH: "One database pod killed in each of {}",
    OutageMode.SHUTDOWN: "Graceful shutdown of a database pod in {}",
}


@dataclass(frozen=True)
class OutageRow:
    """One outage.

    Attributes:
        rto: the worst among the regions that must remain available; None if there are none.
        timeline: a base64 SVG document; "" if it is missing or over the size limit.
    """

    entry: OutageEntry
    title: str
    rto: Cell | None
    rpo: Cell
    rejoin: Cell
    timeline: str


def outage_rows(run: FinishedRun) -> list[OutageRow]:
    """Return the outages: failures first, then by descending RTO."""

    def rank(outage: OutageEntry) -> tuple[bool, float]:
        cells = _rto(outage), _rpo(run.compliance, outage), _rejoin(run, outage)
        failed = outage.rejoined_s is None or any(cell and cell.status == "failed" for cell in cells)
        return failed, max((each.rto_s for each in outage.service if each.budget_s is not None), default=0)

    rows, size = [], 0
    for outage in sorted(run.compliance.outages, key=rank, reverse=True):
        timeline = _timeline(run, outage)
        size += len(timeline)
        title = _title(outage)
        embedded = timeline if size <= MAX_EMBEDDED_BYTES else ""
        rto = _rto(outage)
        if rto and rto.status == "ok" and _verdicts_about(run.compliance, outage, FAILOVER):
            rto = replace(rto, status="neutral")  # as after a partition that leaked
        rows.append(OutageRow(outage, title, rto, _rpo(run.compliance, outage), _rejoin(run, outage), embedded))
    return rows


def _title(outage: OutageEntry) -> str:
    if outage.mode == WATCHED:
        return f"Observed loss of {format_list(outage.lost)}" if outage.lost else "Watched period"
    return TITLES[OutageMode(outage.mode)].format(format_list(outage.lost))


def _verdicts_about(compliance: Compliance, outage: OutageEntry, ids: Collection[str]) -> set[Outcome]:
    """Return the verdicts of those requirements that have a finding about the outage."""
    rows = (row for row in compliance.requirements if row.id in ids)
    return {row.verdict for row in rows if any(each.name == outage.name for each in row.outages)}


def _rejoin(run: FinishedRun, outage: OutageEntry) -> Cell:
    if not outage.lost:
        return Cell("neutral", "not applicable")
    violated = Outcome.VIOLATED in _verdicts_about(run.compliance, outage, [REJOIN])
    if outage.rejoined_s is None:
        return Cell("failed", "not reached") if violated else Cell("unknown", "not observed")
    late = violated and run.fleet and outage.rejoined_s > run.fleet.plan.budgets.rejoin.total_seconds()
    return Cell("failed" if late else "neutral", f"after {outage.rejoined_s:.1f} s")


def _timeline(run: FinishedRun, outage: OutageEntry) -> str:
    for path in ((run.folder / file).resolve() for file in outage.files):
        if path.suffix == ".svg" and path.is_file() and path.is_relative_to(run.folder.resolve()):
            return b64encode(path.read_bytes()).decode()
    return ""


def _rto(outage: OutageEntry) -> Cell | None:
    if not (budgeted := [each for each in outage.service if each.budget_s is not None]):
        return None if outage.service else Cell("unknown", "not measured")
    worst = max(budgeted, key=lambda each: (not each.kept, each.rto_s))
    text = f"{'' if worst.resumed else '≥ '}{worst.rto_s:.1f} s (budget {worst.budget_s:g} s)"
    return Cell("ok" if worst.kept else "failed", text, f"{worst.work} in {worst.region}")


def _rpo(compliance: Compliance, outage: OutageEntry) -> Cell:
    """Claim RPO 0 only if the durability requirement is met and this outage is among its evidence."""
    for row in (row for row in compliance.requirements if row.id == DURABILITY):
        if InOutage(outage.name, AnomalyKind.LOST_WRITE.value) in row.outages:
            return Cell("failed", "writes lost")
        if row.verdict is Outcome.MET and any(record.path in outage.files for record in row.evidence):
            return Cell("ok", "0", "no acknowledged write lost")
    return Cell("unknown", "not confirmed", f"see {DURABILITY}")
