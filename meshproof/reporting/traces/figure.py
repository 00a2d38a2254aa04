"""Draw a trace as SVG: a box for each hop, and an arrow for each capture point."""

from collections.abc import Iterator
from html import escape
from textwrap import wrap

from meshproof.analysis.trace import FIRST_REPLY, ROUND_TRIP, Hop, PointResult, TraceResult, place_of
from meshproof.model.facts.trace import Trace
from meshproof.model.formatting import escape_controls
from meshproof.reporting.traces.text import format_count, name_hop, name_places

BOX, GAP, HEIGHT = 140, 96, 104
TEXT, MUTED, OK, FAILED = "#1c2329", "#59636e", "#0b5f9b", "#a63500"


def draw_trace(trace: Trace, result: TraceResult) -> str:
    """Return a packet trace as an SVG document. Requests run to the right, and replies below them to the left."""
    shapes: list[str] = []
    for column, hop in enumerate(result.hops):
        shapes += _box(result, hop, column * (BOX + GAP))
    for point in result.points:
        is_request = point.number < FIRST_REPLY
        right = ROUND_TRIP[point.number + 1] if is_request else ROUND_TRIP[point.number]
        shapes += _arrow(trace, point, result.hops.index(right) * (BOX + GAP) - GAP)
    if not result.points:
        shapes += (_link(column * (BOX + GAP) - GAP) for column in range(1, len(result.hops)))
    width = len(Hop) * (BOX + GAP) - GAP + 2
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="-1 -1 {width} {HEIGHT + 2}" font-family="sans-serif" '
        f'font-size="11" text-anchor="middle" style="background:#fff">{"".join(shapes)}</svg>\n'
    )


def _box(result: TraceResult, hop: Hop, left: int) -> Iterator[str]:
    loss = result.loss if result.loss and hop in result.loss.hops else None
    fill, stroke = ("#fbe6dc", FAILED) if loss else ("#f4f6f8", MUTED)
    middle = left + BOX // 2
    yield f'<rect x="{left}" width="{BOX}" height="{HEIGHT}" rx="3" fill="{fill}" stroke="{stroke}"/>'
    name = name_places(result.flow, loss)[0] if loss and loss.transit_node else name_hop(result.flow, hop)
    if place_of(result.flow, hop):
        yield _text(middle, 16, hop.value.replace("-", " "), MUTED)
    for row, line in enumerate(wrap(name.replace("/", "/ "), 20, max_lines=3, placeholder="…")):
        yield _text(middle, 35 + 13 * row, line.replace("/ ", "/"), TEXT)
    if any(hop in change.hops for change in result.changes):
        yield _text(middle, HEIGHT - 25, "headers changed", MUTED)
    if loss:
        mark = "? possibly" if len(loss.hops) > 1 else "✕"
        yield _text(middle, HEIGHT - 10, f"{mark} {loss.kind.value}", FAILED)


def _arrow(trace: Trace, point: PointResult, left: int) -> Iterator[str]:
    reply = point.number >= FIRST_REPLY
    colour = OK if point.packets else MUTED
    if reply:
        start, end, y, head = left + GAP - 4, left + 4, 76, 7
    else:
        start, end, y, head = left + 4, left + GAP - 4, 28, -7
    style = 'stroke-width="2"' if point.packets else 'stroke-dasharray="2 4"'
    yield f'<path d="M{start} {y}H{end + head}" stroke="{colour}" {style}/>'
    yield f'<path d="M{end} {y}l{head} -4v8z" fill="{colour}"/>'
    yield _text(left + GAP // 2, y - 6, "reply" if reply else "request", MUTED)
    yield _text(left + GAP // 2, y + 15, format_count(trace, point), colour)


def _link(left: int) -> str:
    return f'<path d="M{left} {HEIGHT // 2}h{GAP}" stroke="{MUTED}" stroke-dasharray="2 4"/>'


def _text(x: int, y: int, text: str, colour: str) -> str:
    return f'<text x="{x}" y="{y}" fill="{colour}">{escape(escape_controls(text))}</text>'
