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
    """Record `reason` so that every later fault injection of this run is refused. An earlier reason is kept."""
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
    """Record that the outage `name` is active, so that its effects are not mistaken for unintended harm.

    Such harm would stop the run's further disruptions.
    """
    write_text(run.folder / _LAST_OUTAGE, to_json(LastOutage(name, active=True)))


def end_outage(run: Run) -> None:
    """Record that the run's outage is over, so that harm to the database again stops further disruptions."""
    write_text(run.folder / _LAST_OUTAGE, to_json(LastOutage(last_outage(run).name)))


def last_outage(run: Run) -> LastOutage:
    """Return the name of the run's latest outage and whether it is active; the name is "" if there was none."""
    path = run.folder / _LAST_OUTAGE
    return from_json(LastOutage, path.read_bytes()) if path.exists() else LastOutage()


@dataclass(frozen=True)
class Unmet:
    """A finding of a check that may forbid a disruption. `status` says how it counts, such as "fails" or "advisory".

    `subject` is the object that a waiver would name; "" if no waiver can cover the finding.
    """

    requirement: str
    status: Status
    subject: str
    observed: str


def record_unmet(run: Run, check: str, findings: Sequence[Unmet]) -> None:
    """Store the findings of a check (a pytest node id) that may forbid disruptions, replacing its earlier ones."""
    path = run.folder / _UNMET / f"{sha256(check.encode()).hexdigest()[:12]}.json"
    if findings:
        path.parent.mkdir(exist_ok=True)
        write_text(path, to_json(_Record(tuple(findings))))
    else:
        path.unlink(missing_ok=True)


def read_unmet(folder: Path) -> list[Unmet]:
    """Return the findings that may forbid a disruption, as recorded by all checks of the run in `folder`."""
    records = (from_json(_Record, path.read_bytes()) for path in sorted(folder.glob(f"{_UNMET}/*.json")))
    return [finding for record in records for finding in record.findings]


@dataclass(frozen=True)
class _Record:
    findings: tuple[Unmet, ...]
