"""Format lint findings as text, JSON or SARIF 2.1.0."""

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from textwrap import wrap
from urllib.parse import quote

from meshproof.analysis.policy.lint.findings import CHECKS, LintFinding, LintLevel
from meshproof.analysis.policy.lint.run import LintResult
from meshproof.model.formatting import format_list, grouped, pluralize

_WIDTH = 110
_INDENT = "  "
_NO_BREAK_SPACE = "\N{NO-BREAK SPACE}"
_WORD = re.compile(r"[a-z]+(?=[ ,:]|$)")
_QUOTED = re.compile("`[^`]*`")
_SARIF_SCHEMA = "https://json.schemastore.org/sarif-2.1.0.json"
_NUMBERS = ("no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven", "twelve")
_DEAD = {
    "unsatisfiable-selector",
    "unsatisfiable-by-implicit-labels",
    "contradictory-ports",
    "contradictory-nets",
    "contradictory-protocol",
    "contradictory-ip-version",
    "cidr-covers-only-managed-endpoints",
    "shadowed",
    "covered-by-deny",
}
"""Rule ids of dead rules, which are reported under a "can never match" headline."""


@dataclass(frozen=True)
class Palette:
    """ANSI escape sequences; all empty for plain output."""

    error: str = ""
    warning: str = ""
    note: str = ""
    bold: str = ""
    dim: str = ""
    reset: str = ""

    def for_level(self, level: LintLevel) -> str:
        """Return the colour of a severity."""
        return {LintLevel.ERROR: self.error, LintLevel.WARNING: self.warning, LintLevel.NOTE: self.note}[level]


PLAIN = Palette()
COLOURED = Palette("\x1b[31;1m", "\x1b[33;1m", "\x1b[36m", "\x1b[1m", "\x1b[2m", "\x1b[0m")


def as_text(result: LintResult, palette: Palette = PLAIN) -> str:
    """Format findings as text, grouped by file, object and cause."""
    lines: list[str] = []
    by_object = grouped(((finding.file, finding.object), finding) for finding in result.findings)
    for (file, title), group in by_object.items():
        if lines:
            lines.append("")
        lines.append(f"{palette.bold}{file}{palette.reset}{f': {title}' if title else ''}")
        for same_cause in _group_by_cause(group):
            lines += ["", *_format_group(same_cause, palette)]
    if lines:
        lines.append("")
    ignored = f"; {pluralize(result.ignored, 'finding')} ignored" if result.ignored else ""
    return "\n".join([*lines, _summary(result) + ignored, ""])


def as_json(result: LintResult) -> str:
    """Format findings as JSON, with counts per severity."""
    return json.dumps(
        {
            "findings": list(map(asdict, result.findings)),
            "objects": result.objects,
            "others": result.skipped,
            "ignored": result.ignored,
            **{f"{level.value}s": result.count(level) for level in LintLevel},
        },
        indent=2,
    )


def as_sarif(result: LintResult) -> str:
    """Format findings as a SARIF 2.1.0 log."""
    used = sorted({finding.check for finding in result.findings})
    results = [
        {
            "ruleId": finding.check,
            "ruleIndex": used.index(finding.check),
            "level": finding.level.value,
            "message": {"text": _one_line(finding)},
            "locations": [
                {
                    "physicalLocation": {
                        "artifactLocation": {"uri": quote(finding.file)},
                        "region": {"startLine": finding.line},
                    },
                    "logicalLocations": [
                        {"fullyQualifiedName": " ".join(filter(None, [finding.object, finding.location]))}
                    ],
                }
            ],
        }
        for finding in result.findings
    ]
    rules = [
        {
            "id": check,
            "shortDescription": {"text": CHECKS[check][1]},
            "defaultConfiguration": {"level": CHECKS[check][0].value},
        }
        for check in used
    ]
    driver = {"name": "meshproof policy lint", "rules": rules}
    runs = [{"tool": {"driver": driver}, "results": results, "columnKind": "unicodeCodePoints"}]
    return json.dumps({"$schema": _SARIF_SCHEMA, "version": "2.1.0", "runs": runs}, indent=2)


def _group_by_cause(group: Iterable[LintFinding]) -> list[list[LintFinding]]:
    """Group findings by cause, sorted by severity and line."""
    causes = grouped(((finding.check, finding.message, finding.remedy), finding) for finding in group)
    return sorted(
        causes.values(), key=lambda same_cause: (list(LintLevel).index(same_cause[0].level), same_cause[0].line)
    )


def _format_group(findings: list[LintFinding], palette: Palette) -> Iterator[str]:
    first = findings[0]
    location = f"line{'' if len(findings) == 1 else 's'} {format_list([finding.line for finding in findings], limit=8)}"
    headline, *sentences = _sentences(first, _format_rules(findings))
    colour = palette.for_level(first.level)
    yield f"{_INDENT}{colour}{first.level.value}{palette.reset} {palette.dim}{location}{palette.reset}"
    yield from (f"{_INDENT * 2}{palette.bold}{line}{palette.reset}" for line in wrap(headline, _WIDTH))
    for sentence in sentences:
        protected = _QUOTED.sub(lambda match: match[0].replace(" ", _NO_BREAK_SPACE), sentence)
        lines = wrap(
            protected, _WIDTH, initial_indent=_INDENT * 2, subsequent_indent=_INDENT * 2, break_on_hyphens=False
        )
        yield from (line.replace(_NO_BREAK_SPACE, " ") for line in lines)


def _sentences(finding: LintFinding, rules: str) -> list[str]:
    """Return a finding's headline and detail sentences. `rules` names the rules in a "can never match" headline."""
    if finding.check in _DEAD and finding.rule:
        headline, details = f"{rules} can never match", [finding.message, finding.detail, finding.remedy]
    else:
        headline, details = _capitalize(finding.message), [finding.detail, finding.remedy]
    return [headline, *(f"{_capitalize(text)}{'' if text.endswith('.') else '.'}" for text in details if text)]


def _format_rules(findings: list[LintFinding]) -> str:
    """Format rule locations as "Four rules (ingress 1 and 2, egress 1 and 2)"."""
    by_section = grouped(finding.rule for finding in findings if finding.rule)
    if len(findings) == 1:
        return _capitalize(findings[0].location)
    locations = ", ".join(f"{section} {format_list(numbers, limit=8)}" for section, numbers in by_section.items())
    amount = _NUMBERS[len(findings)] if len(findings) < len(_NUMBERS) else str(len(findings))
    return f"{amount.capitalize()} rules ({locations})"


def _one_line(finding: LintFinding) -> str:
    headline, *sentences = _sentences(finding, _format_rules([finding]))
    return " ".join([f"{headline}.", *sentences])


def _capitalize(text: str) -> str:
    """Capitalize a sentence unless it starts with an identifier."""
    return text[:1].upper() + text[1:] if _WORD.match(text) else text


def _summary(result: LintResult) -> str:
    if not result.objects and not result.findings:
        skipped = f"{pluralize(result.skipped, 'object')} of other kinds" if result.skipped else "no objects"
        return f"no network policy found: {skipped}"
    if not result.findings:
        return f"{pluralize(result.objects, 'object')}, no findings"
    counts = [pluralize(result.count(level), level.value) for level in LintLevel if result.count(level)]
    return format_list(counts) + (f" in {pluralize(result.objects, 'object')}" if result.objects else "")
