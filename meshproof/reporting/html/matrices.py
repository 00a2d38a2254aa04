"""Reduce probe results to region and node matrices of bounded size, and to the state of the links between regions."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from math import cos, pi, sin
from typing import Literal, TypeAlias, TypeVar

from meshproof.model.facts import (
    Federation,
    Mtu,
    PathMtu,
    PathPerformance,
    Probe,
    ProbeOutcome,
    ProbeProtocol,
    ReachabilityMatrix,
    Routing,
)
from meshproof.model.formatting import NodeKey, grouped
from meshproof.model.plan import Plan, regions_by_mesh_name
from meshproof.model.verdict import Outcome

MAX_ROWS = 24
"""Of a node matrix, unless that leaves fewer than two per region."""

T = TypeVar("T")
Status: TypeAlias = Literal["ok", "failed", "unknown", "neutral"]


@dataclass(frozen=True)
class Cell:
    """The result for one source and target. `detail` is its tooltip."""

    status: Status
    text: str
    detail: str = ""


@dataclass(frozen=True)
class Matrix:
    """One quantity by (source, target). A pair that was not measured has no cell.

    Attributes:
        rows: the rows and columns of `nodes`: (region, node), or (region, "N other nodes").
    """

    regions: Mapping[tuple[str, str], Cell]
    nodes: Mapping[tuple[NodeKey, NodeKey], Cell]
    rows: Sequence[NodeKey]

    @property
    def status(self) -> Status:
        """The worst status of a cell."""
        found = {cell.status for cell in (*self.regions.values(), *self.nodes.values())}
        worst_first: tuple[Status, ...] = ("failed", "unknown", "neutral")
        return next((status for status in worst_first if status in found), "ok")

    def agreeing_with(self, verdict: Outcome) -> Matrix:
        """Remove the marks that contradict the verdict, which rests on more than the cells show."""
        wrong = "failed" if verdict is Outcome.MET else None
        if verdict in (Outcome.VIOLATED, Outcome.INCONCLUSIVE) and self.status == "ok":
            wrong = "ok"

        def corrected(cells: Mapping[T, Cell]) -> dict[T, Cell]:
            return {key: replace(x, status="neutral") if x.status == wrong else x for key, x in cells.items()}

        return Matrix(corrected(self.regions), corrected(self.nodes), self.rows)


def build_matrices(
    plan: Plan, probes: ReachabilityMatrix | None, performance: PathPerformance | None, mtu: Mtu | None
) -> dict[str, Matrix]:
    """Return those of the matrices "pods", "underlay", "latency", "mtu" and "ipv6" that have a cell."""
    probes = probes or ReachabilityMatrix((), (), ())
    healthy = {agent.endpoint for agent in probes.agents if agent.loopback_ok and not agent.error}
    pods, hosts = (_group_probes(plan, probes, on_host=on_host) for on_host in (False, True))
    matrices = {
        "pods": _matrix(*pods, lambda group: _reachability(group, healthy)),
        "underlay": _matrix(*hosts, lambda group: _reachability(group, healthy)),
        "latency": Matrix(_region_latency(plan, performance or PathPerformance(())), {}, ()),
        "mtu": _mtu_matrix(plan, mtu or Mtu()),
    }
    if probes.ipv6 and (ipv6 := build_matrices(plan, probes.ipv6, None, None).get("pods")):
        matrices["ipv6"] = ipv6
    return {name: matrix for name, matrix in matrices.items() if matrix.regions or matrix.nodes}


def _assign_rows(plan: Plan, nodes: set[NodeKey], failures: Counter[NodeKey]) -> dict[NodeKey, NodeKey]:
    """Map nodes to rows, in display order. In a large region, those with the fewest failures share a row."""
    limit = max(2, MAX_ROWS // len(plan.regions))
    rows: dict[NodeKey, NodeKey] = {}
    for region in dict.fromkeys([*(region.name for region in plan.regions), *sorted(node[0] for node in nodes)]):
        ranked = sorted((node for node in nodes if node[0] == region), key=lambda node: (-failures[node], node))
        shown = limit if len(ranked) <= limit else limit - 1
        rows |= {node: node for node in sorted(ranked[:shown])}
        rows |= dict.fromkeys(ranked[shown:], (region, f"{len(ranked) - shown} other nodes"))
    return rows


def _group_probes(
    plan: Plan, matrix: ReachabilityMatrix, *, on_host: bool
) -> tuple[Iterable[NodeKey], dict[tuple[NodeKey, NodeKey], list[Probe]]]:
    nodes = {index: (end.region, end.node) for index, end in enumerate(matrix.endpoints) if end.on_host == on_host}
    probes = [probe for probe in matrix.probes if probe.source in nodes and probe.target in nodes]
    if on_host:  # as in NET-UNDR-006: security groups may filter the TCP probe's port
        probes = [probe for probe in probes if probe.protocol is ProbeProtocol.ICMP]
    failures = Counter(nodes[end] for probe in _lost(probes) for end in (probe.source, probe.target))
    rows = _assign_rows(plan, set(nodes.values()), failures)
    row_of = {index: rows[node] for index, node in nodes.items()}
    groups = grouped(((row_of[probe.source], row_of[probe.target]), probe) for probe in probes)
    return rows.values(), groups


def _matrix(
    rows: Iterable[NodeKey],
    groups: Mapping[tuple[NodeKey, NodeKey], list[T]],
    summarize: Callable[[list[T]], Cell],
) -> Matrix:
    regions: defaultdict[tuple[str, str], list[T]] = defaultdict(list)
    for (source, target), group in groups.items():
        regions[source[0], target[0]] += group
    return Matrix(
        {pair: summarize(group) for pair, group in regions.items()},
        {pair: summarize(group) for pair, group in groups.items()},
        list(dict.fromkeys(rows)),
    )


def _lost(probes: list[Probe]) -> list[Probe]:
    succeeded = ProbeOutcome.OPEN  # looked up once: there can be millions of probes
    return [probe for probe in probes if probe.outcome is not succeeded]


def _reachability(probes: list[Probe], healthy: set[int]) -> Cell:
    lost = _lost(probes)
    failed = Counter(
        f"{probe.protocol.name} {probe.outcome.value}"
        for probe in lost
        if probe.outcome is not ProbeOutcome.INCONCLUSIVE and {probe.source, probe.target} <= healthy
    )
    text = f"{len(probes) - len(lost)}/{len(probes)}"
    if failed:
        return Cell("failed", text, ", ".join(f"{number} {kind}" for kind, number in failed.most_common(3)))
    return Cell("unknown", text, f"{len(lost)} inconclusive") if lost else Cell("ok", text)


def _region_latency(plan: Plan, performance: PathPerformance) -> dict[tuple[str, str], Cell]:
    cells = {}
    for pair in performance.pairs:
        text = "" if pair.pod_rtt is None else format_milliseconds(pair.pod_rtt)
        if pair.rtt_overhead is None or pair.node_rtt is None:
            cell = Cell("unknown", text, pair.detail)
        else:
            slow = pair.rtt_overhead > plan.budgets.rtt_overhead.total_seconds()
            slow |= (pair.pod_rtt or 0) > plan.budgets.rtt.total_seconds()
            cell = Cell("failed" if slow else "ok", text, f"{format_milliseconds(pair.node_rtt)} ms between nodes")
        cells[pair.source_region, pair.target_region] = cell
    return cells


def format_milliseconds(seconds: float) -> str:
    """Format a duration as a number of milliseconds, without the unit."""
    return f"{seconds * 1000:.{2 if seconds < 0.001 else 1 if seconds < 0.1 else 0}f}"


def _mtu_matrix(plan: Plan, mtu: Mtu) -> Matrix:
    paths = [
        (((path.source.region, path.source.node), (path.target.region, path.target.node)), path)
        for path in mtu.paths
        if not path.source.on_host
    ]
    failures = Counter(node for ends, path in paths if _path_mtu([path]).status != "ok" for node in ends)
    rows = _assign_rows(plan, {node for ends, _ in paths for node in ends}, failures)
    groups = grouped(((rows[source], rows[target]), path) for (source, target), path in paths)
    return _matrix(rows.values(), groups, _path_mtu)


def _path_mtu(paths: list[PathMtu]) -> Cell:
    measured = [(path.largest, path.effective_mtu) for path in paths if path.largest and path.effective_mtu]
    text = str(min(measured)[0]) if measured else ""
    if too_large := [pod_mtu for path_mtu, pod_mtu in measured if path_mtu < pod_mtu]:
        return Cell("failed", text, f"below the pod MTU of {max(too_large)}")
    missing = len(paths) - len(measured)
    return Cell("unknown", text, f"{missing} of {len(paths)} paths not measured") if missing else Cell("ok", text)


@dataclass(frozen=True)
class Link:
    """Two regions and, by layer, the results in the forward and reverse direction (None if not observed)."""

    ends: tuple[str, str]
    layers: Mapping[str, tuple[Cell | None, Cell | None]]

    @property
    def broken(self) -> list[str]:
        """The layers with a failure, lowest first."""
        return [name for name, cells in self.layers.items() if any(cell and cell.status == "failed" for cell in cells)]

    @property
    def status(self) -> Status:
        """A link is "ok" only if it carried pod traffic and every layer succeeded in both directions."""
        complete = all(cell and cell.status in ("ok", "neutral") for cells in self.layers.values() for cell in cells)
        return "failed" if self.broken else "ok" if complete and "Pods" in self.layers else "unknown"


def build_links(
    plan: Plan, matrices: Mapping[str, Matrix], routing: Routing | None, federation: Federation | None
) -> list[Link]:
    """Return a link per pair of regions, broken ones first. Layers without any observation are omitted."""
    by_asn = {region.as_number: region.name for region in plan.regions if region.as_number}
    by_name = {name: region.name for name, region in regions_by_mesh_name(plan).items()}
    sessions, remotes = routing.sessions if routing else (), federation.remotes if federation else ()
    external = [each for each in sessions if each.peer_as != each.local_as]
    measured = {name: matrix.regions for name, matrix in matrices.items()}
    layers = {
        "Underlay": measured.get("underlay"),
        "BGP": _sessions((each.region, by_asn.get(each.peer_as or 0), each.established) for each in external),
        "Datastore": _sessions((each.region, by_name.get(each.remote), each.ready) for each in remotes),
        "Pods": measured.get("pods"),
        "IPv6": measured.get("ipv6"),
        "MTU": measured.get("mtu"),
    }
    links = [
        Link((a, b), {name: (cells.get((a, b)), cells.get((b, a))) for name, cells in layers.items() if cells})
        for a, b in combinations((region.name for region in plan.regions), 2)
    ]
    return sorted(links, key=lambda link: not link.broken)


def _sessions(sessions: Iterable[tuple[str, str | None, bool]]) -> dict[tuple[str, str], Cell]:
    states: defaultdict[tuple[str, str], Counter[bool]] = defaultdict(Counter)
    for region, remote, up in sessions:
        if remote and remote != region:
            states[region, remote][up] += 1
    return {pair: Cell("failed" if up[False] else "ok", f"{up[True]}/{up.total()}") for pair, up in states.items()}


def place_regions(plan: Plan) -> dict[str, tuple[int, int]]:
    """Return the centre of each region on an ellipse around (0, 0), in pixels."""
    count = len(plan.regions)
    angles = {region.name: (2 * index - 1) * pi / count for index, region in enumerate(plan.regions)}
    radius = max(175, 40 * count)
    return {name: (round(radius * sin(angle)), round(-0.6 * radius * cos(angle))) for name, angle in angles.items()}
