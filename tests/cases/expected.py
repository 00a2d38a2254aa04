"""The file expected.txt of each recording: the exit code, verdicts, causes and last screen of `meshproof replay`."""

import difflib
import os
import textwrap
from pathlib import Path

from meshproof.model.formatting import grouped
from meshproof.model.verdict import Outcome
from meshproof.reporting.model import Compliance
from tests.paths import ROOT

TESTS = ROOT / "tests"
DEMO = ROOT / "meshproof/demo"
RECORDINGS = {
    path.parent.relative_to(TESTS).as_posix(): path.parent
    for folder in ("cases", "recordings")
    for path in sorted((TESTS / folder).rglob("fleet.json"))
    if path.with_name("facts").is_dir()
} | {"recordings/demo": DEMO}
"""By the folder of its file, relative to tests/. Only the demo is elsewhere, since its own folder is in the wheel."""

NAMES = {folder.resolve(): name for name, folder in RECORDINGS.items()}
MAX_SUBJECTS = 2


def expected_file(recording):
    return TESTS / NAMES[Path(recording).resolve()] / "expected.txt"


def format_expected(report):
    """Return the text of the file. `report` is the content of compliance.json, with the last screen as `screen`."""
    compliance = Compliance.model_validate(report)
    sections = {
        f"Exit code {compliance.run.exit}": (),
        "Verdicts": format_verdicts(compliance),
        "Causes": format_causes(compliance),
        # The first line has the time that the run took, and the last one the path of its report.
        "Last screen": report["screen"][1:-1],
    }
    return "\n\n".join("\n".join((f"# {title}", *lines)) for title, lines in sections.items()) + "\n"


def format_verdicts(compliance):
    """Yield a line for each outcome and area, so that one changed verdict changes at most two short lines."""
    for outcome in reversed(Outcome):
        ids = sorted(row.id for row in compliance.requirements if row.verdict is outcome)
        for area, numbers in grouped(requirement.rsplit("-", 1) for requirement in ids).items():
            yield f"{outcome.value:16}{area:11}{' '.join(numbers)}"


def format_causes(compliance):
    failing = set(compliance.gate.blocking)
    for cause in compliance.causes.values():
        kind = "advisory" if failing.isdisjoint((cause.requirement, *cause.explains)) else "cause"
        yield f"{kind} {cause.requirement}"
        subjects = [f"  at {subject}" for subject in cause.where[:MAX_SUBJECTS]]
        if hidden := cause.where[MAX_SUBJECTS:]:
            subjects[-1] += f" (and {len(hidden)} more)"
        yield from subjects
        if setting := cause.setting:
            yield f"  setting {setting.path} of {setting.kind} {setting.name} in {setting.region}"
        if cause.step:
            yield f"  {'inferred step' if cause.is_inferred else 'step'} {cause.step.value}"
        yield from wrap("  explains", cause.explains)
    others = [row.id for row in compliance.unexplained(Outcome.VIOLATED)]
    yield from wrap("also violated", [requirement for requirement in others if requirement in failing])
    yield from wrap("also advisory", [requirement for requirement in others if requirement not in failing])


def wrap(label, requirements):
    text = " ".join(requirements)
    return textwrap.wrap(text, 120, initial_indent=f"{label} ", subsequent_indent=" " * 4, break_on_hyphens=False)


def expected_verdicts(recording):
    """Return the stored verdict of each requirement, by its id."""
    section = expected_file(recording).read_text(encoding="utf-8").split("\n\n")[1]
    rows = map(str.split, section.splitlines()[1:])
    return {f"{area}-{number}": verdict for verdict, area, *numbers in rows for number in numbers}


def assert_expected(recording, report):
    """Assert that a whole replay of one of the `RECORDINGS` gave what is stored. With $UPDATE_VERDICTS, store it first.

    The screen names the recording and must fit into 24 rows. So the replay must have got the recording's path relative
    to the clone, and the path of its report must take one row.
    """
    path, observed = expected_file(recording), format_expected(report)
    if os.environ.get("UPDATE_VERDICTS"):
        path.write_text(observed, encoding="utf-8")
    stored = path.read_text(encoding="utf-8") if path.exists() else ""
    diff = difflib.unified_diff(stored.splitlines(), observed.splitlines(), str(path), "this replay", lineterm="")
    assert observed == stored, "\n".join((*diff, "If this change is intended, run `make verdicts`."))
