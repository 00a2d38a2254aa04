"""`meshproof history`: list the nights of an environment."""

import json
import shutil
import sys
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from datetime import UTC, date, datetime, time
from itertools import islice, takewhile
from pathlib import Path

import click

from meshproof.cli.output import json_option
from meshproof.judge.answers import Answer
from meshproof.model.formatting import escape_controls, format_list, on_one_line, pluralize
from meshproof.reporting.errors import ReportError
from meshproof.reporting.history import History, Night, list_environments
from meshproof.reporting.history.schedule import Gap, Schedule
lazy from meshproof.provision.environment.file import load_environment

_DEFAULT_RUNS = 30
_SCHEDULE_RUNS = 30
"""The schedule is inferred from at least this many runs, however few are listed."""

_DAY = click.DateTime(["%Y-%m-%d"])
_ANSWERS = {Answer.YES: "yes", Answer.NO: "NO", Answer.PARTLY: "part", Answer.NOT_TESTED: "-"}
_RESULTS = {"INCOMPLETE": "PASSED*"}
_MIN_NOTE = 40


@click.command()
@click.argument("environment", required=False, metavar="[FILE|ENVIRONMENT]")
@click.option("--reports", type=click.Path(path_type=Path), default="reports", help="Where the runs wrote reports.")
@click.option("--since", type=_DAY, metavar="YYYY-MM-DD", help="List the runs from this day, in UTC.")
@click.option("--until", type=_DAY, metavar="YYYY-MM-DD", help="List the runs up to this day.")
@click.option("--last", type=click.IntRange(1), metavar="N", help=f"List N runs; {_DEFAULT_RUNS} without --since.")
@click.option("--every", type=click.IntRange(1, 366), metavar="DAYS", help="Expect a run so often; inferred if unset.")
@json_option
def history(
    environment: str | None,
    *,
    reports: Path,
    since: datetime | None,
    until: datetime | None,
    last: int | None,
    every: int | None,
    as_json: bool,
) -> None:
    """List the runs of an environment, oldest first, and the nights without one.

    Name the environment or its file, unless the reports directory has only one.
    """
    first_day, last_day = since.date() if since else date.min, until.date() if until else date.max
    if first_day > last_day:
        raise click.UsageError("--since is after --until")
    store = History(reports, _choose(environment, reports))
    limit = last or (None if since else _DEFAULT_RUNS)
    nights = list(store.nights())
    schedule = Schedule.of(_schedule_sample(nights, first_day, last_day, limit), every)
    period = [night for night in nights if first_day <= night.start.date() <= last_day]
    shown = period[:limit][::-1]
    if len(shown) < len(period):
        first_day = schedule.night_of(shown[0].start)
    gaps = list(schedule.gaps(nights, first_day, min(last_day, schedule.last_due(datetime.now(UTC)))))
    if as_json:
        data = {
            "environment": store.environment,
            "schedule": asdict(schedule),
            "runs": [_as_data(night, schedule) for night in shown],
            "missing": list(map(asdict, gaps)),
            "skipped": {str(path): reason for path, reason in store.skipped.items()},
        }
        click.echo(json.dumps(data, indent=2, default=str))
        return
    lines = [*_table(shown, gaps, schedule), "", *_footer(store.environment, shown, len(period), gaps, schedule)]
    click.echo(escape_controls("\n".join(lines)))
    for path, reason in store.skipped.items():
        click.echo(f"skipped {path}: {reason}", err=True)


def _choose(given: str | None, reports: Path) -> str:
    known = list_environments(reports)
    if not known:
        raise ReportError(f"{reports} has no history; run `meshproof run FILE`, or set --reports")
    if given is None and len(known) == 1:
        return known[0]
    names = format_list(known, len(known))
    if given is None:
        raise ReportError(f"{reports} has the history of {names}; name one: meshproof history {known[0]}")
    is_file = given not in known and Path(given).is_file()
    name = load_environment(Path(given), kubeconfigs=False).name if is_file else given
    if name not in known:
        raise ReportError(f"{reports} has no history of {name}, only of {names}; check the name, or set --reports")
    return name


def _schedule_sample(nights: Sequence[Night], since: date, until: date, limit: int | None) -> list[Night]:
    """Return the runs of about the listed period, because the job may have had another schedule at other times."""
    earlier = [night for night in nights if night.start.date() <= until]
    period = list(islice(takewhile(lambda night: night.start.date() >= since, earlier), limit))
    return earlier[: max(len(period), _SCHEDULE_RUNS)]


def _as_data(night: Night, schedule: Schedule) -> dict[str, object]:
    derived = {"verdicts": night.verdicts, "proved_survival": night.proved_survival}
    return {"night": schedule.night_of(night.start)} | night.model_dump(mode="json", exclude={"requirements"}) | derived


def _table(nights: Sequence[Night], gaps: Sequence[Gap], schedule: Schedule) -> Iterator[str]:
    questions = list(dict.fromkeys(entry.question for night in nights for entry in night.answers))
    rows: list[tuple[datetime, list[str], str]] = []
    for night in nights:
        answers = {entry.question: entry.answer for entry in night.answers}
        cells = [f"{night.start:%Y-%m-%d %H:%M}", _RESULTS.get(night.result, night.result)]
        cells += (_ANSWERS[answers[question]] if question in answers else "" for question in questions)
        rows.append((night.start, [*cells, str(night.change_count) if night.compared_with else ""], _note(night)))
    for gap in gaps:
        note = f"{pluralize(gap.count, 'night')}, to {gap.last}" if gap.count > 1 else ""
        due = datetime.combine(gap.first, time(schedule.hour), UTC)
        rows.append((due, [str(gap.first), "MISSING", *("" for _ in questions), ""], note))
    if not rows:
        return
    header = ["Start (UTC)", "Result", *questions, "Changes"]
    table = [(header, "Note"), *((cells, note) for _, cells, note in sorted(rows, key=lambda row: row[0]))]
    widths = [max(map(len, column)) for column in zip(*(cells for cells, _ in table), strict=True)]
    columns = shutil.get_terminal_size().columns if sys.stdout.isatty() else sys.maxsize
    for cells, note in table:
        start = "  ".join(map(str.ljust, cells, widths, strict=True))
        room = max(columns - len(start) - 2, _MIN_NOTE)
        text = note if len(note) <= room else f"{note[: room - 1]}…"
        yield f"{start}  {text}".rstrip()


def _note(night: Night) -> str:
    parts = [_game_day(night)] if night.outages else []
    if night.filters:
        parts.append(f"only {' '.join(night.filters)}")
    if night.causes:
        parts.append(f"{night.causes[0].requirement}: {night.causes[0].observed}")
    elif night.problem:
        parts.append(night.problem)
    elif night.result == "UNFINISHED":
        parts.append("killed, or still running")
    elif night.result == "FAILED":
        parts.append(f"exit code {night.exit}")
    return on_one_line("; ".join(parts))


def _game_day(night: Night) -> str:
    if not night.proved_survival:
        return "GAME DAY: survival not proven"
    lost = sorted({region for outage in night.outages if outage.survived for region in outage.lost})
    return f"GAME DAY: {night.downtime_s:.1f} s of downtime without {' or '.join(lost)}"


def _footer(name: str, shown: Sequence[Night], total: int, gaps: Sequence[Gap], schedule: Schedule) -> Iterator[str]:
    passed, missing = sum(night.passed for night in shown), sum(gap.count for gap in gaps)
    yield f"{name}: {pluralize(len(shown), 'run')}, {passed} passed; {pluralize(missing, 'night')} missing."
    often = "every night" if schedule.every == 1 else f"every {schedule.every} nights"
    yield f"A night is the 24 hours around {schedule.hour:02}:30 UTC. A run is expected {often} (--every)."
    if any(night.result in _RESULTS for night in shown):
        yield "* Incomplete: some requirements were not verified."
    if total > len(shown):
        yield f"Not listed: {pluralize(total - len(shown), 'earlier run')} (--since, --last)."
