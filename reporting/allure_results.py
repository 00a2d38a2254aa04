"""Add requirement labels, verdicts, attachments and the run overview to Allure results."""

from __future__ import annotations

from html import escape
from pathlib import Path
from typing import TYPE_CHECKING, Any

import allure

from kube.redaction import redact
from reporting.gate import WAIVER_LINE
from storage.files import write_text

if TYPE_CHECKING:
    from analysis.core.catalogue import Requirement
    from analysis.core.fleet import Fleet
    from reporting.results import CheckResult


def labels_of(requirement: Requirement, environment: str) -> tuple[Any, ...]:
    """Return the pytest marks that group a check by area and requirement in Allure."""
    return (
        allure.label("requirement", requirement.id),
        allure.label("environment", environment),
        allure.tag(requirement.id),
        allure.testcase(requirement.id, name=requirement.id),
        allure.epic(f"{requirement.area} {requirement.area_name}"),
        allure.feature(f"{requirement.id} {requirement.title}"),
        allure.severity(requirement.severity.value),
    )


def attach_file(path: Path, media_type: str) -> None:
    """Attach a file to the check that is running."""
    allure.attach.file(str(path), name=path.name, attachment_type=media_type, extension=path.suffix.lstrip("."))


def describe_check(description: str, result: CheckResult) -> None:
    """Set the running check's Allure description to its verdict, observations and evidence."""
    fields = (
        ("Verdict", result.verdict.value),
        ("Expected", result.expected),
        ("Observed", result.reason),
        *(("Remark", warning) for warning in result.warnings),
        ("Evidence", ", ".join(record.path for record in result.evidence)),
    )
    paragraphs = (escape(description), *(f"<b>{name}:</b> {escape(redact(text))}" for name, text in fields if text))
    allure.dynamic.description_html("".join(f"<p>{paragraph}</p>" for paragraph in paragraphs if paragraph))


def describe_run(results: Path, fleet: Fleet | None, report: dict[str, Any]) -> None:
    """Write environment.properties, which Allure shows on its overview page.

    Args:
        results: the Allure results directory.
        fleet: None if environment setup failed.
        report: the content of compliance.json. Its counts are included because Allure's omit crashed checks.
    """
    properties = {"result": report["summary"]}
    properties |= {f"waiver.{n}": WAIVER_LINE.format(**waiver) for n, waiver in enumerate(report["waivers"], start=1)}
    properties |= {f"requirements.{verdict}": number for verdict, number in report["counts"].items()}
    if cause := report["root_cause"]:
        properties["root-cause"] = f"{cause['requirement']} (layer: {cause['layer']}): {cause['observed']}"
        properties["root-cause.likely"] = cause["text"]
        properties["root-cause.remedy"] = cause["remedy"]
    for number, contradiction in enumerate(report["contradictions"], start=1):
        properties[f"contradiction.{number}"] = "{subject}: {control}, but {data}".format(**contradiction)
    stand_ins = {f"stand-in.{component}": substitute for component, substitute in fleet.stand_ins} if fleet else {}
    properties |= report["environment"] | stand_ins
    lines = [f"{key}={' '.join(str(value).split())}" for key, value in properties.items() if value]
    write_text(results / "environment.properties", "\n".join(lines) + "\n")
