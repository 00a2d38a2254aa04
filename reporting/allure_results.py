"""What Allure is told: where results go, what each check is about and saw, and what the run came to."""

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
    from reporting.results import Conclusion


def labels_of(requirement: Requirement, environment: str) -> tuple[Any, ...]:
    """The marks that file a check under its area and requirement."""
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


def describe_check(promise: str, conclusion: Conclusion) -> None:
    """Put the verdict on the page of the check that is running: "passed" alone tells an auditor nothing."""
    told = (
        ("Verdict", conclusion.verdict.value),
        ("Expected", conclusion.expected),
        ("Observed", conclusion.reason),
        *(("Remark", warning) for warning in conclusion.warnings),
        ("Evidence", ", ".join(record.path for record in conclusion.evidence)),
    )
    paragraphs = (escape(promise), *(f"<b>{name}:</b> {escape(redact(text))}" for name, text in told if text))
    allure.dynamic.description_html("".join(f"<p>{paragraph}</p>" for paragraph in paragraphs if paragraph))


def describe_run(results: Path, fleet: Fleet | None, report: dict[str, Any]) -> None:
    """Tell Allure's overview what came of the run, what is wrong, and what was verified.

    Args:
        results: Allure's folder.
        fleet: None when the environment did not come up.
        report: as in compliance.json. Its counts come first: Allure's own know no check whose worker died.
    """
    told = {"result": report["summary"]}
    told |= {f"waiver.{n}": WAIVER_LINE.format(**waiver) for n, waiver in enumerate(report["waivers"], start=1)}
    told |= {f"requirements.{verdict}": number for verdict, number in report["counts"].items()}
    if cause := report["root_cause"]:
        told["root-cause"] = f"{cause['requirement']} (layer: {cause['layer']}): {cause['observed']}"
        told["root-cause.likely"] = cause["text"]
        told["root-cause.remedy"] = cause["remedy"]
    for number, contradiction in enumerate(report["contradictions"], start=1):
        told[f"contradiction.{number}"] = "{subject}: {control}, but {data}".format(**contradiction)
    stand_ins = {f"stand-in.{part}": what for part, what in fleet.stand_ins} if fleet else {}
    told |= report["environment"] | stand_ins
    lines = [f"{key}={' '.join(str(value).split())}" for key, value in told.items() if value]
    write_text(results / "environment.properties", "\n".join(lines) + "\n")
