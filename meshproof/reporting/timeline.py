"""Plot an outage as a timeline of SQL operations, network state and pod readiness.

Importing matplotlib takes most of a second, so import this module only to draw.
"""

import io
from collections import Counter, defaultdict
from itertools import groupby
from math import ceil
from textwrap import wrap
from typing import Any

from matplotlib import style
from matplotlib.backends.backend_svg import FigureCanvasSVG
from matplotlib.collections import PolyCollection
from matplotlib.figure import Figure
from matplotlib.patches import Polygon, Rectangle

from meshproof.analysis.survival.availability import DowntimeRow, downtime_rows, measure_availability
from meshproof.analysis.survival.network import NetworkSignal, network_samples
from meshproof.model.facts import Milestone, Outage
from meshproof.model.facts.operation import Operation, OperationResult
from meshproof.model.plan import Plan
from meshproof.model.subjects import PodRef

TEXT, MUTED, ALERT = "#1c2329", "#59636e", "#a63500"
COLOURS = {"up": "#b5d5ec", "primary": "#3d8fc4", "degraded": "#e69f00", "down": "#8a2b00"}
"""The colour of each state. Blue and orange of different luminances suit colour blindness and greyscale."""

LEGEND = {"up": "served, up", "primary": "primary", "degraded": "indeterminate, degraded", "down": "failed, down"}
SIGNALS = {NetworkSignal.PATHS: "TCP", NetworkSignal.ROUTES: "Routes", NetworkSignal.NAMES: "DNS"}
MILESTONES = {Milestone.INJECTING: "fault injected", Milestone.HEALING: "healing", Milestone.RECOVERED: "recovered"}

MIN_BIN_S, MAX_BINS = 0.25, 120
WIDTH_IN, LINE_IN = 11.5, 0.17
HISTOGRAM_LINES = 2.0

_STYLE: dict[str, Any] = {
    "font.size": 8.5,
    "font.sans-serif": ["DejaVu Sans", "Helvetica", "Arial"],
    "svg.fonttype": "none",
    "svg.hashsalt": "meshproof",  # equal outages give equal files
    "text.parse_math": False,  # names and remarks may contain "$"
    "text.color": TEXT,
}

type Lanes = dict[str, list[tuple[float, str]]]
"""By label, the chronological samples: monotonic time and a key of `COLOURS`."""


def draw_timeline(plan: Plan, outage: Outage) -> str:
    """Return the timeline as an SVG document. Times are seconds since fault injection."""
    with style.context(["default", _STYLE]):
        timeline = _Timeline(outage)
        if outage.engine:
            timeline.add_operations(plan)
        for heading, lanes in _state_lanes(outage).items():
            timeline.add_states(heading, lanes)
        if outage.regions:
            timeline.add_milestones()
        return timeline.svg()


class _Timeline:
    """The timeline chart of an outage, with all lanes on one pair of axes. The y axis counts text lines downward."""

    def __init__(self, outage: Outage) -> None:
        self.outage = outage
        self.origin = outage.at(Milestone.INJECTING) or outage.origin
        ends = [event.at for event in outage.events] + [operation.completed for operation in outage.operations]
        self.first = min((operation.invoked for operation in outage.operations), default=outage.origin) - self.origin
        self.last = max([self.origin + 1, *ends]) - self.origin
        self.figure = Figure()
        self.axes = self.figure.add_axes((0, 0, 1, 1), xlim=(self.first, self.last), yticks=[], frameon=False)
        self.y = 0.0

    def add_operations(self, plan: Plan) -> None:
        """Add a stacked histogram per client region, with its read and write downtime."""
        width = MIN_BIN_S * ceil((self.last - self.first) / MAX_BINS / MIN_BIN_S)
        counts = Counter(
            (operation.region, int((operation.completed - self.origin) // width), _result(operation))
            for operation in self.outage.operations
        )
        peak = max(Counter(key[:2] for key in counts.elements()).values(), default=1)
        bins = range(int(self.first // width), int(self.last // width) + 1)
        rows = downtime_rows(plan, self.outage)
        self._heading(f"SQL operations per {width:g} s (peak {peak})")
        for region in (region.name for region in plan.regions):
            self.y += HISTOGRAM_LINES
            self._label(f"{region} (affected)" if region in self.outage.regions else region)
            for stack in (("down", "degraded", "up"), ("down", "degraded"), ("down",)):
                heights = [sum(counts[region, index, state] for state in stack) / peak for index in bins]
                self._histogram(bins.start * width, width, heights, COLOURS[stack[-1]])
            for row in rows:
                if row.region == region:
                    self._downtime(row)
            self.y += 0.4

    def _histogram(self, x: float, width: float, heights: list[float], colour: str) -> None:
        outline = [(x, self.y)]
        for height, equal in groupby(heights):
            start, x = x, x + width * len(list(equal))
            outline += [(edge, self.y - height * HISTOGRAM_LINES) for edge in (start, x)]
        self.axes.add_artist(Polygon([*outline, (x, self.y)], facecolor=colour))

    def _downtime(self, row: DowntimeRow) -> None:
        if interval := measure_availability(self.outage, row.region, row.work):
            self.y += 1
            colour = MUTED if row.within_budget else ALERT
            budget = "" if row.budget is None else f" ({'budget' if row.within_budget else 'MISSED'} {row.budget:g} s)"
            self._label(f"{row.work.value}: RTO {'' if row.resumed else '≥ '}{row.downtime:.2f} s{budget}", colour)
            times = [interval.since - self.origin, interval.until - self.origin]
            self.axes.plot(times, [self.y - 0.45] * 2, "|-", color=colour, linewidth=1.2)

    def add_states(self, heading: str, lanes: Lanes) -> None:
        """Add a horizontal bar for each lane (a series of state samples), coloured by its state over time.

        Lanes that were always up get no bar, and are only counted in the heading.
        """
        changing = {name: lane for name, lane in sorted(lanes.items()) if any(state != "up" for _, state in lane)}
        affected = sum(any(state in ("down", "degraded") for _, state in lane) for lane in changing.values())
        self._heading(f"{heading}: {affected} of {len(lanes)} affected")
        boxes, colours = [], []
        for name, lane in changing.items():
            self.y += 1
            self._label(name)
            top, bottom = self.y - 0.8, self.y - 0.1
            changes = [
                (next(equal)[0] - self.origin, state) for state, equal in groupby(lane, lambda sample: sample[1])
            ]
            for (since, state), (until, _) in zip(changes, [*changes[1:], (self.last, "")], strict=True):
                boxes.append([(since, top), (until, top), (until, bottom), (since, bottom)])
                colours.append(COLOURS[state])
        self.axes.add_collection(PolyCollection(boxes, facecolors=colours), autolim=False)

    def add_milestones(self) -> None:
        """Mark the milestones and shade the duration of the fault."""
        times = {event.milestone: event.at - self.origin for event in self.outage.events}
        self.axes.axvspan(0, times.get(Milestone.HEALING, self.last), facecolor="#f0f1f3", zorder=0)
        names = MILESTONES | ({Milestone.INJECTING: "loss began"} if self.outage.watched else {})
        for line, (milestone, name) in enumerate(names.items(), -len(names)):
            if (at := times.get(milestone)) is not None:
                self.axes.plot([at, at], [line, self.y + 0.5], ":", color=MUTED, linewidth=0.8, clip_on=False)
                self.axes.text(at, line + 0.7, f"\N{NBSP}{name}" + (f", {at:.1f} s" if at else ""))

    def svg(self) -> str:
        """Return the timeline as an SVG document, sized to its lanes, with the title, legend and remarks."""
        remarks = [line for remark in self.outage.remarks for line in wrap(remark, 170)]
        above, below, lanes = 3.5, 4 + len(remarks), self.y + 0.5
        lines = above + lanes + below
        self.figure.set_size_inches(WIDTH_IN, lines * LINE_IN)
        self.axes.set(position=(0.25, below / lines, 0.66, lanes / lines), ylim=(lanes, 0))
        self.axes.xaxis.set_major_formatter("{x:g} s")
        self.figure.text(0.005, 1 - 1.3 / lines, self.outage.name, weight="bold", size=10)
        self.figure.text(0.005, 0.5 / lines, "\n".join(remarks))
        swatches = [Rectangle((0, 0), 1, 1, facecolor=COLOURS[state], label=text) for state, text in LEGEND.items()]
        self.figure.legend(handles=swatches, loc=(0.25, (below - 3.2) / lines), ncols=len(swatches), frameon=False)
        text = io.StringIO()
        canvas: Any = FigureCanvasSVG(self.figure)
        canvas.print_svg(text, metadata=dict.fromkeys(("Date", "Creator", "Format", "Type")))
        return text.getvalue()

    def _heading(self, text: str) -> None:
        self.y += 1.4
        self._label(text, weight="bold")

    def _label(self, text: str, colour: str = TEXT, weight: str = "normal") -> None:
        margin = self.axes.get_yaxis_transform()
        self.axes.text(-0.01, self.y - 0.2, text, transform=margin, ha="right", color=colour, weight=weight)


def _result(operation: Operation) -> str:
    if operation.declined or operation.result is OperationResult.OK:  # only an available database declines
        return "up"
    return "down" if operation.result is OperationResult.FAILED else "degraded"


def _state_lanes(outage: Outage) -> dict[str, Lanes]:
    groups: defaultdict[str, Lanes] = defaultdict(lambda: defaultdict(list))
    for sample in network_samples(outage):
        groups[SIGNALS[sample.fact]][f"{sample.region} → {sample.remote}"].append((sample.at, sample.state.value))
    for pod in sorted(outage.readiness, key=lambda pod: pod.at):
        state = "down" if not pod.ready else "primary" if pod.role == "primary" else "up"
        groups["Pods"][PodRef(pod.region, pod.pod)].append((pod.at, state))
    return groups
