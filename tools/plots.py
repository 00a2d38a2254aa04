"""Plot the scaling results of `make bench` to `docs/internals/performance/*.svg`.

    python tools/plots.py [BENCH_JSON]

A transparent background and mid-tone colours keep the plots legible in light and dark themes.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import TypeAlias

import matplotlib as mpl

mpl.use("svg")

from matplotlib import pyplot as plt

ROOT = Path(__file__).resolve().parent.parent
FOLDER = ROOT / "docs/internals/performance"
REGIONS, NODES_IN_REGION = 3, 3
"""The fixed region count when scaling pods, and the fixed nodes per region when scaling regions."""

Point: TypeAlias = dict[str, float]
Growth: TypeAlias = dict[str, list[Point]]

GREY = "#7d8590"
COLOURS = ("#4c8dd6", "#d9822b", "#3fa45b", "#c9508a", "#8a6fd1")
STYLE = {
    "svg.fonttype": "none",
    "svg.hashsalt": "meshproof",
    "font.size": 9,
    "text.color": GREY,
    "axes.facecolor": "none",
    "axes.edgecolor": GREY,
    "axes.labelcolor": GREY,
    "axes.titlesize": 9,
    "axes.titlecolor": GREY,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "grid.color": GREY,
    "grid.alpha": 0.25,
    "xtick.color": GREY,
    "ytick.color": GREY,
    "legend.frameon": False,
    "legend.fontsize": 8,
    "lines.linewidth": 1.6,
    "lines.markersize": 4,
}
STAGES = {
    "up_s": "lab up",
    "deploy_s": "probe pods",
    "facts_s": "facts",
    "matrix_s": "probes",
    "judging_s": "judging",
}
MEMORY = {"lab_mb": "lab", "judging_mb": "judging process"}
WORK = {"probes": "probes", "execs": "execs"}


@dataclass(frozen=True)
class Plot:
    """A plot with one panel per profile and one curve per metric.

    Attributes:
        name: the file name without its suffix.
        x_key: the metric on the x axis.
        x_label: the label of the x axis.
        curves: legend labels by metric.
        unit: the label of the y axis.
        includes: selects the data points.
        logarithmic: whether both axes are logarithmic.
    """

    name: str
    x_key: str
    x_label: str
    curves: dict[str, str]
    unit: str
    includes: Callable[[Point], bool]
    logarithmic: bool = False


def _scales_pods(point: Point) -> bool:
    return point["regions"] == REGIONS


def _scales_regions(point: Point) -> bool:
    return point["nodes"] == NODES_IN_REGION * point["regions"] and point["pods"] == NODES_IN_REGION * point["nodes"]


PODS_LABEL, REGIONS_LABEL = (
    f"probe pods in {REGIONS} regions",
    f"regions of {NODES_IN_REGION} nodes, 3 probe pods on each",
)
PLOTS = (
    Plot("pods-time", "pods", PODS_LABEL, STAGES, "seconds", _scales_pods),
    Plot("pods-memory", "pods", PODS_LABEL, MEMORY, "MB", _scales_pods),
    Plot("pods-work", "pods", PODS_LABEL, WORK, "number", _scales_pods, logarithmic=True),
    Plot("regions-time", "regions", REGIONS_LABEL, STAGES, "seconds", _scales_regions),
    Plot("regions-memory", "regions", REGIONS_LABEL, MEMORY, "MB", _scales_regions),
)


def draw(plot: Plot, growth: Growth) -> bytes:
    """Render a plot as reproducible SVG."""
    figure, panels = plt.subplots(
        1, len(growth), figsize=(3.6 * len(growth) + 1.2, 2.5), sharey=True, squeeze=False, layout="constrained"
    )
    for panel, (profile, points) in zip(panels[0], growth.items(), strict=True):
        selected = sorted(filter(plot.includes, points), key=lambda point: point[plot.x_key])
        ticks = [point[plot.x_key] for point in selected]
        for (metric, legend), colour in zip(plot.curves.items(), COLOURS, strict=False):
            panel.plot(ticks, [point[metric] for point in selected], "o-", color=colour, label=legend)
        if plot.logarithmic:
            panel.set(xscale="log", yscale="log")
            panel.minorticks_off()
        panel.set_xticks(ticks, [f"{tick:g}" for tick in ticks])
        panel.set(title=profile, xlabel=plot.x_label)
    panels[0][0].set_ylabel(plot.unit)
    figure.legend(*panels[0][0].get_legend_handles_labels(), loc="outside right center")
    if not plot.logarithmic:
        panels[0][0].set_ylim(bottom=0)
    svg = BytesIO()
    figure.savefig(svg, format="svg", transparent=True, metadata={"Date": None, "Creator": None})
    plt.close(figure)
    return svg.getvalue()


def main(arguments: Sequence[str]) -> int:
    """Read `bench.json` and write the plots."""
    parser = argparse.ArgumentParser("plots", description="Plot the scaling results of `make bench`.")
    parser.add_argument("measured", metavar="BENCH_JSON", nargs="?", type=Path, default=ROOT / "reports" / "bench.json")
    source = parser.parse_args(arguments).measured
    try:
        growth: Growth = json.loads(source.read_text())["growth"]
    except (OSError, ValueError, KeyError) as error:
        print(f"plots: {source} has no scaling data ({error!r}); run `make bench` first", file=sys.stderr)
        return 1
    FOLDER.mkdir(exist_ok=True)
    with mpl.rc_context(STYLE):
        for plot in PLOTS:
            (FOLDER / f"{plot.name}.svg").write_bytes(draw(plot, growth))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
