"""Terminal output: the summary of a run, and the failure message of a check."""

import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from meshproof.model.formatting import escape_controls, format_list, grouped, pluralize
from meshproof.model.verdict import Finding, Outcome, Verdict
from meshproof.reporting.gate import EXCLUSIONS_LINE, WAIVER_LINE
from meshproof.reporting.model import Answer, AnswerEntry, Compliance, RequirementEntry, RootCauseEntry, format_counts

# Limits for terminal output. compliance.json and the evidence files are complete.
SCREEN_ROWS = 20
SHOWN_ITEMS = 4
SHOWN_FINDINGS = 8

_INDENT = 14
_COLOURS = {"PASSED": "green", "INCOMPLETE": "yellow", "INTERRUPTED": "yellow", "FAILED": "red"}
_ANSWER_COLOURS = {Answer.YES: "green", Answer.NO: "red", Answer.PARTLY: "yellow", Answer.NOT_TESTED: "yellow"}
_ANSWER_LABELS = {answer: answer.label for answer in Answer}


class _Field(NamedTuple):
    """A label and its items.

    Attributes:
        rows: the limit for each item; 0 for commands and paths, which are neither wrapped nor shortened; None for
            advice, which is wrapped but never shortened.
        priority: fields that do not fit on the last screen are printed above it, the highest number first.
    """

    label: str
    items: Sequence[str]
    rows: int | None = 1
    priority: int = 0
    colour: str = "bold"


def format_summary(
    compliance: Compliance, report: str, rerun: str, width: int, markup: Callable[..., str]
) -> list[str]:
    """Return the lines that end a run: the answers, then the result.

    The result and all that follows fit in `SCREEN_ROWS`. Several causes would not, so they precede the result.

    Args:
        compliance: the results.
        report: the path of the HTML report, or why there is none.
        rerun: the command that repeats the failed checks, if any.
        width: of the terminal, in columns.
        markup: adds ANSI styles to a text, given as keyword arguments such as ``red=True``.
    """
    result = compliance.gate.result
    replay = compliance.run.replay_label and f"{compliance.run.replay_label}."
    no_failure = "no failure; " if result == "INCOMPLETE" and not compliance.gate.filters else ""
    origin, headline = (
        textwrap.wrap(escape_controls(text), width, max_lines=2, break_on_hyphens=False)
        for text in (replay, f"{result}: {no_failure}{compliance.gate.coverage}")
    )
    fields = [
        _Field("Gate", [_gate_note(compliance)]),
        *_diagnosis(compliance),
        *_traces(compliance),
        *_coverage(compliance),
        _Field("Left behind", compliance.run.left_behind or ["nothing"] * (result == "INTERRUPTED"), 0, 0, "yellow"),
        _Field("Rerun", [rerun] if rerun and not compliance.passed else [], 0, 2),
        _Field("Report", [report], 0),
    ]
    rendered = [list(_render(field, width)) for field in fields]
    free = SCREEN_ROWS - len(origin) - len(headline)
    above: list[str] = []
    for index in sorted(range(len(fields)), key=lambda index: fields[index].priority):
        free -= sum((_INDENT + len(text) - 1) // width + 1 for _, text in rendered[index])
        rendered[index] = [(markup(label, **{fields[index].colour: True}), text) for label, text in rendered[index]]
        if free < 0 and fields[index].priority:
            above += map("".join, rendered[index])
            rendered[index] = []
    for field in _several_causes(compliance):
        above += (markup(label, **{field.colour: True}) + text for label, text in _render(field, width))
    title = [markup(line, bold=True, **{_COLOURS[result]: True}) for line in headline]
    answers = list(format_answers(compliance.answers, width, markup)) if compliance.has_results else []
    lead = ["", *answers, *[""] * bool(above)] if answers else []
    return [*lead, *above, "", *origin, *title, *("".join(row) for rows in rendered for row in rows)]


def format_answers(
    answers: Sequence[AnswerEntry],
    width: int,
    markup: Callable[..., str],
    labels: Mapping[Answer, str] = _ANSWER_LABELS,
) -> Iterator[str]:
    """Yield the lines of the answers. One that exceeds `width` loses its details, and is then wrapped.

    Args:
        answers: in display order.
        width: of the terminal, in columns.
        markup: as for `format_summary`.
        labels: the words for each answer.
    """
    titles = max((len(each.title) for each in answers), default=0) + 2
    words = max((len(labels[each.answer]) for each in answers), default=0) + 2
    room = width - titles - words
    for each in answers:
        step = escape_controls(each.step)
        printable = each.model_copy(update={"figure": escape_controls(each.figure)})
        figure = printable.brief_figure(room - len(step and f"; {step}"))
        first, *rest = textwrap.wrap("; ".join(filter(None, (figure, step))), room, break_on_hyphens=False) or [""]
        word = markup(labels[each.answer].ljust(words if first else 0), **{_ANSWER_COLOURS[each.answer]: True})
        yield f"{markup(each.title.ljust(titles), bold=True)}{word}{first}"
        yield from (" " * (titles + words) + text for text in rest)


def _render(field: _Field, width: int) -> Iterator[tuple[str, str]]:
    """Yield the label column and the text of each row."""
    items, label = list(field.items), field.label
    if field.rows != 0 and items[SHOWN_ITEMS:]:
        items[SHOWN_ITEMS - 1 :] = [f"and {len(items) - SHOWN_ITEMS + 1} more"]
    wrapper = textwrap.TextWrapper(width - _INDENT, max_lines=field.rows, placeholder=" ...", break_on_hyphens=False)
    for item in map(escape_controls, items):  # findings quote logs and responses from the clusters
        for text in [item] if field.rows == 0 else wrapper.wrap(item):
            yield label.ljust(_INDENT), text
            label = ""


def _gate_note(compliance: Compliance) -> str:
    """Return what decided the exit code, if the result and the root cause do not say so."""
    gate, cause = compliance.gate, compliance.root_cause
    if gate.result == "FAILED" and gate.blocking and not (cause and cause.requirement in gate.blocking):
        return "" if compliance.run.problem else f"failed because of {format_list(gate.blocking)}"
    return ""


def _diagnosis(compliance: Compliance) -> Iterator[_Field]:
    yield _Field("Error", [compliance.run.problem or ""], 2, 0, "red")
    if bugs := compliance.run.bugs:
        yield _Field("Bug", [bugs[0] + (f" (and {len(bugs) - 1} more)" if bugs[1:] else "")], 2, 0, "red")
        yield _Field("  remedy", ["fix or report it; the traceback is in the report's run.log"])
    if not (cause := compliance.root_cause):
        return
    colour = "yellow" if compliance.passed else "red"
    if compliance.other_causes:
        text = f"{len(compliance.causes)}, listed above; start with {cause.requirement}"
        yield _Field("Causes", [text], 1, 0, colour)
    else:
        yield from _cause_fields(compliance, compliance.cause_label, cause)
    others = [f"{each.reason} ({_labelled_id(each)})" for each in compliance.unexplained(Outcome.VIOLATED)]
    yield _Field("Also violated", others, 2, 1, colour)
    contradictions = [f"{each.subject}: {each.control}, but {each.data}" for each in compliance.contradictions]
    yield _Field("Contradiction", contradictions, 2, 3, "red")


def _labelled_id(row: RequirementEntry) -> str:
    return f"{row.id}, an advisory" if row.advisory else row.id


def _cause_fields(compliance: Compliance, label: str, cause: RootCauseEntry) -> Iterator[_Field]:
    row, effects = compliance.requirement(cause.requirement), compliance.consequences(cause)
    yield _Field(label, [cause.observed], 3, 0, "yellow" if compliance.passed else "red")
    layer = f", layer {cause.layer.label}" if cause.layer else ""
    yield _Field("  violates", [f"{row.id}{layer}; {row.gate}"], 2)
    yield _Field("  risk", [row.risk], None, 1)
    if cause.setting or effects or not row.risk:  # a guess presumes a failure
        yield _Field(f"  {cause.text_label}", [cause.text], None, 1)
    # Unlike a command to confirm, another run is not read-only: it can inject an outage.
    if cause.confirm:
        yield _Field("  confirm", cause.confirm.splitlines(), 0, 1 if "\n" in cause.confirm else 0)
    elif row.repeat and not compliance.passed:
        yield _Field("  run again", [row.repeat], 0)
    yield _Field("  remedy", [cause.remedy], None, 1)
    if effects:
        areas = [area.name for area in compliance.areas if any(each.area == area.id for each in effects)]
        where = format_list(areas) if len(areas) <= 2 else f"{areas[0]} and {len(areas) - 1} other areas"
        yield _Field("  explains", [f"{format_counts(each.verdict for each in effects)}, in {where}"])


def _several_causes(compliance: Compliance) -> Iterator[_Field]:
    """Yield the causes in order, if there is more than one."""
    if not compliance.other_causes:
        return
    causes = list(compliance.causes.items())
    for heading, cause in causes[:SHOWN_ITEMS]:
        yield from _cause_fields(compliance, heading, cause)
    yield _Field("Other causes", [f"{each.observed} ({each.requirement})" for _, each in causes[SHOWN_ITEMS:]], 2)


def _traces(compliance: Compliance) -> Iterator[_Field]:
    """Flows that end alike share a line."""
    flows = grouped((each.summary, f"{each.flow.protocol.name} {each.flow.port}") for each in compliance.traces)
    yield _Field("Traced", [f"{', '.join(dict.fromkeys(ports))}: {text}" for text, ports in flows.items()], 3, 1)
    yield _Field("Not traced", compliance.untraced[:1], 2, 2)


def _coverage(compliance: Compliance) -> Iterator[_Field]:
    yield from _empty_selection(compliance)
    yield from _inconclusive(compliance)
    yield from _untested(compliance)
    flows = (row for row in compliance.requirements if row.area == "NET-FLOW" and row.remarks)
    yield _Field("Flows", [f"{row.verdict.value}: {', '.join(row.objects) or row.reason}" for row in flows], 2, 2)
    waivers = sorted(compliance.waivers, key=lambda waiver: waiver.status != "expired")
    yield _Field("Waivers", [WAIVER_LINE.format(**dict(waiver)) for waiver in waivers], 2, 2)
    if unneeded := compliance.gate.unneeded_exclusions:
        yield _Field("Warning", [EXCLUSIONS_LINE.format(format_list(unneeded))], 2, 2, "yellow")
    yield _Field("Changed", compliance.run.changes, 1, 3)
    if drift := compliance.drift:
        changes = (f"{each.subject}: {each.before} -> {each.after}" for each in drift.changes)
        yield _Field("Drift", [drift.summary, *changes], 1, 3)


def _empty_selection(compliance: Compliance) -> Iterator[_Field]:
    selected = [row for row in compliance.requirements if row.tests]
    if not compliance.run.problem and all(row.verdict is Outcome.NOT_APPLICABLE for row in selected):
        reasons = grouped((f"not applicable: {row.reason}", row.id) for row in selected)
        items = [_group(ids, reason) for reason, ids in reasons.items()]
        yield _Field("Error", items or ["no check matches the selection"], 2, 0, "red")


def _inconclusive(compliance: Compliance) -> Iterator[_Field]:
    rows = [row for row in compliance.unexplained(Outcome.INCONCLUSIVE) if row.reason != compliance.run.problem]
    reasons = grouped((row.reason, row.id) for row in rows if not row.unobserved)
    yield _Field("Inconclusive", [_group(ids, reason) for reason, ids in reasons.items()], None, 1, "yellow")
    if unobserved := [row for row in rows if row.unobserved]:
        first = _group([row.id for row in unobserved], unobserved[0].reason)
        remedy = "check the API servers, kubelets and runner; if they are slow, raise probes.request_timeout"
        yield _Field("Not observed", [first, remedy], 2, 1, "yellow")


def _untested(compliance: Compliance) -> Iterator[_Field]:
    hidden = [row.id for row in compliance.requirements if any(x.verdict is Outcome.NOT_COVERED for x in row.tests)]
    if compliance.passed and compliance.untested[SHOWN_ITEMS:]:  # as in a first run, where one step is enough
        count = pluralize(sum(len(ids) for _, ids in compliance.untested), "requirement")
        yield _Field("Not tested", [f"{count}; the report lists what each needs"], None, 2, "yellow")
        steps = [f"{each.title}: {each.step}" for each in compliance.answers if each.unmet]
        yield _Field("Next step", steps[:1], None)
    elif compliance.gate.result != "INTERRUPTED":
        blocking = not compliance.root_cause and any(
            ids[0] in compliance.gate.blocking and ids[0] not in hidden for _, ids in compliance.untested
        )
        yield _Field("Not tested", [_group(ids, why) for why, ids in compliance.untested], None, 2, "yellow")
        yield _Field("  remedy", ["enable them, or list them in scope.exclude"] * blocking, 1, 2)
    if hidden:
        text = _group(hidden, "violated or inconclusive outside the selected region or node")
        yield _Field("Elsewhere", [text], 1, 0, "yellow")


def _group(ids: Sequence[str], reason: str) -> str:
    return f"{' and '.join(ids) if len(ids) <= 2 else pluralize(len(ids), 'requirement')}: {reason}"


def format_verdict(
    requirement: str, verdict: Verdict, *, environment: str, evidence: Sequence[str], repeat: str
) -> str:
    """Format the failure message of a check.

    Args:
        requirement: the requirement id.
        verdict: the violated or inconclusive verdict.
        environment: the environment name.
        evidence: paths relative to the run folder.
        repeat: the command that reruns this check.
    """
    lines = [f"{requirement} {verdict.outcome.value} in {environment}"]
    lines += _labelled("expected", verdict.expected)
    lines += _labelled("observed", verdict.observed)
    lines += _findings(verdict.findings)
    setting = verdict.findings[0].setting if verdict.findings else None
    lines += _labelled("cause" if setting else "likely", verdict.cause)
    remedy = verdict.remedy or ""
    lines += _labelled("remedy", verdict.findings[0].remedy_or(remedy) if verdict.findings else remedy)
    lines += _labelled("evidence", ", ".join(evidence))
    lines += _labelled("repeat", repeat)
    return escape_controls("\n".join(lines))


def _labelled(label: str, text: str | None) -> list[str]:
    return [f"  {label:<8}  {text}"] if text else []


def _findings(findings: Sequence[Finding]) -> list[str]:
    if len(findings) < 2:  # "observed" already shows a single finding
        return []
    lines = [f"    {finding.subject}: expected {finding.expected}; observed {finding.observed}" for finding in findings]
    hidden = len(lines) - SHOWN_FINDINGS
    return lines if hidden <= 0 else [*lines[:SHOWN_FINDINGS], f"    and {hidden} more"]
