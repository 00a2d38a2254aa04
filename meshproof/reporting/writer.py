"""Render the reports of a run and write them together."""

from collections.abc import Callable, Mapping
from hashlib import sha256
from pathlib import Path

from meshproof.reporting.allure.results import render_results
from meshproof.reporting.errors import ReportError, write_errors
from meshproof.reporting.html.page import render_html
from meshproof.reporting.integrity import CHECKSUMS, listed_digests, render_checksums
from meshproof.reporting.junit import render_junit
from meshproof.reporting.loader import COMPLIANCE_JSON, FinishedRun
from meshproof.reporting.markdown import render_markdown, render_summary
from meshproof.reporting.metrics import render_metrics
from meshproof.storage.facts import remove_markers
from meshproof.storage.files import write_files
from meshproof.storage.run_folder import hand_back_run

JUNIT = Path("junit.xml")
ALLURE_RESULTS = Path("allure-results")

RENDERERS: dict[str, Callable[[FinishedRun], str]] = {
    "compliance.html": render_html,
    "compliance.md": render_markdown,
    "summary.md": render_summary,
    "metrics.prom": render_metrics,
}
"""The function that renders each report, by file name. Its input is redacted; redacting markup could corrupt it."""


def write_reports(run: FinishedRun, junit: Path | None = JUNIT, allure: Path | None = ALLURE_RESULTS) -> None:
    """Write all reports of a new run, and its SHA256SUMS. If this raises ReportError, nothing is written.

    If `junit` or `allure` is an absolute path, that report is also copied there. None omits that report.
    """
    with write_errors(run.folder):
        write_results(run, _render(run, junit, allure))


def write_results(run: FinishedRun, reports: Mapping[Path, bytes]) -> None:
    """Write rendered reports, compliance.json and SHA256SUMS. If this raises ReportError, nothing is written."""
    with write_errors(run.folder):
        remove_markers(run.folder / "facts")
        files = dict(reports)
        # Last, because it marks the run as finished.
        files[run.folder / COMPLIANCE_JSON] = f"{run.compliance.model_dump_json(indent=2)}\n".encode()
        _write({run.folder / CHECKSUMS: render_checksums(run.folder, files), **files})
        hand_back_run(run.folder)


def restore_reports(run: FinishedRun) -> None:
    """Rewrite the missing or modified reports that SHA256SUMS lists, so that it and its signature stay valid.

    Raises:
        ReportError: a report cannot be written, or this version renders it differently. Nothing was changed.
    """
    with write_errors(run.folder):
        rendered, damaged = _render(run, JUNIT, ALLURE_RESULTS), {}
        for name, digest in listed_digests(run.folder).items():
            path = run.folder / name
            if path not in rendered or (path.is_file() and sha256(path.read_bytes()).hexdigest() == digest):
                continue
            if sha256(rendered[path]).hexdigest() != digest:
                raise ReportError(
                    f"{path} is missing or modified, and this version renders it differently; "
                    f"use meshproof {run.compliance.run.version}, or evaluate the facts again with `meshproof replay`"
                )
            damaged[path] = rendered[path]
        _write(damaged)


def _render(run: FinishedRun, junit: Path | None, allure: Path | None) -> dict[Path, bytes]:
    files = {run.folder / name: render(run).encode() for name, render in RENDERERS.items()}
    if junit:
        files |= dict.fromkeys((run.folder / JUNIT, run.folder / junit), render_junit(run.compliance).encode())
    if allure:
        for name, content in render_results(run).items():
            files |= dict.fromkeys((run.folder / ALLURE_RESULTS / name, run.folder / allure / name), content)
    return files


def _write(files: dict[Path, bytes]) -> None:
    for folder in {path.parent for path in files}:
        folder.mkdir(parents=True, exist_ok=True)
    write_files(files)
