"""A pytest plugin that compares the results of a test module with its file in tests/snapshots/. See CONTRIBUTING.md.

A test asserts the outcome that it is about. The snapshot has the rest: counts, causes, layers, evidence and remarks.
It is a set, so neither the names nor the order of the tests matter.
"""

import difflib
import os
import re
from collections import defaultdict
from dataclasses import fields
from functools import cache
from pkgutil import resolve_name

import pytest

from meshproof.model.advice import Fix
from meshproof.model.formatting import grouped
from meshproof.model.suites import suite_modules
from meshproof.model.verdict import Verdict
from tests.paths import ROOT

OTHER_RESULTS = (
    "analysis.flows:FlowVerdict",
    "analysis.history.anomaly:Anomaly",
    "analysis.parsers.corefile:CorefileProblem",
    "analysis.policy.lint.findings:LintFinding",
    "analysis.policy.model:DeadRule",
    "judge.diagnosis.contradictions:Contradiction",
)
"""The dataclasses in `meshproof` that, like a verdict, explain something to the user."""
MAX_FINDINGS = 3
UPDATED = defaultdict(set)


def format_fields(item, *, without):
    """Return `name=value` for each field of a dataclass that does not have its default."""
    values = ((field, getattr(item, field.name)) for field in fields(item) if field.name not in without)
    return [f"{field.name}={getattr(value, 'value', value)}" for field, value in values if value != field.default]


def format_advice(advice):
    return f"fix {advice.kind.value}: {advice.text}" if isinstance(advice, Fix) else f"next check: {advice.text}"


def format_findings(verdict):
    """Return a line for the first finding of each kind. Those of one kind differ only in subjects and numbers."""
    kinds = {}
    for finding in verdict.findings:
        values = format_fields(finding, without=("subject", "observed", "setting", "decision", "advice"))
        details = " | ".join([*values, format_advice(finding.advice)] if finding.advice else values)
        line = f"{'gap: ' if finding in verdict.gaps else ''}{finding.subject}: {finding.observed} | {details}"
        kinds.setdefault(re.sub(r"\S*\d\S*", "", details), line)
        if len(kinds) == MAX_FINDINGS:
            break
    return list(kinds.values())


def format_verdict(verdict):
    """Return a heading, which the verdicts of a check share, and an entry of one or more lines."""
    omitted = ["outcome", "expected", "remedy", "findings", "gaps", "remarks", "paths", "lacks_reference"]
    for first in verdict.findings[:1]:
        omitted += ["observed"] if verdict.observed.startswith(f"{first.subject}: {first.observed}") else []
        omitted += ["cause"] if verdict.cause == first.cause else []
    counts = [f"{name}={len(getattr(verdict, name))}" for name in ("findings", "gaps") if getattr(verdict, name)]
    lines = [
        " | ".join(filter(None, (verdict.expected or "skipped", verdict.remedy))),
        " | ".join((verdict.outcome.value, *counts, *format_fields(verdict, without=omitted))),
        *format_findings(verdict),
        *(f"remark: {remark}" for remark in verdict.remarks),
    ]
    heading, *entry = (" ".join(line.split()) for line in lines)
    return f"# {heading}", "\n  ".join(entry)


def format_other(result):
    text = " | ".join(format_fields(result, without=["file", "flow", "probe", "alike"]))  # these are inputs
    return f"# {type(result).__name__}", " ".join(text.split())


def recording(initialize, format_result, results):
    def initialize_and_record(result, *args, **kwargs):
        initialize(result, *args, **kwargs)
        results.add(format_result(result))

    return initialize_and_record


@cache
def read_snapshot(path):
    sections = (re.split(r"\n(?! )", block) for block in path.read_text(encoding="utf-8").strip().split("\n\n"))
    return {(heading, entry) for heading, *entries in sections for entry in entries}


def write_snapshot(path, results):
    sections = ("\n".join((heading, *entries)) for heading, entries in grouped(sorted(results)).items())
    path.write_text("\n\n".join(sections) + "\n", encoding="utf-8")


def describe_difference(result, path):
    """Return a diff against the stored result with the fewest other words."""
    new = "\n".join(result)
    stored = sorted(map("\n".join, read_snapshot(path)))
    closest = min(stored, key=lambda old: len(set(old.split()) ^ set(new.split())), default="")
    diff = difflib.unified_diff(closest.splitlines(), new.splitlines(), str(path), "this test", lineterm="")
    return "\n".join((*diff, "If this result is intended, run `make verdicts`."))


@cache
def import_checks():
    """Create the verdicts that are constants of a module, which would otherwise count as results of the first test."""
    list(suite_modules("test_*.py"))


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem):
    path = ROOT / "tests/snapshots" / re.sub(r"^tests/|\.py::.*", "", pyfuncitem.nodeid, flags=re.DOTALL)
    path = path.with_suffix(".txt")
    if not path.exists() or hasattr(pyfuncitem.function, "hypothesis"):
        return (yield)
    import_checks()
    updating = os.environ.get("UPDATE_VERDICTS")
    results = UPDATED[path] if updating else set()
    formats = {resolve_name(f"meshproof.{name}"): format_other for name in OTHER_RESULTS}
    with pytest.MonkeyPatch.context() as patch:
        for kind, format_result in (formats | {Verdict: format_verdict}).items():
            patch.setattr(kind, "__init__", recording(kind.__init__, format_result, results))
        called = yield
    if not updating and (unknown := results - read_snapshot(path)):
        pytest.fail(describe_difference(min(unknown), path), pytrace=False)
    return called


def pytest_sessionfinish(exitstatus):
    if exitstatus == pytest.ExitCode.INTERRUPTED:
        return
    for path, results in UPDATED.items():
        write_snapshot(path, results)
