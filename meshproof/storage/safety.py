"""What a run has learned that forbids further disruptions. All its processes share this through the run folder."""

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from meshproof.model.verdict import Status
from meshproof.storage.files import write_text
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import from_json, to_json

_STOP = "stop-reason.txt"
_UNMET = "unmet"
_LAST_OUTAGE = ".last-outage.json"


def stop_disruptions(run: Run, reason: str) -> None:
    """Make the guard refuse every later injection of this run. An earlier reason is kept."""
    if not stop_reason(run):
        write_text(run.folder / _STOP, reason)


def stop_reason(run: Run) -> str:
    """Return the reason given to `stop_disruptions`; "" if the run may go on."""
    path = run.folder / _STOP
    return path.read_text(encoding="utf-8") if path.exists() else ""


@dataclass(frozen=True)
class LastOutage:
    """The latest outage of a run. It is `active` from just before its injection until the end of its recovery."""

    name: str = ""
    active: bool = False


def begin_outage(run: Run, name: str) -> None:
    """Suspend the stop condition, which would take the intended effects of an outage for harm."""
    write_text(run.folder / _LAST_OUTAGE, to_json(LastOutage(name, active=True)))


def end_outage(run: Run) -> None:
    """Resume the stop condition, if it was suspended."""
    write_text(run.folder / _LAST_OUTAGE, to_json(LastOutage(last_outage(run).name)))


def last_outage(run: Run) -> LastOutage:
    """Return what `begin_outage` and `end_outage` have recorded."""
    path = run.folder / _LAST_OUTAGE
    return from_json(LastOutage, path.read_bytes()) if path.exists() else LastOutage()


@dataclass(frozen=True)
class Unmet:
    """A decided finding that may forbid a disruption. `subject` is "" if no waiver can cover it."""

    requirement: str
    status: Status
    subject: str
    observed: str


def record_unmet(run: Run, check: str, findings: Sequence[Unmet]) -> None:
    """Replace what a check (by its pytest node id) has found, which may be nothing when it runs again."""
    path = run.folder / _UNMET / f"{sha256(check.encode()).hexdigest()[:12]}.json"
    if findings:
        path.parent.mkdir(exist_ok=True)
        write_text(path, to_json(_Record(tuple(findings))))
    else:
        path.unlink(missing_ok=True)


def read_unmet(folder: Path) -> list[Unmet]:
    """Return what the checks of the run in this folder have recorded."""
    records = (from_json(_Record, path.read_bytes()) for path in sorted(folder.glob(f"{_UNMET}/*.json")))
    return [finding for record in records for finding in record.findings]


@dataclass(frozen=True)
class _Record:
    findings: tuple[Unmet, ...]
