"""Draw an outage as an SVG timeline of SQL operations, network state and pod readiness."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import pairwise
from textwrap import wrap
from typing import TypeAlias

from analysis.core.fleet import OutageMode
from analysis.core.formatting import format_list
from analysis.core.plan import Plan
from analysis.facts import Milestone, Outage, OutageEvent, ReadinessSample
from analysis.history.operation import Operation, OperationResult
from analysis.survival.availability import AccessType, measure_availability
from analysis.survival.downtime import downtime_rows
from analysis.survival.network import NetworkSignal, SignalState, network_samples
from reporting.figures.canvas import FAINT, RIGHT, TEXT, WIDTH, Canvas

OK, FAILED, UNKNOWN = "#009e73", "#e69f00", "#d55e00"
UP, DEGRADED, DOWN, PRIMARY = "#8fd3bd", "#f3cf87", "#d55e00", "#0072b2"
FAULT_SHADE, RECOVERY_SHADE = "#efefef", "#f8f8f8"
"""Colours that remain distinct with the common forms of colour blindness."""

DECLINED = "#66c9a4"
COLOURS = {"acknowledged": OK, "declined": DECLINED, "failed": FAILED, "indeterminate": UNKNOWN}
"""Colours by operation result. Declined operations are green because the database was available."""

BIN_S = 0.25
LABEL_ROWS = 3
WRAP_WIDTH = 190
"""The wrap width of remarks (characters)."""

BAR_HEIGHT, STRIP_HEIGHT = 34.0, 9.0
"""The heights of an operation lane and a state lane (pixels)."""

TITLES = {
    OutageMode.PODS: "database pods in {} killed and kept down",
    OutageMode.ISOLATION: "{} partitioned from the other regions",
    OutageMode.POWER: "power loss in {}",
    OutageMode.ONE_WAY: "packets from {} to other regions dropped",
    OutageMode.HANG: "database processes in {} paused (SIGSTOP)",
    OutageMode.CONTROL_PLANE: "Kubernetes control plane of {} stopped",
    OutageMode.ROUTING: "routing control plane of {} restarted",
    OutageMode.POD_EACH: "one database pod killed in each of {}",
    OutageMode.SHUTDOWN: "graceful shutdown of a database pod in {}",
}

STATE_COLOURS = {SignalState.UP: UP, SignalState.DEGRADED: DEGRADED, SignalState.DOWN: DOWN}
CAPTIONS = {
    NetworkSignal.PATHS: "new TCP connections between probes",
    NetworkSignal.ROUTES: "to remote pod CIDRs, in the data plane of one node",
    NetworkSignal.NAMES: "DNS resolution of each region's database Service",
}

MILESTONE_LABELS = {
    Milestone.INJECTING: "injection",
    Milestone.EFFECTIVE: "in effect",
    Milestone.HEALING: "healing",
    Milestone.HEALING_REMAINDER: "healing remainder",
    Milestone.RECOVERED: "recovered",
    Milestone.ENDED: "workload stopped",
}

StateSample: TypeAlias = tuple[float, str, str]
"""(time, colour, description) of a sampled state."""


def draw_timeline(plan: Plan, outage: Outage) -> str:
    """Return the timeline as an SVG document. Times are seconds since fault injection."""
    origin = outage.at(Milestone.INJECTING) or outage.origin
    starts = [operation.invoked for operation in outage.operations] or [outage.origin]
    ends = [event.at for event in outage.events] + [operation.completed for operation in outage.operations]
    canvas = Canvas(min(starts) - origin, max(ends, default=origin + 1) - origin)
    _title(canvas, outage)
    top = canvas.y
    _operations(canvas, plan, outage, origin)
    _network(canvas, outage, origin)
    _pods(canvas, outage, origin)
    _milestones(canvas, outage.events, origin, top)
    canvas.y += 8
    canvas.axis()
    _legend(canvas)
    _remarks(canvas, outage.remarks)
    return canvas.svg(f"Timeline of the outage {outage.name}")


def _title(canvas: Canvas, outage: Outage) -> None:
    title = TITLES[outage.mode].format(format_list(outage.regions))
    primary = f"initial primary region: {outage.primary or 'unknown'}"
    canvas.label(f"{outage.name}: {title}", 12, 26, size=16, bold=True)
    canvas.label(f"{outage.engine} {outage.version}; {primary}; duration {outage.seconds:.1f} s", 12, 44, colour=FAINT)
    canvas.y = 62 + 12 * LABEL_ROWS  # space for the milestone labels


def _operations(canvas: Canvas, plan: Plan, outage: Outage, origin: float) -> None:
    """Draw each region's operation histogram, with its read and write downtime below."""
    canvas.heading("SQL", f"operations per {BIN_S:g} s by client region; brackets show the longest downtime")
    lanes: defaultdict[str, defaultdict[int, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    for operation in outage.operations:
        lanes[operation.region][int((operation.completed - origin) // BIN_S)][_outcome(operation)] += 1
    peak = max((counts.total() for lane in lanes.values() for counts in lane.values()), default=1)
    rows = {(row.region, row.work): row for row in downtime_rows(plan, outage)}
    for region in (region.name for region in plan.regions):
        base = canvas.y + BAR_HEIGHT
        canvas.lane_label(region, base - 12)
        if region in outage.regions:
            canvas.lane_label(outage.mode.value, base + 1, colour=UNKNOWN)
        for number, counts in lanes[region].items():
            _bar(canvas, number, counts, base, BAR_HEIGHT / peak)
        canvas.rule(base)
        canvas.y = base + 2
        for work in AccessType:
            row, availability = rows.get((region, work)), measure_availability(outage, region, work)
            if row and availability:
                canvas.y += 12
                text = f"{work.value} {row.downtime:.2f} s" + ("" if row.resumed else ", not resumed before healing")
                text += "" if row.budget is None else f" (budget {row.budget:g} s)"
                canvas.bracket(
                    availability.since - origin,
                    availability.until - origin,
                    canvas.y,
                    TEXT if row.within_budget else UNKNOWN,
                    text,
                )
        canvas.y += 12


def _outcome(operation: Operation) -> str:
    if operation.declined:
        return "declined"
    return {
        OperationResult.OK: "acknowledged",
        OperationResult.FAILED: "failed",
        OperationResult.UNKNOWN: "indeterminate",
    }[operation.result]


def _bar(canvas: Canvas, number: int, counts: Counter[str], base: float, height: float) -> None:
    """Draw the stacked bar of one histogram bin."""
    tip = f"{number * BIN_S:+.2f} s: " + ", ".join(f"{counts[outcome]} {outcome}" for outcome in COLOURS)
    for outcome, colour in COLOURS.items():
        if counts[outcome]:
            base -= height * counts[outcome]
            canvas.span(number * BIN_S, (number + 0.9) * BIN_S, base, height * counts[outcome], colour, tip)


def _network(canvas: Canvas, outage: Outage, origin: float) -> None:
    lanes: defaultdict[NetworkSignal, defaultdict[str, list[StateSample]]] = defaultdict(lambda: defaultdict(list))
    for sample in network_samples(outage):
        lanes[sample.fact][f"{sample.region} → {sample.remote}"].append(
            (sample.at - origin, STATE_COLOURS[sample.state], sample.detail)
        )
    for fact, remark in CAPTIONS.items():
        _strips(canvas, fact.value.capitalize(), remark, dict(sorted(lanes[fact].items())))


def _pods(canvas: Canvas, outage: Outage, origin: float) -> None:
    lanes: defaultdict[str, list[StateSample]] = defaultdict(list)
    for sample in sorted(outage.readiness, key=lambda sample: (sample.region, sample.pod, sample.at)):
        lanes[sample.pod if sample.region in sample.pod else f"{sample.region}/{sample.pod}"].append(
            _readiness_state(sample, origin)
        )
    _strips(canvas, "Pods", "readiness of the database pods", lanes)


def _readiness_state(sample: ReadinessSample, origin: float) -> StateSample:
    if not sample.ready:
        text = "no response" if sample.ready is None else "not ready"
        return sample.at - origin, DOWN, f"{text}, {sample.role}" if sample.role else text
    return sample.at - origin, PRIMARY if sample.role == "primary" else UP, f"ready, {sample.role or 'role unknown'}"


def _strips(canvas: Canvas, heading: str, remark: str, lanes: dict[str, list[StateSample]]) -> None:
    """Draw one strip per lane, coloured by the most recent sample."""
    if not lanes:
        return
    canvas.heading(heading, remark)
    for name, changes in lanes.items():
        canvas.lane_label(name, canvas.y + STRIP_HEIGHT - 1)
        changes.sort()
        ends = [*(later[0] for _, later in pairwise(changes)), canvas.last]
        since, colour, text = changes[0]
        for change, until in zip(changes, ends, strict=True):
            if change[1:] != (colour, text):
                canvas.span(since, change[0], canvas.y, STRIP_HEIGHT, colour, f"{since:+.2f} s: {text}")
                since, colour, text = change
            if until == canvas.last:
                canvas.span(since, until, canvas.y, STRIP_HEIGHT, colour, f"{since:+.2f} s: {text}")
        canvas.y += STRIP_HEIGHT + 4


def _milestones(canvas: Canvas, events: Sequence[OutageEvent], origin: float, top: float) -> None:
    """Draw the milestones, and shade the fault and recovery intervals."""
    at = {event.milestone: event.at - origin for event in events}
    mark = canvas.mark()
    height = canvas.y - top
    healing = at.get(Milestone.HEALING, canvas.last)
    canvas.span(at.get(Milestone.INJECTING, 0.0), healing, top, height, FAULT_SHADE)
    canvas.span(healing, at.get(Milestone.RECOVERED, canvas.last), top, height, RECOVERY_SHADE)
    canvas.send_to_back(mark)
    row_ends = [0.0] * LABEL_ROWS  # the right edge of the last label in each row
    for milestone, name in MILESTONE_LABELS.items():
        if milestone not in at:
            continue
        canvas.vertical(at[milestone], top, canvas.y, FAINT, dashes="3 3")
        text = f"{name} {at[milestone]:.1f} s" if at[milestone] else name
        width = 5.8 * len(text)
        x = min(canvas.x(at[milestone]), WIDTH - RIGHT - width)
        row = next((row for row, end in enumerate(row_ends) if end <= x), LABEL_ROWS - 1)
        canvas.label(text, x, top - 4 - 12 * row, size=10.5)
        row_ends[row] = x + width + 6


def _remarks(canvas: Canvas, remarks: Sequence[str]) -> None:
    for line in (line for remark in remarks for line in wrap(remark, WRAP_WIDTH)):
        canvas.y += 14
        canvas.label(line, 60, canvas.y)
    canvas.y += 14 if remarks else 0


def _legend(canvas: Canvas) -> None:
    x, y = 60.0, canvas.y + 8
    for colour, text in (
        (OK, "acknowledged"),
        (DECLINED, "declined"),
        (FAILED, "failed"),
        (UNKNOWN, "indeterminate"),
        (UP, "up, ready"),
        (PRIMARY, "ready, primary"),
        (DEGRADED, "routes missing, no A record"),
        (DOWN, "down, not ready"),
    ):
        canvas.swatch(x, y, colour)
        canvas.label(text, x + 14, y + 9, size=10.5)
        x += 28 + 5.7 * len(text)
    canvas.y += 28
