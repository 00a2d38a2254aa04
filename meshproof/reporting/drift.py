"""Compare run folders, and choose the baseline of a new run (docs/reference/drift.md)."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from meshproof.analysis.drift.compare import DECIDED, FAMILIES, Snapshot, compare
from meshproof.analysis.drift.model import Category, Drift
from meshproof.judge.gate import EXIT_MET, EXIT_UNDECIDED, EXIT_VIOLATED
from meshproof.model.verdict import Outcome
from meshproof.reporting.errors import ReportError
from meshproof.reporting.loader import COMPLIANCE_JSON, FinishedRun, load_run
from meshproof.reporting.model import Compliance
from meshproof.storage.facts import facts_file
from meshproof.storage.run_folder import list_runs

MAX_CANDIDATES = 50


def compare_runs(before: FinishedRun, after: FinishedRun) -> Drift:
    """Return the changes from one run to another."""
    old, new = _snapshot(before), _snapshot(after)
    # Not checking a requirement is no change.
    rows = after.compliance.requirements
    omitted = {
        row.id: row.verdict
        for row in rows
        if row.unfinished or (row.verdict is Outcome.NOT_COVERED and not row.in_scope)
    }
    drift = compare(replace(old, verdicts={**old.verdicts, **omitted}), new)
    changes, notes = drift.changes, list(drift.not_compared)
    for family in sorted(FAMILIES.keys() - old.facts.keys() - new.facts.keys()):
        if any(facts_file(run.folder / "facts", family).exists() for run in (before, after)):
            notes.append(f"{family}: written by another version of meshproof")
    if len({run.fleet.state_dir for run in (before, after) if run.fleet and run.fleet.provider == "lab"}) > 1:
        changes = tuple(change for change in changes if change.category is not Category.CERTIFICATES)
        notes.append("certificates: each lab generates its own")
    return replace(drift, changes=changes, not_compared=tuple(notes))


def with_drift(run: FinishedRun) -> FinishedRun:
    """Return the run with its changes since the latest comparable run in the same directory, if there is one."""
    if not run.compliance.has_results:
        return run  # it ended before the first check
    skipped: list[str] = []
    for folder in _earlier_runs(run):
        try:
            if _is_baseline(Compliance.model_validate_json((folder / COMPLIANCE_JSON).read_bytes()), run.compliance):
                drift = compare_runs(load_run(folder), run)
                drift = replace(drift, not_compared=(*skipped, *drift.not_compared))
                return replace(run, compliance=run.compliance.model_copy(update={"drift": drift}))
        except OSError, ValueError, ReportError:
            skipped.append(f"run {folder.name}: unfinished, damaged or from another version")
    return run


def format_drift(drift: Drift) -> Iterator[str]:
    """Yield lines for a terminal: the summary, then the changes, with "!" before each regression."""
    yield drift.summary
    for change in drift.changes:
        mark = "!" if change.regression else " "
        yield f"{mark} {change.category:<12}  {change.subject}: {change.before} -> {change.after}"
    yield from (f"  not compared  {note}" for note in drift.not_compared)


def _earlier_runs(run: FinishedRun) -> list[Path]:
    folders = list_runs(run.folder.parent, run.compliance.environment.name)
    return [folder for folder in folders if folder != run.folder][:MAX_CANDIDATES]


def _is_baseline(candidate: Compliance, current: Compliance) -> bool:
    """Return whether an earlier run can be the baseline for the drift of `current`.

    It must have finished and have checked at least what `current` did, or the comparison could miss changes.
    """
    return (
        candidate.run.start <= current.run.start
        and candidate.run.exit in (EXIT_MET, EXIT_VIOLATED, EXIT_UNDECIDED)
        and any(row.verdict in DECIDED for row in candidate.requirements)
        and (candidate.run.replay_of is None) == (current.run.replay_of is None)
        and set(candidate.gate.requested) == set(current.gate.requested)
        and _unchecked(candidate) <= _unchecked(current)
    )


def _unchecked(compliance: Compliance) -> set[str]:
    return {row.id for row in compliance.requirements if row.verdict is Outcome.NOT_COVERED or row.unfinished}


def _snapshot(run: FinishedRun) -> Snapshot:
    compliance, fleet = run.compliance, run.fleet
    facts: dict[str, object] = {family: run.facts(family, kind) for family, (kind, _) in FAMILIES.items() if fleet}
    return Snapshot(
        run=compliance.run.id,
        verdicts={row.id: row.verdict for row in compliance.requirements},
        plan=fleet.plan if fleet else None,
        facts={family: observed for family, observed in facts.items() if observed},
        kubernetes={cluster.region: cluster.version for cluster in compliance.environment.clusters if cluster.version},
    )
