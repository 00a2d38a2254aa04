"""What a run has learned that forbids further disruptions. All its processes share this through the run folder."""

from meshproof.storage.files import write_text
from meshproof.storage.run_folder import Run

_STOP = ".stop"
_VIOLATIONS = ".violations"


def stop_disruptions(run: Run, reason: str) -> None:
    """Make the guard refuse every later injection of this run. An earlier reason is kept."""
    if not stop_reason(run):
        write_text(run.folder / _STOP, reason)


def stop_reason(run: Run) -> str:
    """Return the reason given to `stop_disruptions`; "" if the run may go on."""
    path = run.folder / _STOP
    return path.read_text(encoding="utf-8") if path.exists() else ""


def record_violation(run: Run, requirement: str) -> None:
    """Record that a requirement is violated, and not waived."""
    folder = run.folder / _VIOLATIONS
    folder.mkdir(exist_ok=True)
    (folder / requirement).touch()


def violated_requirements(run: Run) -> frozenset[str]:
    """Return the ids given to `record_violation` so far."""
    return frozenset(path.name for path in (run.folder / _VIOLATIONS).glob("*"))
