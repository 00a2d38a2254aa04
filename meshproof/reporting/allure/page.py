"""Build the Allure report as one page that makes no network request."""

import json
import re
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from meshproof.reporting.allure.history import render_history
from meshproof.reporting.allure.program import run_allure
from meshproof.reporting.allure.results import CATEGORIES, render_results
from meshproof.reporting.errors import ReportError, write_errors
from meshproof.reporting.integrity import ALLURE_PAGE
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import Compliance
from meshproof.storage.files import write_files

_ANALYTICS = re.compile(r'<script async src="https://www\.googletagmanager\.com/.*?</script>.*?</script>', re.DOTALL)
"""Allure 3.18 has no working option to leave this out."""

_POLICY = """<meta http-equiv="Content-Security-Policy" content="default-src data: blob: 'unsafe-inline'">"""


def build_allure(run: FinishedRun) -> Path:
    """Write `ALLURE_PAGE` in the run folder and return its path. On a ReportError, an earlier page is unchanged."""
    target = run.folder / ALLURE_PAGE
    # A new directory every time: in a used one, Allure leaves the previous report on top.
    with write_errors(target), TemporaryDirectory(prefix="meshproof-allure-") as scratch:
        work = Path(scratch)
        (work / "results").mkdir()
        write_files({work / "results" / name: content for name, content in render_results(run).items()})
        (work / "history.jsonl").write_text(render_history(run))
        (work / "allurerc.json").write_text(json.dumps(_configuration(run.compliance)))
        run_allure(["generate", "--config", "allurerc.json", "results"], work)
        page = _offline(work / "report/index.html")
        target.parent.mkdir(exist_ok=True)
        write_files({target: page.encode()})
    return target


def _configuration(compliance: Compliance) -> dict[str, Any]:
    # The result is in the title, because Allure shows 100% however many requirements are skipped.
    replay, result = " (replay)" if compliance.run.replay_of else "", compliance.gate.result
    counts = compliance.summary.partition(f"{result}: ")[2]
    cause = f"; root cause {compliance.root_cause.requirement}" if compliance.root_cause else ""
    options = {"singleFile": True, "reportLanguage": "en", "groupBy": ["epic"], "defaultSortBy": "status,asc"}
    return {
        "name": f"{compliance.environment.name}{replay} {result}: {counts}{cause}",
        "output": "report",
        "historyPath": "history.jsonl",
        "hideLabels": ["suite"],
        "categories": [category | {"groupByMessage": False} for category in CATEGORIES],  # categories.json is ignored
        "plugins": {"awesome": {"options": options | {"sections": ["charts"]}}},
    }


def _offline(path: Path) -> str:
    page = path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""
    if not page.rstrip().endswith("</html>"):  # Allure logs the errors of its plugins, but exits with 0
        raise ReportError(f"Allure wrote no complete page; check the free space in {path.parents[2]}")
    return _ANALYTICS.sub("", page).replace("<head>", f"<head>{_POLICY}", 1)
