"""The compliance report: one row per requirement, as compliance.json, compliance.md and the Allure overview."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import Any

from analysis.core.fleet import Capability, Fleet
from analysis.core.verdict import Outcome
from analysis.core.version import VERSION
from analysis.diagnosis.contradictions import Contradiction
from reporting.aggregation import RequirementResult
from reporting.allure_results import describe_run
from reporting.diagnosis import contradictions_of, root_cause_data
from reporting.gate import Gate
from reporting.markdown import render_markdown
from reporting.outages import outages_data
from storage.evidence import EvidenceRecord, describe_file
from storage.facts import facts_file
from storage.files import write_json, write_text
from storage.manifest import Manifest, Provenance
from storage.run_folder import Run, count_retries


@dataclass(frozen=True)
class Report:
    """The result of a run. With the run folder, this is all that the reports are made from.

    Attributes:
        environment: the environment's name.
        fleet: None if environment setup failed.
        problem: the environment setup or teardown error.
        replay: the origin of the facts; None for a live run.
    """

    run: Run
    environment: str
    fleet: Fleet | None
    gate: Gate
    exit_code: int
    problem: str | None = None
    replay: Provenance | None = None

    @property
    def headline(self) -> str:
        """The gate result and the coverage, in one line."""
        prefix = f"{self.replay.label}. " if self.replay else ""
        return f"{prefix}{self.gate.result(self.exit_code)}: {self.gate.coverage}"

    @cached_property
    def contradictions(self) -> tuple[Contradiction, ...]:
        """Disagreements between control plane and data path; computed only if a requirement is violated."""
        return contradictions_of(self.run, self.fleet) if self.gate.results.with_outcome(Outcome.VIOLATED) else ()


def write_reports(report: Report, allure_results: Path | None = None) -> None:
    """Write compliance.json and compliance.md to the run folder, and the overview to Allure's folder if given."""
    data = _data(report)
    write_json(report.run.folder / "compliance.json", data)
    write_text(report.run.folder / "compliance.md", render_markdown(data, report.gate, report.fleet, report.problem))
    if allure_results is not None:
        describe_run(allure_results, report.fleet, data)


def _data(report: Report) -> dict[str, Any]:
    """The content of compliance.json (docs/reference/reports.md)."""
    run, gate, fleet = report.run, report.gate, report.fleet
    plan = (describe_file(run, run.fleet),) if fleet else ()
    return {
        "summary": report.headline,
        "run": {
            "id": run.id,
            "start": run.started.isoformat(timespec="seconds"),
            "end": datetime.now(UTC).isoformat(timespec="seconds"),
            "version": VERSION,
            "commit": _commit(Path(__file__).parents[1]),
            "exit": report.exit_code,
            "instrument_retries": count_retries(run),
            "replay_of": _original_run(report.replay.manifest) if report.replay else None,
        },
        "gate": {
            "result": gate.result(report.exit_code),
            "level": gate.level,
            "scope": asdict(gate.scope),
            "verified": gate.verified,
            "applicable": gate.applicable,
            "blocking": [row.requirement.id for row in gate.blocking],
        },
        "waivers": gate.waiver_data,
        "environment": _environment(report.environment, fleet, run.facts),
        "counts": gate.results.counts,
        "requirements": [_row(row, gate, plan) for row in gate.results.rows],
        "root_cause": root_cause_data(gate.results),
        "contradictions": [asdict(contradiction) for contradiction in report.contradictions],
        "outages": outages_data(fleet.plan, run) if fleet else [],
    }


def _original_run(manifest: Manifest | None) -> dict[str, str | None]:
    if manifest is None:
        return {"run": None, "start": None}
    return {"run": manifest.run, "start": manifest.start.isoformat(timespec="seconds")}


def _environment(name: str, fleet: Fleet | None, facts: Path) -> dict[str, str | None]:
    if fleet is None:
        return {"name": name, **dict.fromkeys(("provider", "profile", "database", "database_version", "kubernetes"))}
    plan = fleet.plan
    has_database = plan.database is not None and Capability.DATABASE in fleet.capabilities
    return {
        "name": plan.name,
        "provider": fleet.provider,
        "profile": plan.profile,
        "database": plan.database.engine if plan.database and has_database else None,
        "database_version": _database_version(facts) if has_database else None,
        "kubernetes": fleet.kubernetes or dict(fleet.stand_ins).get("kubernetes"),
    }


def _database_version(facts: Path) -> str | None:
    path = facts_file(facts, "database")
    return json.loads(path.read_bytes())["version"] or None if path.exists() else None


def _row(row: RequirementResult, gate: Gate, plan: Sequence[EvidenceRecord]) -> dict[str, Any]:
    return {
        "id": row.requirement.id,
        "title": row.requirement.title,
        "area": row.requirement.area,
        "severity": row.requirement.severity.value,
        "level": row.requirement.level.value,
        "in_scope": gate.in_scope(row),
        "verdict": row.verdict.value,
        "reason": row.reason,
        "objects": list(row.objects),
        "follows_from": list(row.follows_from),
        "tests": [
            {
                "nodeid": check.nodeid,
                "verdict": check.verdict.value,
                "reason": check.reason,
                "phase": check.phase,
                "seconds": check.seconds,
            }
            for check in row.checks
        ],
        "evidence": [asdict(record) for record in (*row.evidence, *plan)],
    }


def _commit(root: Path) -> str | None:
    """Return the Git commit of the suites, suffixed with "-dirty" if there are local changes."""
    if not (root / ".git").exists():  # an installed wheel may be inside an unrelated repository
        return None
    command = ["git", "describe", "--always", "--abbrev=40", "--exclude=*", "--dirty"]
    try:
        process = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=5, check=True)
    except (OSError, subprocess.SubprocessError):
        return None
    return process.stdout.strip()
