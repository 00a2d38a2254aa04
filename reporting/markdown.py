"""Render compliance.md from templates/compliance.md.j2."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from reporting.header import header_fields
from reporting.loader import FinishedRun
from storage.evidence import EvidenceRecord

EVIDENCE_FOLDER = "evidence"
"""The directory with one subdirectory of evidence per check."""


def render_markdown(run: FinishedRun) -> str:
    """Return the content of compliance.md."""
    from jinja2 import Environment, FileSystemLoader, StrictUndefined

    environment = Environment(
        loader=FileSystemLoader(Path(__file__).with_name("templates")),
        autoescape=False,  # noqa: S701 - the page is Markdown
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {"cell": _cell, "links": _links}
    return environment.get_template("compliance.md.j2").render(
        **dict(run.compliance),
        header=header_fields(run.compliance),
        causes_first=sorted(run.compliance.requirements, key=lambda row: len(row.follows_from)),
    )


def _links(records: Iterable[EvidenceRecord]) -> str:
    """Format links to evidence files. Several files of one check become one link to its directory."""
    folders: dict[Path, list[Path]] = {}
    for record in records:
        path = Path(record.path)
        folders.setdefault(path.parent, []).append(path)
    return ", ".join(
        f"[{len(files)} files]({folder}/)"
        if len(files) > 1 and folder.parent.name == EVIDENCE_FOLDER
        else ", ".join(f"[{file.name}]({file})" for file in files)
        for folder, files in folders.items()
    )


def _cell(text: object) -> str:
    """Escape text for a Markdown table cell."""
    return " ".join(str(text).split()).replace("|", "\\|").replace("<", "&lt;")
