"""The timeline of an outage: what clients got, what the network let through, what the database said of itself."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import pairwise
from textwrap import wrap
from typing import TypeAlias

from analysis.core.fleet import OutageMode
from analysis.core.formatting import listed
from analysis.core.plan import Plan
from analysis.facts import Event, Moment, NodeSight, Outage
from analysis.history.operation import Operation, Result
from analysis.survival.availability import Work, service
from analysis.survival.downtime import timetable
from analysis.survival.network import Fact, Got, looks
from reporting.figures.canvas import FAINT, RIGHT, TEXT, WIDTH, Canvas

OK, FAILED, UNKNOWN = "#009e73", "#e69f00", "#d55e00"
WELL, SOME, NONE, LEADS = "#8fd3bd", "#f3cf87", "#d55e00", "#0072b2"
AWAY, RETURN = "#efefef", "#f8f8f8"
"""Colours that most kinds of colour-blindness tell apart."""

DECLINED = "#66c9a4"
COLOURS = {"acknowledged": OK, "declined": DECLINED, "failed": FAILED, "unknown": UNKNOWN}
"""What came of operations, in the words of the figure; what the database declines, it has served."""

BIN_S = 0.25
NAME_ROWS = 3
LINE = 190
"""Characters of a remark that fit beside each other."""

BARS, STRIP = 34.0, 9.0
"""Heights of a lane of operations, and of one that shows a state (pixels)."""

WORDS = {
    OutageMode.PODS: "the database pods of {} were killed, and kept from coming back",
    OutageMode.ISOLATION: "{} was cut off from the other regions",
    OutageMode.POWER: "{} lost all power: links first, then every process",
    OutageMode.ONE_WAY: "what {} sent to the other regions was lost",
    OutageMode.HANG: "the database processes of {} stood still",
    OutageMode.CONTROL_PLANE: "the Kubernetes control plane of {} stopped",
    OutageMode.ROUTING: "the mesh's routing control of {} restarted",
    OutageMode.POD_EACH: "a database pod of each of {} was killed, all at once",
    OutageMode.SHUTDOWN: "a database pod of {} was told to end",
}

GOT = {Got.ALL: WELL, Got.SOME: SOME, Got.NOTHING: NONE}
NETWORK = {
    Fact.PATHS: "new TCP connections between probes",
    Fact.ROUTES: "to the other regions' blocks, in the data path of a node",
    Fact.NAMES: "of each region's database pods, as DNS tells them",
}

SHOWN = {
    Moment.BEGUN: "begun",
    Moment.EFFECTIVE: "has its effect",
    Moment.HEALING: "healing",
    Moment.REST: "the rest returns",
    Moment.WHOLE: "whole again",
    Moment.ENDED: "clients end",
}

Change: TypeAlias = tuple[float, str, str]
"""When a state began, its colour, and what it was in words."""


def draw(plan: Plan, outage: Outage) -> str:
    """The figure, as SVG. Seconds are counted from the first harmful command."""
    zero = outage.at(Moment.BEGUN) or outage.origin
    begins = [operation.invoked for operation in outage.operations] or [outage.origin]
    ends = [event.at for event in outage.events] + [operation.completed for operation in outage.operations]
    canvas = Canvas(min(begins) - zero, max(ends, default=zero + 1) - zero)
    _title(canvas, outage)
    top = canvas.y
    _operations(canvas, plan, outage, zero)
    _network(canvas, outage, zero)
    _pods(canvas, outage, zero)
    _moments(canvas, outage.events, zero, top)
    canvas.y += 8
    canvas.axis()
    _legend(canvas)
    _remarks(canvas, outage.remarks)
    return canvas.svg(f"Timeline of the outage {outage.name}")


def _title(canvas: Canvas, outage: Outage) -> None:
    what = WORDS[outage.mode].format(listed(outage.regions))
    primary = f"writes were decided in {outage.primary or 'a region that is not known'}"
    canvas.label(f"{outage.name}: {what}", 12, 26, size=16, bold=True)
    canvas.label(
        f"{outage.engine} {outage.version}; before, {primary}; {outage.seconds:.1f} s in all", 12, 44, colour=FAINT
    )
    canvas.y = 62 + 12 * NAME_ROWS  # the names of moments stand above


def _operations(canvas: Canvas, plan: Plan, outage: Outage, zero: float) -> None:
    """Bars of operations for each region, and below them the longest times without success."""
    canvas.heading("SQL", f"operations per {BIN_S:g} s by the region of their client; longest time without success")
    lanes: defaultdict[str, defaultdict[int, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    for operation in outage.operations:
        lanes[operation.region][int((operation.completed - zero) // BIN_S)][_outcome(operation)] += 1
    most = max((found.total() for lane in lanes.values() for found in lane.values()), default=1)
    rows = {(row.region, row.work): row for row in timetable(plan, outage)}
    for region in (region.name for region in plan.regions):
        base = canvas.y + BARS
        canvas.name(region, base - 12)
        if region in outage.regions:
            canvas.name(outage.mode.value, base + 1, colour=UNKNOWN)
        for number, found in lanes[region].items():
            _bar(canvas, number, found, base, BARS / most)
        canvas.rule(base)
        canvas.y = base + 2
        for work in Work:
            row, seen = rows.get((region, work)), service(outage, region, work)
            if row and seen:
                canvas.y += 12
                told = f"{work.value} {row.gap:.2f} s" + ("" if row.served else ", no end before the healing")
                told += "" if row.budget is None else f" (budget {row.budget:g} s)"
                canvas.bracket(seen.since - zero, seen.until - zero, canvas.y, TEXT if row.kept else UNKNOWN, told)
        canvas.y += 12


def _outcome(operation: Operation) -> str:
    if operation.declined:
        return "declined"
    return {Result.OK: "acknowledged", Result.FAILED: "failed", Result.UNKNOWN: "unknown"}[operation.result]


def _bar(canvas: Canvas, number: int, found: Counter[str], base: float, height: float) -> None:
    """The operations that ended in one bin, successes lowest."""
    tip = f"{number * BIN_S:+.2f} s: " + ", ".join(f"{found[outcome]} {outcome}" for outcome in COLOURS)
    for outcome, colour in COLOURS.items():
        if found[outcome]:
            base -= height * found[outcome]
            canvas.span(number * BIN_S, (number + 0.9) * BIN_S, base, height * found[outcome], colour, tip)


def _network(canvas: Canvas, outage: Outage, zero: float) -> None:
    """What regions got of each other: connections, routes, names."""
    lanes: defaultdict[Fact, defaultdict[str, list[Change]]] = defaultdict(lambda: defaultdict(list))
    for look in looks(outage):
        lanes[look.fact][f"{look.region} → {look.remote}"].append((look.at - zero, GOT[look.got], look.told))
    for fact, remark in NETWORK.items():
        _strips(canvas, fact.value.capitalize(), remark, dict(sorted(lanes[fact].items())))


def _pods(canvas: Canvas, outage: Outage, zero: float) -> None:
    """What the database's pods said of themselves."""
    lanes: defaultdict[str, list[Change]] = defaultdict(list)
    for sight in sorted(outage.sights, key=lambda sight: (sight.region, sight.pod, sight.at)):
        lanes[sight.pod if sight.region in sight.pod else f"{sight.region}/{sight.pod}"].append(_seen(sight, zero))
    _strips(canvas, "Pods", "what they answer when they are asked whether they are ready", lanes)


def _seen(sight: NodeSight, zero: float) -> Change:
    if not sight.ready:
        told = "no answer" if sight.ready is None else "not ready"
        return sight.at - zero, NONE, f"{told}, {sight.role}" if sight.role else told
    return sight.at - zero, LEADS if sight.role == "primary" else WELL, f"ready, {sight.role or 'role not told'}"


def _strips(canvas: Canvas, heading: str, remark: str, lanes: dict[str, list[Change]]) -> None:
    """A strip for each lane, in the colour of the state that it was seen in last."""
    if not lanes:
        return
    canvas.heading(heading, remark)
    for name, changes in lanes.items():
        canvas.name(name, canvas.y + STRIP - 1)
        changes.sort()
        ends = [*(later[0] for _, later in pairwise(changes)), canvas.last]
        since, colour, told = changes[0]
        for change, until in zip(changes, ends, strict=True):
            if change[1:] != (colour, told):
                canvas.span(since, change[0], canvas.y, STRIP, colour, f"{since:+.2f} s: {told}")
                since, colour, told = change
            if until == canvas.last:
                canvas.span(since, until, canvas.y, STRIP, colour, f"{since:+.2f} s: {told}")
        canvas.y += STRIP + 4


def _moments(canvas: Canvas, events: Sequence[Event], zero: float, top: float) -> None:
    """Lines through all lanes, with names above; the time without the region is shaded."""
    at = {event.moment: event.at - zero for event in events}
    mark = canvas.mark()
    height = canvas.y - top
    healing = at.get(Moment.HEALING, canvas.last)
    canvas.span(at.get(Moment.BEGUN, 0.0), healing, top, height, AWAY)
    canvas.span(healing, at.get(Moment.WHOLE, canvas.last), top, height, RETURN)
    canvas.behind(mark)
    taken = [0.0] * NAME_ROWS  # up to where the names in each row reach
    for moment, name in SHOWN.items():
        if moment not in at:
            continue
        canvas.vertical(at[moment], top, canvas.y, FAINT, dashes="3 3")
        text = f"{name} {at[moment]:.1f} s" if at[moment] else name
        width = 5.8 * len(text)
        x = min(canvas.x(at[moment]), WIDTH - RIGHT - width)
        row = next((row for row, end in enumerate(taken) if end <= x), NAME_ROWS - 1)
        canvas.label(text, x, top - 4 - 12 * row, size=10.5)
        taken[row] = x + width + 6


def _remarks(canvas: Canvas, remarks: Sequence[str]) -> None:
    for line in (line for remark in remarks for line in wrap(remark, LINE)):
        canvas.y += 14
        canvas.label(line, 60, canvas.y)
    canvas.y += 14 if remarks else 0


def _legend(canvas: Canvas) -> None:
    x, y = 60.0, canvas.y + 8
    for colour, text in (
        (OK, "acknowledged"),
        (DECLINED, "declined"),
        (FAILED, "failed, certainly without effect"),
        (UNKNOWN, "fate unknown"),
        (WELL, "all there, ready"),
        (LEADS, "ready, primary"),
        (SOME, "some routes, no address"),
        (NONE, "nothing there, not ready"),
    ):
        canvas.swatch(x, y, colour)
        canvas.label(text, x + 14, y + 9, size=10.5)
        x += 28 + 5.7 * len(text)
    canvas.y += 28
