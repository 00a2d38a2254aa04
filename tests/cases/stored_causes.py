"""Compare the causes of a recording, replayed whole, with its section in causes.txt."""

import os
import textwrap

from meshproof.model.verdict import Outcome
from tests.paths import ROOT

TESTS = ROOT / "tests"
CAUSES = TESTS / "cases/causes.txt"
MAX_SUBJECTS = 2
RECORDINGS = {
    path.parent.relative_to(TESTS).as_posix(): path.parent
    for folder in ("cases", "recordings")
    for path in sorted((TESTS / folder).rglob("fleet.json"))
    if path.with_name("facts").is_dir()
}
NAMES = {folder.resolve(): name for name, folder in RECORDINGS.items()}


def format_causes(name, compliance):
    """Return the section of a recording. It has subjects and ids, so that rewording a message does not change it."""
    lines = [f"{name}: exit {compliance.run.exit}"]
    failing = set(compliance.gate.blocking)
    for cause in compliance.causes.values():
        kind = "advisory" if failing.isdisjoint((cause.requirement, *cause.explains)) else "cause"
        lines.append(f"  {kind} {cause.requirement}")
        lines += (f"    at {subject}" for subject in cause.where[:MAX_SUBJECTS])
        if hidden := cause.where[MAX_SUBJECTS:]:
            lines[-1] += f" (and {len(hidden)} more)"
        if setting := cause.setting:
            lines.append(f"    setting {setting.path} of {setting.kind} {setting.name} in {setting.region}")
        if cause.step:
            lines.append(f"    {'inferred step' if cause.is_inferred else 'step'} {cause.step.value}")
        lines += wrap("    explains", cause.explains)
    others = [row.id for row in compliance.unexplained(Outcome.VIOLATED)]
    lines += wrap("  also violated", [requirement for requirement in others if requirement in failing])
    lines += wrap("  also advisory", [requirement for requirement in others if requirement not in failing])
    return "\n".join(lines)


def wrap(label, requirements):
    text = " ".join(requirements)
    return textwrap.wrap(text, 120, initial_indent=f"{label} ", subsequent_indent=" " * 6, break_on_hyphens=False)


def read_sections():
    sections = CAUSES.read_text(encoding="utf-8").strip().split("\n\n")
    return {section.partition(":")[0]: section for section in sections}


def store_causes(name, compliance):
    """With $UPDATE_VERDICTS, replace the section of a recording, and drop those whose recording is gone."""
    if os.environ.get("UPDATE_VERDICTS"):
        sections = read_sections() | {name: format_causes(name, compliance)}
        kept = [sections[recording] for recording in RECORDINGS if recording in sections]
        CAUSES.write_text("\n\n".join(kept) + "\n", encoding="utf-8")


def assert_stored_causes(name, compliance):
    observed, stored = format_causes(name, compliance), read_sections().get(name)
    assert observed == stored, f"stored:\n{stored}\nobserved:\n{observed}\nIf this is intended, run `make verdicts`."
