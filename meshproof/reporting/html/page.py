"""Render compliance.html. Each figure on its first screen is marked by the verdict of its requirements."""

import re
from base64 import b64encode
from collections.abc import Sequence
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape

from meshproof.model.facts import Enforcement, Federation, Mtu, PathPerformance, ReachabilityMatrix, Routing, Tls
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import Plan
from meshproof.model.verdict import Outcome, worst_outcome
from meshproof.reporting.html.matrices import (
    Cell,
    Status,
    build_links,
    build_matrices,
    format_milliseconds,
    place_regions,
)
from meshproof.reporting.html.outages import FAILOVER, OutageRow, outage_rows
from meshproof.reporting.html.policy import access_rows, database_ports
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import Compliance, RequirementEntry, format_counts
from meshproof.reporting.status import header_fields

TEMPLATES = Path(__file__).parents[1] / "templates/html"

MAX_TEXT = 700
"""Characters of one value from a cluster. compliance.json has the complete text."""

EVALUATED_BY = {
    "rto": FAILOVER,
    "survival": ("DB-SURV-012",),
    "ports": ("NET-POL-011", "NET-POL-007"),
    "latency": ("NET-POD-017", "NET-POD-012"),
    "expiry": ("SEC-TLS-012",),
    "mtu": ("NET-MTU-002",),
}
"""The requirements behind each figure and matrix."""

_STATUSES: dict[Outcome, Status] = {Outcome.MET: "ok", Outcome.VIOLATED: "failed", Outcome.INCONCLUSIVE: "unknown"}


def render_html(run: FinishedRun) -> str:
    """Return the page. Every value is escaped, and its Content Security Policy forbids all requests."""
    script = (TEMPLATES / "page.js").read_text(encoding="utf-8")
    template = _environment().get_template("page.html.j2")
    return template.render(
        **dict(run.compliance),
        **_measurements(run),
        compliance=run.compliance,
        trace_figures=[_embed(run, each.files[0].path) for each in run.compliance.traces],
        header=header_fields(run.compliance),
        by_id={row.id: row for row in run.compliance.requirements},
        Outcome=Outcome,
        style=(TEMPLATES / "page.css").read_text(encoding="utf-8"),
        script=script,
        script_hash=b64encode(sha256(script.encode()).digest()).decode(),
    )


def _embed(run: FinishedRun, name: str) -> str:
    """Return a file in base64; "" if it is missing, or outside the run folder."""
    path = (run.folder / name).resolve()
    return b64encode(path.read_bytes()).decode() if path.is_file() and path.is_relative_to(run.folder.resolve()) else ""


def _measurements(run: FinishedRun) -> dict[str, Any]:
    if run.fleet is None:
        return dict.fromkeys(("matrices", "links", "access", "figures", "outage_rows"), ())
    plan = run.fleet.plan
    probes, performance = run.facts("reachability", ReachabilityMatrix), run.facts("performance", PathPerformance)
    matrices = build_matrices(plan, probes, performance, run.facts("mtu", Mtu))
    evaluated = {name: deciding_requirement(run.compliance, name) for name in EVALUATED_BY}
    matrices |= {
        name: each.agreeing_with(row.verdict) for name, each in matrices.items() if (row := evaluated.get(name))
    }
    enforcement, outages = run.facts("enforcement", Enforcement), outage_rows(run)
    return {
        "evaluated": evaluated,
        "outage_rows": outages,
        "figures": key_figures(run, plan, outages),
        "plan": plan,
        "positions": place_regions(plan),
        "matrices": matrices,
        "links": build_links(plan, matrices, run.facts("routing", Routing), run.facts("federation", Federation)),
        "access": access_rows(plan.policy, enforcement) if plan.policy and enforcement else (),
    }


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=FileSystemLoader(TEMPLATES),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        optimized=False,  # constant folding costs more than it saves in a single rendering
    )
    environment.filters |= {"prose": _prose, "listing": format_list, "plural": pluralize, "counts": format_counts}
    return environment


def _prose(text: str, limit: int | None = MAX_TEXT) -> Markup:
    """Shorten text unless `limit` is None, escape it, and mark up its `code spans`."""
    escaped = str(escape(text if limit is None or len(text) <= limit else f"{text[:limit]}…"))
    return Markup(re.sub(r"`([^`]+)`", r"<code>\1</code>", escaped))  # noqa: S704 - escaped above


def deciding_requirement(compliance: Compliance, figure: str) -> RequirementEntry | None:
    """Return the requirement of `EVALUATED_BY` that has the worst verdict."""
    rows = [row for row in compliance.requirements if row.id in EVALUATED_BY.get(figure, ())]
    return next((row for row in rows if row.verdict is worst_outcome(each.verdict for each in rows)), None)


def key_figures(run: FinishedRun, plan: Plan, outages: Sequence[OutageRow]) -> list[tuple[str, str, Cell]]:
    """Return the label, the link target and the value of each figure."""
    rto, row = _worst([each.rto for each in outages if each.rto]), deciding_requirement(run.compliance, "rto")
    if row and row.verdict in (Outcome.VIOLATED, Outcome.INCONCLUSIVE) and rto.status != "failed":
        rto = Cell(_STATUSES[row.verdict], rto.text, f"{row.verdict.value}: {row.reason}")
    figures = [("Worst RTO", "outages", rto), ("RPO", "outages", _worst([each.rpo for each in outages]))]
    for label, name, (text, detail) in (
        ("Predicted to survive a region loss", "survival", _survival(run.compliance)),
        ("Open ports of the database pods", "ports", _ports(plan, run.facts("enforcement", Enforcement))),
        ("Highest median RTT", "latency", _rtt(plan, run.facts("performance", PathPerformance))),
        ("First expiry of a database certificate", "expiry", _expiry(run.facts("tls", Tls))),
    ):
        if row := deciding_requirement(run.compliance, name):
            status = _STATUSES.get(row.verdict, "neutral") if text or row.verdict is not Outcome.MET else "neutral"
            detail = detail if row.verdict is Outcome.MET else f"{row.verdict.value.replace('-', ' ')}: {row.reason}"
            figures.append((label, row.id, Cell(status, text or "not measured", detail)))
    return figures


def _worst(cells: Sequence[Cell]) -> Cell:
    """`cells` are in descending order of RTO."""
    if not cells:
        return Cell("neutral", "not measured", "no outage was recorded")
    cell = min(cells, key=lambda each: (each.status != "failed", each.status != "unknown"))
    return Cell(cell.status, cell.text, "; ".join(filter(None, (cell.detail, pluralize(len(cells), "outage")))))


def _survival(compliance: Compliance) -> tuple[str, str]:
    names = dict.fromkeys(each.database for each in compliance.survival)
    others = dict.fromkeys(each.database for each in compliance.survival if not each.survives)
    if not names:
        return "", ""
    detail = f"not required of {format_list(others)}" if others else format_list(names)
    return f"{len(names) - len(others)} of {pluralize(len(names), 'database')}", detail


def _ports(plan: Plan, enforcement: Enforcement | None) -> tuple[str, str]:
    ports, peers = database_ports(plan.policy, enforcement) if plan.policy and enforcement else ("", [])
    return (ports, f"of those probed; from {format_list(peers)}") if peers else ("", "")


def _rtt(plan: Plan, performance: PathPerformance | None) -> tuple[str, str]:
    pairs = performance.pairs if performance else ()
    if not (rtts := [(each.pod_rtt, each.source_region, each.target_region) for each in pairs if each.pod_rtt]):
        return "", ""
    rtt, source, target = max(rtts)
    budget = plan.budgets.rtt.total_seconds() * 1000
    return f"{format_milliseconds(rtt)} ms", f"{source} → {target}; p99 budget {budget:g} ms"


def _expiry(tls: Tls | None) -> tuple[str, str]:
    if not (tls and (expiry := tls.first_expiry)):
        return "", ""
    return f"{expiry:%Y-%m-%d}", f"{pluralize((expiry - tls.at).days, 'day')} after the run"
