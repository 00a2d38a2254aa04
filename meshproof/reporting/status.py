"""Map verdicts to the test statuses that JUnit and Allure share (docs/reference/reports.md)."""

from typing import Literal

from meshproof.model.verdict import Outcome
from meshproof.reporting.gate import WAIVER_LINE
from meshproof.reporting.header import header_fields
from meshproof.reporting.model import Compliance, RequirementEntry

Status = Literal["passed", "failed", "broken", "skipped"]

GATE_CASE = "The run completes and passes the gate."
"""The name of the extra test case that reports `gate_error`."""

_STATUSES: dict[Outcome, Status] = {Outcome.MET: "passed", Outcome.VIOLATED: "failed", Outcome.INCONCLUSIVE: "broken"}


def verdict_status(verdict: Outcome) -> Status:
    """Return the status of a verdict, regardless of the gate."""
    return _STATUSES.get(verdict, "skipped")


def requirement_status(compliance: Compliance, row: RequirementEntry) -> Status:
    """Return the status of a requirement. It is failed or broken if and only if the requirement fails the gate."""
    if row.id in compliance.gate.blocking:
        return _STATUSES.get(row.verdict, "broken")
    return "passed" if row.verdict is Outcome.MET else "skipped"


def status_message(compliance: Compliance, row: RequirementEntry) -> str:
    """Return "VERDICT: reason", with a note if a violated or inconclusive requirement is reported as skipped."""
    tolerated = row.verdict in (Outcome.VIOLATED, Outcome.INCONCLUSIVE) and row.id not in compliance.gate.blocking
    return f"{row.verdict.value}: {row.reason}" + (" (does not fail the gate)" if tolerated else "")


def gate_error(compliance: Compliance) -> str | None:
    """Return the reasons for a nonzero exit code that no requirement shows, if any."""
    expired = [f"waiver {WAIVER_LINE.format(**dict(each))}" for each in compliance.waivers if each.status == "expired"]
    if reasons := "; ".join(filter(None, (compliance.run.problem, *expired))):
        return reasons
    return compliance.summary if compliance.run.exit and not compliance.gate.blocking else None


def run_properties(compliance: Compliance) -> dict[str, str]:
    """Return the result, the diagnosis, the waivers and the header as unescaped values by label."""
    properties = {"Result": compliance.summary}
    if cause := compliance.root_cause:
        properties["Root cause"] = f"{cause.observed} ({cause.requirement})"
    for number, each in enumerate(compliance.contradictions, start=1):
        properties[f"Contradiction {number}"] = f"{each.subject}: {each.control}, but {each.data}"
    for number, waiver in enumerate(compliance.waivers, start=1):
        properties[f"Waiver {number}"] = WAIVER_LINE.format(**dict(waiver))
    return properties | header_fields(compliance)


def requirement_details(row: RequirementEntry) -> list[tuple[str, str]]:
    """Return the non-empty (label, unescaped text) pairs that describe a verdict."""
    details = (
        ("Expected", row.expected),
        ("Observed", row.reason),
        ("Likely cause", row.cause),
        ("Follows from", ", ".join(row.follows_from)),
        *(("Confirm", f"`{line}`") for line in row.confirm.splitlines()),
        ("Remedy", row.remedy),
        *(("Remark", remark) for remark in row.remarks),
        ("Method", row.method.observation if row.method else ""),
        ("Evidence", ", ".join(record.path for record in row.evidence)),
        ("Repeat", row.repeat),
    )
    return [(label, text) for label, text in details if text]
