"""Render the reports of a run and write them together."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from reporting.loader import COMPLIANCE_JSON, FinishedRun
from reporting.markdown import render_markdown
from storage.files import write_files

RENDERERS: dict[str, Callable[[FinishedRun], str]] = {
    "compliance.md": render_markdown,
}
"""By file name. Results and facts are already redacted; redacting escaped markup could corrupt it."""


def write_reports(run: FinishedRun) -> None:
    """Write all reports or, on an OSError, none. An existing compliance.json is never replaced."""
    files: dict[Path, bytes] = {run.folder / name: render(run).encode() for name, render in RENDERERS.items()}
    if not (path := run.folder / COMPLIANCE_JSON).exists():  # last, because it marks the run as finished
        files[path] = f"{run.compliance.model_dump_json(indent=2)}\n".encode()
    write_files(files)
