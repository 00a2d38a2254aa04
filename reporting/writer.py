"""Render the reports of a run and write them together."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from reporting.allure.results import render_results
from reporting.errors import write_errors
from reporting.html.page import render_html
from reporting.integrity import CHECKSUMS, render_checksums
from reporting.junit import render_junit
from reporting.loader import COMPLIANCE_JSON, FinishedRun
from reporting.markdown import render_markdown, render_summary
from reporting.metrics import render_metrics
from storage.files import write_files

JUNIT = Path("junit.xml")
ALLURE_RESULTS = Path("allure-results")

RENDERERS: dict[str, Callable[[FinishedRun], str]] = {
    "compliance.html": render_html,
    "compliance.md": render_markdown,
    "summary.md": render_summary,
    "metrics.prom": render_metrics,
}
"""By file name. Results and facts are already redacted; redacting escaped markup could corrupt it."""


def write_reports(run: FinishedRun, junit: Path | None = JUNIT, allure: Path | None = ALLURE_RESULTS) -> None:
    """Write all reports or, on a ReportError, none. An existing compliance.json is never replaced.

    `junit` and `allure` are absolute or relative to the run folder; None omits that report.
    """
    with write_errors(run.folder):
        files = {run.folder / name: render(run).encode() for name, render in RENDERERS.items()}
        if junit:
            files[run.folder / junit] = render_junit(run.compliance).encode()
        if allure:
            files |= {run.folder / allure / name: content for name, content in render_results(run).items()}
        if not (marker := run.folder / COMPLIANCE_JSON).exists():  # last, because it marks the run as finished
            files[marker] = f"{run.compliance.model_dump_json(indent=2)}\n".encode()
            files = {run.folder / CHECKSUMS: render_checksums(run.folder, files), **files}
        for folder in {path.parent for path in files}:
            folder.mkdir(parents=True, exist_ok=True)
        write_files(files)
