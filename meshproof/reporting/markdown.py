"""Render compliance.md and summary.md from their templates."""

import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path

lazy from jinja2 import Environment, FileSystemLoader, StrictUndefined

from meshproof.model.formatting import escape_controls
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.status import header_fields
from meshproof.storage.evidence import EvidenceRecord

EVIDENCE_FOLDER = "evidence"
"""The directory with one subdirectory of evidence per check."""


def render_markdown(run: FinishedRun) -> str:
    """Return the content of compliance.md."""
    return _render("compliance.md.j2", run)


def render_summary(run: FinishedRun) -> str:
    """Return the content of summary.md: one screen without relative links, for the summary of a CI job."""
    return _render("summary.md.j2", run)


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=FileSystemLoader(Path(__file__).with_name("templates")),
        autoescape=False,  # noqa: S701 - the page is Markdown
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        optimized=False,  # constant folding costs more than it saves in a single rendering
    )
    environment.filters |= {"cell": _cell, "fenced": _fenced, "links": _links, "literal": _literal}
    return environment


def _render(name: str, run: FinishedRun) -> str:
    template = _environment().get_template(name)
    page = template.render(
        **dict(run.compliance),
        compliance=run.compliance,
        header=header_fields(run.compliance),
        causes_first=sorted(run.compliance.requirements, key=lambda row: len(row.follows_from)),
    )
    return escape_controls(page)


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


def _fenced(script: str) -> str:
    """Format a shell script as a code block, whose fence no line of it can end."""
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", script))])
    return f"{fence}sh\n{script}\n{fence}"


def _literal(text: object) -> str:
    """Escape text for a Markdown table cell or list item, so that even code spans and emphasis show literally."""
    return _cell(re.sub(r"[\\`*_\[\]]", r"\\\g<0>", str(text)))


def _cell(text: object) -> str:
    """Escape text for a table cell or a list item: one line, without HTML, inline links or images."""
    return " ".join(str(text).split()).replace("|", "\\|").replace("<", "&lt;").replace("](", "]\\(")
