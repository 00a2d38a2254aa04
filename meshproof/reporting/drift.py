"""Add to a run's results what has changed since its baseline, and what the history says (docs/reference/drift.md)."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime

from meshproof.analysis.drift.compare import FAMILIES, compare
from meshproof.analysis.drift.model import Category, Drift
from meshproof.analysis.drift.objects import compare_objects, not_compared, recent_changes
from meshproof.model.facts.objects import Objects
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import Outcome
from meshproof.reporting.baseline import Comparable
from meshproof.reporting.edits import edits_of, with_advice_after
from meshproof.reporting.history import History
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import Compliance, GameDayEntry
from meshproof.storage.facts import facts_file

MAX_RECENT = 20
"""The edits that a run without a baseline lists."""


def compare_runs(before: Comparable, after: FinishedRun) -> Drift:
    """Return the changes from one run to another."""
    return _compare(before, Comparable.of(after), after, None)


def _compare(before: Comparable, current: Comparable, after: FinishedRun, fleet: Fleet | None) -> Drift:
    drift = Drift(before.id, not_compared=("the verdicts and the measurements: this run has none",))
    if after.compliance.has_results:
        drift = _compare_results(before, current, after.compliance)
    drift = replace(drift, baseline_start=before.start, has_baseline_failed=before.has_failed)
    if before.objects is None or current.objects is None:
        lacking = "this run" if before.objects else "the baseline"
        return replace(drift, objects_not_compared=(f"the configuration: not stored by {lacking}",))
    notes = list(not_compared(before.objects, current.objects))
    if not (before.stored_objects or current.stored_objects):
        notes.append("the clusters' objects other than policies: not stored by either run")
    edits = edits_of(compare_objects(before.objects, current.objects), current.objects, after, fleet)
    return replace(drift, edits=edits, objects_not_compared=tuple(notes))


def _compare_results(before: Comparable, after: Comparable, compliance: Compliance) -> Drift:
    old, new = before.snapshot, after.snapshot
    # Not checking a requirement is no change, and neither is the end of a game day.
    is_after_game_day = before.has_outages and not after.has_outages
    omitted = {
        row.id: row.verdict
        for row in compliance.requirements
        if row.unfinished
        or (row.verdict is Outcome.NOT_COVERED and not row.in_scope)
        or (row.verdict is Outcome.NOT_TESTED and is_after_game_day)
    }
    drift = compare(replace(old, verdicts={**old.verdicts, **omitted} if old.verdicts else new.verdicts), new)
    if before.folder is None:
        return replace(drift, not_compared=(f"the measurements: the folder of {before.id} is gone or damaged",))
    changes, notes = drift.changes, list(drift.not_compared)
    for family in sorted(FAMILIES.keys() - old.facts.keys() - new.facts.keys()):
        if any(run.folder and facts_file(run.folder / "facts", family).exists() for run in (before, after)):
            notes.append(f"{family}: written by another version of meshproof")
    if len({run.fleet.state_dir for run in (before, after) if run.fleet and run.fleet.provider == "lab"}) > 1:
        changes = tuple(change for change in changes if change.category is not Category.CERTIFICATES)
        notes.append("certificates: each lab generates its own")
    return replace(drift, changes=changes, not_compared=tuple(notes))


def with_drift(
    run: FinishedRun, baseline: Comparable | None, history: History | None = None, fleet: Fleet | None = None
) -> FinishedRun:
    """Return the run with its changes since `baseline` or, if they are unknown, with the recent edits.

    `history` is None for a replay. `fleet` is for the undo, if the run's setup has failed.
    """
    compliance, current = run.compliance, Comparable.of(run)
    objects = current.stored_objects
    if not (compliance.has_results or objects):
        return run  # it ended before it read anything
    update: dict[str, object] = {"drift": baseline and _compare(baseline, current, run, fleet)}
    if objects and not (baseline and baseline.objects):
        update["recent_edits"] = edits_of(recent_changes(objects), objects, run, has_undo=False)[:MAX_RECENT]
    if history:
        start, gate = compliance.run.start, compliance.gate
        first = (
            None if compliance.passed else history.failing_since(start, filters=gate.filters, blocking=gate.blocking)
        )
        update["failing_since"] = first and first.start
        update["last_game_day"] = None if compliance.outages else _last_game_day(history, start, objects)
    compliance = compliance.model_copy(update=update)
    is_file_known = bool(baseline and baseline.stored_objects and objects and not baseline.has_failed)
    return replace(run, compliance=with_advice_after(compliance, is_file_known=is_file_known).sanitized())


def _last_game_day(history: History, before: datetime, now: Objects | None) -> GameDayEntry | None:
    last = history.last_game_day(before, proven=False)
    proof = last if last is None or last.proved_survival else history.last_game_day(last.start)
    if last is None or proof is None:
        return None
    then = Comparable(proof.id, proof.start, objects_file=history.objects_of(proof)).stored_objects
    return GameDayEntry(
        run=proof.id,
        start=proof.start,
        lost=tuple(dict.fromkeys(outage.lost[0] for outage in proof.outages if outage.survived)),
        downtime_s=proof.downtime_s or 0.0,
        changes=tuple(str(change.edit) for change in compare_objects(then, now)) if then and now else None,
        later_attempt=None if last is proof else last.start,
    )


def format_drift(drift: Drift) -> Iterator[str]:
    """Yield lines for a terminal: the summary, the edits, the other changes and each undo. "!" is a regression."""
    yield drift.summary
    for edit in drift.edits or ():
        yield f"  configuration {' '.join(filter(None, (f'{edit.subject} was {edit.action}', edit.attribution)))}"
        yield from (f"{'':18}{field}" for field in edit.fields)
    for change in drift.changes:
        mark = "!" if change.regression else " "
        yield f"{mark} {change.category:<12}  {change.subject}: {change.before} -> {change.after}"
    yield from (f"  not compared  {note}" for note in (*drift.objects_not_compared, *drift.not_compared))
    for edit in drift.edits or ():
        if edit.undo or edit.undo_note:
            # A comment, so that it can be pasted with the script. That is not indented: it can have a here-document.
            yield from ("", f"# Undo for {edit.subject}. {edit.undo_note}".rstrip(), *edit.undo.splitlines())
