"""What a person is given of an outage: a figure, tables of what clients did and of the network, and its times."""

from __future__ import annotations

import csv
import io
from pathlib import Path
from typing import Any

from analysis.core.plan import Plan
from analysis.facts import Moment, Outage
from analysis.survival.downtime import timetable
from analysis.survival.network import lapses, looks
from storage.facts import read_outages
from storage.files import write_text
from storage.run_folder import Run

REPORTS = "survival"
"""Folder of a run: figures and tables of its outages."""

HEADER = (
    *("number", "client", "region", "act", "key", "value"),
    *("invoked_s", "completed_s", "result", "node", "code", "message"),
)
NETWORK_HEADER = ("at_s", "fact", "region", "remote", "got", "seen")
FILES = ("svg", "csv", "network.csv")
"""How the names of figure and tables end."""


def write_report(plan: Plan, outage: Outage, folder: Path) -> list[Path]:
    """The figure and the tables of an outage in that folder, drawn unless they are there."""
    from reporting.figures.outage_timeline import draw

    folder.mkdir(exist_ok=True)
    figure, table, network = files = _files(outage, folder)
    if not network.exists():
        write_text(figure, draw(plan, outage))
        write_text(table, as_csv(outage))
        write_text(network, network_as_csv(outage))
    return files


def _files(outage: Outage, folder: Path) -> list[Path]:
    return [folder / f"{outage.name}.{ending}" for ending in FILES]


def as_csv(outage: Outage) -> str:
    """Every operation in the order of invocation, final reads last; seconds since the first harmful command."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(HEADER)
    zero = outage.at(Moment.BEGUN) or outage.origin
    for each in (*outage.operations, *outage.finals, *outage.rereads):
        asked = " ".join(map(str, each.value or each.answer))
        times = f"{each.invoked - zero:.3f}", f"{each.completed - zero:.3f}"
        writer.writerow(
            (
                *(each.number, each.client, each.region, each.act.value, each.key, asked),
                *(*times, each.result.value, each.node, each.code, each.message),
            )
        )
    return text.getvalue()


def network_as_csv(outage: Outage) -> str:
    """Every look at paths, routes and names; seconds as in the table of operations."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(NETWORK_HEADER)
    zero = outage.at(Moment.BEGUN) or outage.origin
    for look in sorted(looks(outage), key=lambda look: look.at):
        writer.writerow((f"{look.at - zero:.3f}", look.fact.value, look.region, look.remote, look.got.value, look.told))
    return text.getvalue()


def outages_data(plan: Plan, run: Run) -> list[dict[str, Any]]:
    """All outages of a run for `compliance.json`, in the order in which they were made."""
    return [_outage_data(plan, outage, run.folder) for outage in read_outages(run.facts)]


def _outage_data(plan: Plan, outage: Outage, folder: Path) -> dict[str, Any]:
    rows = timetable(plan, outage)
    return {
        "name": outage.name,
        "mode": outage.mode.value,
        "lost": list(outage.regions),
        "primary": outage.primary or None,
        "database": f"{outage.engine} {outage.version}".strip(),
        "seconds": outage.seconds,
        "rejoined_s": next((_rounded(row.rejoined) for row in rows), None),
        "service": [
            {
                "region": row.region,
                "work": row.work.value,
                "rto_s": _rounded(row.gap),
                "budget_s": row.budget,
                "resumed": row.served,
                "kept": row.kept,
                "errors": row.errors,
            }
            for row in rows
        ],
        "network": [
            {
                "fact": lapse.fact.value,
                "region": lapse.region,
                "remote": lapse.remote,
                "lost_s": _rounded(lapse.since),
                "back_s": _rounded(lapse.until),
            }
            for lapse in lapses(outage)
        ],
        "files": [str(path.relative_to(folder)) for path in _files(outage, folder / REPORTS) if path.exists()],
    }


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 3)
