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
    """The cluster changes during a run and their effects on results. changes.json exists only if there are any."""

    changes: tuple[ClusterChange, ...] = ()
    discarded: tuple[DiscardedResult, ...] = ()
    violations: tuple[FinalViolation, ...] = ()
    unsettled: tuple[str, ...] = ()
    """The checks whose last repetition also failed during a change."""


class ChangeLog:
    """A run's log of changes in the clusters, shared by all its threads and processes. Methods raise OSError."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._history = run.folder / "changes.json"
        self._lock = run.facts / ".changes.lock"
        self._deletions = run.facts / ".deletions"
        self._wait = run.facts / ".wait"
        self._closed = run.facts / ".changes.closed"

    def read(self) -> History:
        """Return the cluster changes and affected results recorded so far; an empty `History` if there are none."""
        return from_json(History, self._history.read_bytes()) if self._history.exists() else History()

    def set_changes(self, changes: tuple[ClusterChange, ...]) -> None:
        """Replace the recorded changes of the clusters."""
        with lock_file(self._lock):
            write_text(self._history, to_json(replace(self.read(), changes=changes)))

    def add_discarded(self, *results: DiscardedResult) -> None:
        """Record check results that are discarded because the clusters changed and the check is repeated."""
        for result in results:
            log.info("discarded a result of %s, because the clusters changed: %s", result.check, result.observed)
        self._extend("discarded", *results)

    def add_violation(self, violation: FinalViolation) -> None:
        """Record a violation that no cluster change explains, so that it stands even if the check is repeated."""
        self._extend("violations", violation)

    def final_violation(self, check: str) -> Verdict | None:
        """Return the violations that `add_violation` recorded for a check, merged into one verdict; or None."""
        verdicts = [violation.located_verdict() for violation in self.read().violations if violation.check == check]
        return reduce(merge_violations, verdicts) if verdicts else None

    def add_unsettled(self, *checks: str) -> None:
        """Record the checks whose last permitted repetition also failed while the clusters were changing."""
        self._extend("unsettled", *checks)

    def _extend(self, name: str, *entries: object) -> None:
        with lock_file(self._lock):
            history = self.read()
            extended: dict[str, Any] = {name: (*getattr(history, name), *entries)}
            write_text(self._history, to_json(replace(history, **extended)))

    def set_wait(self, reason: str) -> None:
        """Store what the run waits for before it repeats a check, for the terminal to show; "" clears it."""
        if reason != self.wait():
            write_text(self._wait, reason)

    def wait(self) -> str:
        """Return what the run is waiting for before it repeats a check, or "". This does not block."""
        return self._wait.read_text(encoding="utf-8") if self._wait.exists() else ""

    def announce_deletion(self, path: str) -> None:
        """Record that the run itself is about to delete the object at an API path. Never raises: cleanup uses it."""
        with ignore_errors("noting a deletion", OSError), self._deletions.open("a", encoding="utf-8") as file:
            file.write(path + "\n")

    def is_own_deletion(self, path: str) -> bool:
        """Return whether the run itself has announced that it deletes the object at this API path."""
        return self._deletions.exists() and path in self._deletions.read_text(encoding="utf-8").splitlines()

    def close(self) -> None:
        """Mark the change log as closed for all processes. Later changes are the run's own disruptions."""
        self._closed.touch()

    @property
    def closed(self) -> bool:
        """Whether any process has called `close`."""
        return self._closed.exists()

    def keep_superseded(self, facts: Path) -> None:
        """Copy a facts file to facts/superseded/ before it is replaced, because a verdict may already cite it."""
        copy = self._superseded(describe_file(self._run, facts))
        copy.parent.mkdir(exist_ok=True)
        write_files({copy: facts.read_bytes()})

    def locate(self, record: EvidenceRecord) -> EvidenceRecord:
        """Return an evidence record that points to the saved copy, if its file has been superseded."""
        copy = self._superseded(record)
        return replace(record, path=str(copy.relative_to(self._run.folder))) if copy.exists() else record

    def _superseded(self, record: EvidenceRecord) -> Path:
        return self._run.facts / "superseded" / f"{record.sha256[:12]}-{Path(record.path).name}"
