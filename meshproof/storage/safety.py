"""What a run has learned that forbids further disruptions. All its processes share this through the run folder."""

from hashlib import sha256
from pathlib import Path

from meshproof.storage.files import write_text
from meshproof.storage.run_folder import Run

_STOP = "stop-reason.txt"
_VIOLATIONS = "violations"


def stop_disruptions(run: Run, reason: str) -> None:
    """Make the guard refuse every later injection of this run. An earlier reason is kept."""
    if not stop_reason(run):
        write_text(run.folder / _STOP, reason)


def stop_reason(run: Run) -> str:
    """Return the reason given to `stop_disruptions`; "" if the run may go on."""
    path = run.folder / _STOP
    return path.read_text(encoding="utf-8") if path.exists() else ""


def record_violation(run: Run, requirement: str, check: str) -> None:
    """Record that a check has found its requirement violated, and not waived."""
    path = _marker(run, requirement, check)
    path.parent.mkdir(exist_ok=True)
    path.touch()


def forget_violation(run: Run, requirement: str, check: str) -> None:
    """Withdraw a violation, if there is one, because its check has run again and was met."""
    _marker(run, requirement, check).unlink(missing_ok=True)


def violated_requirements(run: Run) -> frozenset[str]:
    """Return the ids of the requirements with a recorded violation."""
    return frozenset(path.stem for path in (run.folder / _VIOLATIONS).glob("*"))


def _marker(run: Run, requirement: str, check: str) -> Path:
    return run.folder / _VIOLATIONS / f"{requirement}.{sha256(check.encode()).hexdigest()[:12]}"
