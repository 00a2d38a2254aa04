"""The files through which the processes of a run share what has changed in the clusters."""

from dataclasses import dataclass, replace
from functools import reduce
from pathlib import Path
from typing import Any

from meshproof.logs import ignore_errors, log
from meshproof.model.changes import ClusterChange, DiscardedResult, FinalViolation, merge_violations
from meshproof.model.verdict import Verdict
from meshproof.storage.evidence import EvidenceRecord, describe_file
from meshproof.storage.files import write_files, write_text
from meshproof.storage.locks import lock_file
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import from_json, to_json


@dataclass(frozen=True)
class History:
    """The content of changes.json, which exists only if something has changed."""

    changes: tuple[ClusterChange, ...] = ()
    discarded: tuple[DiscardedResult, ...] = ()
    violations: tuple[FinalViolation, ...] = ()
    unsettled: tuple[str, ...] = ()
    """The checks whose last repetition also failed during a change."""


class ChangeLog:
    """The change log of a run. Any thread or process may use it. Methods raise OSError."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._history = run.folder / "changes.json"
        self._lock = run.facts / ".changes.lock"
        self._deletions = run.facts / ".deletions"
        self._wait = run.facts / ".wait"
        self._closed = run.facts / ".changes.closed"

    def read(self) -> History:
        """Return the history so far."""
        return from_json(History, self._history.read_bytes()) if self._history.exists() else History()

    def set_changes(self, changes: tuple[ClusterChange, ...]) -> None:
        """Replace the recorded changes of the clusters."""
        with lock_file(self._lock):
            write_text(self._history, to_json(replace(self.read(), changes=changes)))

    def add_discarded(self, *results: DiscardedResult) -> None:
        """Record the results that a repetition replaces."""
        for result in results:
            log.info("discarded a result of %s, because the clusters changed: %s", result.check, result.observed)
        self._extend("discarded", *results)

    def add_violation(self, violation: FinalViolation) -> None:
        """Record a violation that later facts must not replace."""
        self._extend("violations", violation)

    def final_violation(self, check: str) -> Verdict | None:
        """Return the violations that were recorded for a check."""
        verdicts = [violation.located_verdict() for violation in self.read().violations if violation.check == check]
        return reduce(merge_violations, verdicts) if verdicts else None

    def add_unsettled(self, *checks: str) -> None:
        """Record the checks that have run out of repetitions."""
        self._extend("unsettled", *checks)

    def _extend(self, name: str, *entries: object) -> None:
        with lock_file(self._lock):
            history = self.read()
            extended: dict[str, Any] = {name: (*getattr(history, name), *entries)}
            write_text(self._history, to_json(replace(history, **extended)))

    def set_wait(self, reason: str) -> None:
        """Tell the terminal what a repetition waits for; "" once it begins."""
        if reason != self.wait():
            write_text(self._wait, reason)

    def wait(self) -> str:
        """Return what a repetition waits for, or ""."""
        return self._wait.read_text(encoding="utf-8") if self._wait.exists() else ""

    def announce_deletion(self, path: str) -> None:
        """Record that the run itself is about to delete the object at an API path. Never raises: cleanup uses it."""
        with ignore_errors("noting a deletion", OSError), self._deletions.open("a", encoding="utf-8") as file:
            file.write(path + "\n")

    def is_own_deletion(self, path: str) -> bool:
        """Return whether the deletion of that object was announced."""
        return self._deletions.exists() and path in self._deletions.read_text(encoding="utf-8").splitlines()

    def close(self) -> None:
        """End the log, because further changes are the run's own disruptions."""
        self._closed.touch()

    @property
    def closed(self) -> bool:
        """Whether any process has called `close`."""
        return self._closed.exists()

    def keep_superseded(self, facts: Path) -> None:
        """Copy a file of facts that is about to be replaced. A verdict may already cite it."""
        copy = self._superseded(describe_file(self._run, facts))
        copy.parent.mkdir(exist_ok=True)
        write_files({copy: facts.read_bytes()})

    def locate(self, record: EvidenceRecord) -> EvidenceRecord:
        """Return an evidence record that points to the saved copy, if its file has been superseded."""
        copy = self._superseded(record)
        return replace(record, path=str(copy.relative_to(self._run.folder))) if copy.exists() else record

    def _superseded(self, record: EvidenceRecord) -> Path:
        return self._run.facts / "superseded" / f"{record.sha256[:12]}-{Path(record.path).name}"
