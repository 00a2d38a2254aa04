"""The changes of configuration in a report: their order, their undo, and what they mean for the advice."""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from meshproof.analysis.drift.derived import ENVIRONMENT_FILE
from meshproof.analysis.drift.model import Edit
from meshproof.analysis.drift.objects import ObjectChange
from meshproof.analysis.drift.undo import undo_of
from meshproof.judge.suspects import Failure, can_account, rank
from meshproof.kube.redaction import MASK, redact
from meshproof.model.facts import Inventory
from meshproof.model.facts.objects import Objects
from meshproof.model.fleet import Fleet
from meshproof.reporting.confirm import fix_script, has_credential
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import Compliance, RootCauseEntry

_FILE = "environment file"


def edits_of(
    changes: Iterable[ObjectChange],
    objects: Objects,
    run: FinishedRun,
    fleet: Fleet | None = None,
    *,
    has_undo: bool = True,
) -> tuple[Edit, ...]:
    """Return the changes that led to a run with these `objects`, the likeliest cause of its failure first.

    `fleet` stands in for the run's own, if its setup has failed.
    """
    failures, fleet = list(_failures(run.compliance)), run.fleet or fleet
    inventory = run.facts("inventory", Inventory) or Inventory((), (), ())

    def edit_of(change: ObjectChange) -> Edit:
        if not has_undo:
            return change.edit
        undo = undo_of(change, objects.objects)
        script, note = fix_script(undo.commands, fleet, inventory) if fleet else "", undo.note
        if any(map(has_credential, undo.commands)) or MASK in redact(script):
            script, note = "", f"A value is masked, so restore it by hand. {note}".strip()
        is_suspect = any(can_account(change, failure) for failure in failures)
        return replace(change.edit, is_suspect=is_suspect, undo=script, undo_note=note)

    return tuple(map(edit_of, rank(changes, failures)))


def _failures(compliance: Compliance) -> Iterator[Failure]:
    """Yield each cause that fails the gate. Without one, the failure is whatever the run could not do or observe."""
    causes = [cause for cause in compliance.causes.values() if compliance.fails_gate(cause)]
    for cause in causes:
        rows = [compliance.requirement(cause.requirement), *compliance.consequences(cause)]
        findings = (finding for row in rows for check in row.tests for finding in check.findings)
        yield Failure(
            cause.layer,
            " ".join((*cause.where, cause.observed, cause.text, *cause.changes)),
            " ".join(f"{finding.subject} {finding.expected} {finding.observed}" for finding in findings),
            tuple(mark.regions for row in rows for mark in row.marks if mark.regions),
        )
    if not (causes or compliance.passed):
        reasons = (compliance.requirement(identifier).reason for identifier in compliance.gate.blocking)
        yield Failure(None, " ".join((compliance.run.problem or "", *compliance.problems, *reasons)))


def with_advice_after(compliance: Compliance, *, is_file_known: bool) -> Compliance:
    """Return the results with advice that fits their changes. `is_file_known` if the environment file was compared."""
    edits = compliance.drift.edits or () if compliance.drift else ()
    is_file_proven = is_file_known and all(edit.kind != ENVIRONMENT_FILE.kind for edit in edits)
    suspects = [edit for edit in edits if edit.is_suspect]
    causes = [
        _with_advice(cause, suspects, is_file_proven=is_file_proven) if compliance.fails_gate(cause) else cause
        for cause in compliance.causes.values()
    ]
    if causes == list(compliance.causes.values()):
        return compliance
    # A requirement repeats the advice of its cause.
    advised = {new.requirement: new.remedy for new in causes if new not in compliance.causes.values()}
    rows = tuple(
        row.model_copy(update={"remedy": advised[row.id]}) if row.id in advised else row
        for row in compliance.requirements
    )
    return compliance.model_copy(
        update={"root_cause": causes[0], "other_causes": tuple(causes[1:]), "requirements": rows}
    )


def _with_advice(cause: RootCauseEntry, suspects: Sequence[Edit], *, is_file_proven: bool) -> RootCauseEntry:
    look = "Look at what has changed first."
    if suspects and cause.fix and not all(_is_about(change, suspects) for change in cause.changes):
        remedy = f"{look} If that is intended, `meshproof replay` of this run's folder gives a fix for other objects."
        return cause.model_copy(
            update={"remedy": remedy, "fix": None, "changes": (), "apply": "", "impact": "", "clusters": ()}
        )
    if is_file_proven and not cause.fix and _FILE in cause.remedy:
        others = [sentence for sentence in re.split(r"(?<=\.) ", cause.remedy) if _FILE not in sentence]
        first = look if suspects else f"The {_FILE} is unchanged since it passed, so look at what runs in the clusters."
        return cause.model_copy(update={"remedy": " ".join((first, *others))})
    if suspects and not (cause.fix or cause.is_known):  # the advice follows a guess
        return cause.model_copy(update={"remedy": f"{look} {cause.remedy}"})
    return cause


def _is_about(fix: str, edits: Iterable[Edit]) -> bool:
    words = set(re.findall(r"\w[\w.-]*\w", fix))
    return any({edit.region, edit.name.rpartition("/")[2]} <= words and edit.kind in fix for edit in edits)
