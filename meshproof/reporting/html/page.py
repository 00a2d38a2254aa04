"""Render compliance.html."""

import re
from base64 import b64encode
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape

from meshproof.model.facts import Enforcement, Federation, Mtu, PathPerformance, ReachabilityMatrix, Routing
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.verdict import Outcome
from meshproof.reporting.header import header_fields
from meshproof.reporting.html.key_figures import EVALUATED_BY, deciding_requirement, key_figures
from meshproof.reporting.html.matrices import build_matrices
from meshproof.reporting.html.outages import outage_rows
from meshproof.reporting.html.policy import access_rows
from meshproof.reporting.html.topology import build_links, place_regions
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.model import format_counts

TEMPLATES = Path(__file__).parents[1] / "templates/html"

MAX_TEXT = 700
"""Characters of one value from a cluster. compliance.json has the complete text."""


def render_html(run: FinishedRun) -> str:
    """Return the page. Every value is escaped, and its Content Security Policy forbids all requests."""
    script = (TEMPLATES / "page.js").read_text(encoding="utf-8")
    template = _environment().get_template("page.html.j2")
    return template.render(
        **dict(run.compliance),
        **_measurements(run),
        compliance=run.compliance,
        header=header_fields(run.compliance),
        by_id={row.id: row for row in run.compliance.requirements},
        Outcome=Outcome,
        style=(TEMPLATES / "page.css").read_text(encoding="utf-8"),
        script=script,
        script_hash=b64encode(sha256(script.encode()).digest()).decode(),
    )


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


def _prose(text: str, limit: int = MAX_TEXT) -> Markup:
    """Shorten and escape text, and mark up its `code spans`."""
    escaped = str(escape(text if len(text) <= limit else f"{text[:limit]}…"))
    return Markup(re.sub(r"`([^`]+)`", r"<code>\1</code>", escaped))  # noqa: S704 - escaped above
