"""Render Allure result files: one test per requirement, with its checks as steps.

allure-pytest's own results would disagree with the gate: they omit requirements without a check and checks whose worker
crashed, and show a failure after a skipped subtest as skipped.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from html import escape
from pathlib import Path
from typing import Any
from uuid import NAMESPACE_URL, uuid5

from meshproof.model.verdict import Outcome
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import CheckEntry, Compliance, RequirementEntry
from meshproof.reporting.status import (
    GATE_CASE,
    gate_error,
    requirement_details,
    requirement_status,
    run_properties,
    status_message,
    verdict_status,
)

PREFIX = "meshproof-"
"""Distinguishes our results and attachments from others in a shared --alluredir."""

MAX_TEXT_BYTES, MAX_FIGURE_OR_CAPTURE_BYTES = 100_000, 2_000_000
"""The page embeds its attachments. Larger files are only named."""

CATEGORIES = [
    {"name": name.replace("-", " ").capitalize(), "messageRegex": rf"^{name}: [\s\S]*"}
    for name in ("run-error", *(outcome.value for outcome in reversed(Outcome) if outcome is not Outcome.MET))
]
"""One per verdict, in the syntax that Allure 2 and 3 share."""


def render_results(run: FinishedRun) -> dict[str, bytes]:
    """Return the files of a results directory by name. Raises OSError if evidence is unreadable."""
    files = {
        "environment.properties": _properties(run_properties(run.compliance)).encode(),
        "categories.json": json.dumps(CATEGORIES).encode(),
    }
    evidence = {row.id: row.evidence for row in run.compliance.requirements}
    for position, result in enumerate(allure_tests(run.compliance)):
        result |= {key: result[key] + position for key in ("start", "stop")}  # Allure numbers tests by start time
        for record in evidence.get(result["fullName"], ()):
            path = run.folder / record.path
            limit = MAX_FIGURE_OR_CAPTURE_BYTES if path.suffix in (".svg", ".png", ".pcap") else MAX_TEXT_BYTES
            if not record.path.startswith(("facts/", "fleet.json")) and path.stat().st_size <= limit:
                # A copy per test: Allure 3 shows a shared file in only one of them.
                source = f"{PREFIX}{uuid5(NAMESPACE_URL, result['uuid'] + record.path)}-attachment{path.suffix}"
                files[source] = path.read_bytes()
                result["attachments"].append({"name": path.name, "source": source, "type": record.media_type})
        files[f"{PREFIX}{result['uuid']}-result.json"] = json.dumps(result).encode()
    return files


def remove_results(folder: Path) -> None:
    """Delete the results of an earlier run, which Allure would show as retries."""
    for path in folder.glob(f"{PREFIX}*"):
        if re.search(r"-(result|attachment)\.\w+$", path.name):
            path.unlink()


def allure_tests(compliance: Compliance) -> Iterator[dict[str, Any]]:
    """Yield the content of each result file, without attachments."""
    if error := gate_error(compliance):
        yield _test(compliance, "gate", 0, {"epic": "Gate", "suite": "Gate", "severity": "blocker"}) | {
            "name": GATE_CASE,
            "status": "broken",
            "statusDetails": {"message": f"run-error: {error}"},
        }
    for area in compliance.areas:
        for row in compliance.in_area(area.id):
            yield _requirement_test(compliance, f"{area.id} {area.name}", row)


def _test(compliance: Compliance, identifier: str, seconds: float, labels: Mapping[str, str]) -> dict[str, Any]:
    return {
        "uuid": str(uuid5(NAMESPACE_URL, f"{compliance.run.id}/{identifier}")),
        **dict.fromkeys(("fullName", "testCaseId", "historyId"), identifier),
        **_interval(compliance, seconds),
        "labels": [{"name": name, "value": value} for name, value in labels.items()],
        "attachments": [],
    }


def _requirement_test(compliance: Compliance, area: str, row: RequirementEntry) -> dict[str, Any]:
    labels = {"epic": area, "suite": area, "severity": row.severity.value, "tag": row.level.value.upper()}
    labels |= {"requirement": row.id, "verdict": row.verdict.value, "environment": compliance.environment.name}
    details = "".join(f"<p><b>{label}:</b> {escape(text)}</p>" for label, text in requirement_details(row))
    return _test(compliance, row.id, sum(check.seconds for check in row.tests), labels) | {
        "name": f"{row.id} {row.title}",
        "status": requirement_status(compliance, row),
        "statusDetails": {} if row.verdict is Outcome.MET else {"message": status_message(compliance, row)},
        "descriptionHtml": re.sub(r"`([^`<]+)`", r"<code>\1</code>", details),
        "steps": [_step(check) | _interval(compliance, check.seconds) for check in row.tests],
    }


def _step(check: CheckEntry) -> dict[str, Any]:
    status = verdict_status(check.verdict)
    values = {"expected": check.expected, "observed": check.reason}
    return {
        "name": check.nodeid,
        "status": status,
        "statusDetails": {"message": check.reason, "trace": check.traceback} if check.traceback else {},
        "parameters": [{"name": name, "value": value} for name, value in values.items() if value],
        "steps": [
            {"name": f"{each.subject}: expected {each.expected}; observed {each.observed}", "status": status}
            for each in check.findings
        ],
    }


def _interval(compliance: Compliance, seconds: float) -> dict[str, int]:
    """Return Unix times in milliseconds. Only durations are recorded, so everything starts with the run."""
    start = int(compliance.run.start.timestamp() * 1000)
    return {"start": start, "stop": start + round(seconds * 1000)}


def _properties(values: Mapping[str, str]) -> str:
    """Format a Java properties file, whose values use the same escapes as JSON strings."""
    return "".join(
        re.sub(r"([ :=\\])", r"\\\1", key) + f"={json.dumps(value)[1:-1]}\n" for key, value in values.items()
    )
