"""Terminal output: the summary of a run, and the failure message of a check."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from meshproof.analysis.diagnosis.contradictions import Contradiction
from meshproof.analysis.drift.model import Drift
from meshproof.model.formatting import escape_controls, format_list, format_megabytes, pluralize
from meshproof.model.verdict import Finding, Outcome, Verdict
from meshproof.reporting.aggregation import RequirementResult
from meshproof.reporting.compliance import Report
from meshproof.reporting.diagnosis import root_cause_data
from meshproof.reporting.drift import format_drift
from meshproof.reporting.gate import EXCLUSIONS_LINE, WAIVER_LINE, Gate
from meshproof.storage.run_folder import count_retries

# Limits for terminal output. compliance.json and the evidence files are complete.
SHOWN_ROWS = 20
SHOWN_SUBJECTS = 4
SHOWN_EFFECTS = 8
SHOWN_FINDINGS = 8
SHOWN_CHANGES = 8


class Terminal(Protocol):
    """An output stream with colours, such as pytest's terminal reporter."""

    def write_line(self, line: str, **markup: bool) -> None:
        """Write one line; `markup` is any of bold, red and yellow."""


@dataclass(frozen=True)
class _EscapingTerminal:
    """Findings quote logs and responses from the clusters."""

    terminal: Terminal

    def write_line(self, line: str, **markup: bool) -> None:
        self.terminal.write_line(escape_controls(line), **markup)


def print_summary(terminal: Terminal, report: Report, drift: Drift | None = None) -> None:
    """Print the result, the diagnosis, violated and inconclusive requirements (causes first), and the counts."""
    terminal = _EscapingTerminal(terminal)
    terminal.write_line(report.headline, bold=True)
    results, problem = report.gate.results, report.problem
    if problem:
        terminal.write_line(problem, red=True)
    _print_diagnosis(terminal, root_cause_data(results), report.contradictions)
    for verdict, colour in ((Outcome.VIOLATED, "red"), (Outcome.INCONCLUSIVE, "yellow")):
        rows = [row for row in results.with_outcome(verdict) if row.reason != problem and not row.unobserved]
        rows.sort(key=lambda row: row.rank)
        for row in rows[:SHOWN_ROWS]:
            terminal.write_line(f"{row.requirement.id} {verdict.value}: {row.requirement.title}", **{colour: True})
            if row.deciding_check and row.deciding_check.expected:
                terminal.write_line(f"  expected  {row.deciding_check.expected}")
            terminal.write_line(f"  observed  {row.reason}")
            if row.follows_from:
                terminal.write_line(f"  follows from {', '.join(row.follows_from[:4])}")
        if len(rows) > SHOWN_ROWS:
            terminal.write_line(f"and {len(rows) - SHOWN_ROWS} more {verdict.value}")
    _print_unobserved(terminal, [row for row in results.rows if row.unobserved and row.reason != problem])
    _print_gate(terminal, report.gate)
    for line in format_drift(drift, SHOWN_CHANGES) if drift else ():
        terminal.write_line(line)
    cause = results.root_cause
    if cause:
        terminal.write_line(f"fix first: {cause.requirement} (layer: {cause.layer.value})", bold=True)
    counts = results.counts
    shown = ("violated", "inconclusive", "met", "waived", "not-tested", "not-applicable", "not-covered")
    terminal.write_line(", ".join(f"{counts[verdict]} {verdict.replace('-', ' ')}" for verdict in shown), bold=True)
    if report.probe_bytes:
        terminal.write_line(f"probe traffic: {format_megabytes(report.probe_bytes)}")
    if retries := count_retries(report.run):
        terminal.write_line(f"retried API requests and execs: {retries}")


def _print_unobserved(terminal: Terminal, rows: Sequence[RequirementResult]) -> None:
    if rows:
        ids = _join_truncated([row.requirement.id for row in rows], SHOWN_EFFECTS, ", ")
        terminal.write_line(f"could not observe: {pluralize(len(rows), 'requirement')} ({ids})", yellow=True)
        _line(terminal, "first", rows[0].reason)
        _line(terminal, "remedy", "check the API servers, kubelets and runner; if slow, raise probes.request_timeout")


def _print_gate(terminal: Terminal, gate: Gate) -> None:
    untested: dict[str, list[str]] = {}
    for row in gate.untested_in_scope:
        untested.setdefault(row.reason, []).append(row.requirement.id)
    for reason, ids in untested.items():
        terminal.write_line(f"in scope but not tested: {format_list(ids)} ({reason})", yellow=True)
    if untested:
        terminal.write_line("  remedy    enable them, or list them in scope.exclude")
    if gate.unneeded_exclusions:
        terminal.write_line(f"warning: {EXCLUSIONS_LINE.format(format_list(gate.unneeded_exclusions))}", yellow=True)
    for waiver in gate.waiver_data:
        terminal.write_line(f"waiver {WAIVER_LINE.format(**waiver)}", red=waiver["status"] == "expired")


def _print_diagnosis(
    terminal: Terminal, cause: dict[str, Any] | None, contradictions: tuple[Contradiction, ...]
) -> None:
    if cause is not None:
        terminal.write_line(
            f"root cause: {cause['requirement']} (layer: {cause['layer']}): {cause['title']}", red=True, bold=True
        )
        _line(terminal, "where", _join_truncated(cause["where"], SHOWN_SUBJECTS, "; "))
        _line(terminal, "observed", cause["observed"])
        _line(terminal, "likely", cause["text"] if cause["text"] != cause["observed"] else "")
        _line(terminal, "remedy", cause["remedy"])
        _line(terminal, "explains", _join_truncated(cause["explains"], SHOWN_EFFECTS, ", "))
    for contradiction in contradictions:
        terminal.write_line(f"{contradiction.between} disagree: {contradiction.subject}", red=True)
        _line(terminal, "control", contradiction.control)
        _line(terminal, "data", contradiction.data)
        _line(terminal, "likely", contradiction.meaning)
        _line(terminal, "remedy", contradiction.remedy)


def _line(terminal: Terminal, label: str, text: str) -> None:
    if text:
        terminal.write_line(f"  {label:<8}  {text}")


def _join_truncated(items: list[str], limit: int, separator: str) -> str:
    shown = separator.join(items[:limit])
    return shown if len(items) <= limit else f"{shown}{separator}and {len(items) - limit} more"


def format_verdict(
    requirement: str, verdict: Verdict, *, environment: str, evidence: Sequence[str], repeat: str
) -> str:
    """Format the failure message of a check.

    Args:
        requirement: the requirement id.
        verdict: the violated or inconclusive verdict.
        environment: the environment name.
        evidence: paths relative to the run folder.
        repeat: the command that reruns this check.
    """
    lines = [f"{requirement} {verdict.outcome.value} in {environment}"]
    lines += _labelled("expected", verdict.expected)
    lines += _labelled("observed", verdict.observed)
    lines += _findings(verdict.findings)
    lines += _labelled("likely", verdict.cause)
    lines += _labelled("remedy", verdict.remedy)
    lines += _labelled("evidence", ", ".join(evidence))
    lines += _labelled("repeat", repeat)
    return escape_controls("\n".join(lines))


def _labelled(label: str, text: str | None) -> list[str]:
    return [f"  {label:<8}  {text}"] if text else []


def _findings(findings: Sequence[Finding]) -> list[str]:
    if len(findings) < 2:  # "observed" already shows a single finding
        return []
    lines = [f"    {finding.subject}: expected {finding.expected}; observed {finding.observed}" for finding in findings]
    hidden = len(lines) - SHOWN_FINDINGS
    return lines if hidden <= 0 else [*lines[:SHOWN_FINDINGS], f"    and {hidden} more"]
