"""Reduce probe results to region and node matrices of bounded size."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from meshproof.model.facts import (
    Mtu,
    PathMtu,
    PathPerformance,
    Probe,
    ProbeOutcome,
    ProbeProtocol,
    ReachabilityMatrix,
)
from meshproof.model.formatting import NodeKey, grouped
from meshproof.model.plan import Plan
from meshproof.reporting.html.cells import Cell, Decisions, Observation
from meshproof.reporting.model import Mark, worst_mark

MAX_ROWS = 24
"""The most rows of a node matrix, unless that leaves fewer than two per region."""

WITHIN_CLUSTERS = "NET-POD-006"
"""The requirement for pod traffic within a cluster. Its findings say nothing about paths between regions."""


@dataclass(frozen=True)
class Matrix:
    """A table of one measured quantity by source and target, for regions and for nodes. Unmeasured pairs lack a cell.

    Attributes:
        rows: the rows and columns of `nodes`: (region, node), or (region, "N other nodes").
    """

    regions: Mapping[tuple[str, str], Cell]
    nodes: Mapping[tuple[NodeKey, NodeKey], Cell]
    rows: Sequence[NodeKey]

    @property
    def mark(self) -> Mark:
        """The worst mark ("failed" to "ok") among all cells of the matrix."""
        return worst_mark(cell.mark for cell in (*self.regions.values(), *self.nodes.values()))


def build_matrices(
    plan: Plan,
    probes: ReachabilityMatrix | None,
    performance: PathPerformance | None,
    mtu: Mtu | None,
    decisions: Mapping[str, Decisions],
) -> dict[str, Matrix]:
    """Return those of the matrices "pods", "underlay", "ipv6", "latency" and "mtu" that have a cell.

    `decisions` has, under the same names, the requirement results that decide each matrix's colours.
    """
    matrices = {}
    if probes:
        matrices["pods"] = _reachability_matrix(plan, probes, decisions["pods"], on_host=False)
        matrices["underlay"] = _reachability_matrix(plan, probes, decisions["underlay"], on_host=True)
    if probes and probes.ipv6:
        matrices["ipv6"] = _reachability_matrix(plan, probes.ipv6, decisions["ipv6"], on_host=False)
    if performance:
        matrices["latency"] = _latency_matrix(performance, decisions["latency"])
    if mtu:
        matrices["mtu"] = _mtu_matrix(plan, mtu, decisions["mtu"])
    return {name: matrix for name, matrix in matrices.items() if matrix.regions}


def _reachability_matrix(plan: Plan, probes: ReachabilityMatrix, decisions: Decisions, *, on_host: bool) -> Matrix:
    healthy = {agent.endpoint for agent in probes.agents if agent.loopback_ok and not agent.error}
    rows, groups = _group_probes(plan, probes, on_host=on_host)
    return _matrix(rows, groups, lambda group: _reachability(group, healthy), decisions)


def _assign_rows(plan: Plan, nodes: set[NodeKey], failures: Counter[NodeKey]) -> dict[NodeKey, NodeKey]:
    """Return the matrix row of each (region, node), in display order.

    In a large region, the nodes with the fewest failures share the row (region, "N other nodes").
    """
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


def _matrix[T](
    rows: Iterable[NodeKey],
    groups: Mapping[tuple[NodeKey, NodeKey], list[T]],
    summarize: Callable[[list[T]], Observation],
    decisions: Decisions,
) -> Matrix:
    regions: defaultdict[tuple[str, str], list[T]] = defaultdict(list)
    for (source, target), group in groups.items():
        regions[source[0], target[0]] += group
    between_regions = decisions.without(WITHIN_CLUSTERS)

    def cell(source: str, target: str, group: list[T]) -> Cell:
        deciding = decisions if source == target else between_regions
        return deciding.cell(summarize(group), (source, target))

    return Matrix(
        {pair: cell(*pair, group) for pair, group in regions.items()},
        {(a, b): cell(a[0], b[0], group) for (a, b), group in groups.items()},
        list(dict.fromkeys(rows)),
    )


def _lost(probes: list[Probe]) -> list[Probe]:
    succeeded = ProbeOutcome.OPEN  # looked up once: there can be millions of probes
    return [probe for probe in probes if probe.outcome is not succeeded]


def _reachability(probes: list[Probe], healthy: set[int]) -> Observation:
    lost = _lost(probes)
    failed = Counter(
        f"{probe.protocol.name} {probe.outcome.value}"
        for probe in lost
        if probe.outcome is not ProbeOutcome.INCONCLUSIVE and {probe.source, probe.target} <= healthy
    )
    text = f"{len(probes) - len(lost)}/{len(probes)}"
    if failed:
        return Observation(text, ", ".join(f"{number} {kind}" for kind, number in failed.most_common(3)), deviates=True)
    return Observation(text, f"{len(lost)} inconclusive", incomplete=True) if lost else Observation(text)


def _latency_matrix(performance: PathPerformance, decisions: Decisions) -> Matrix:
    """Return the matrix of round-trip times between regions, in ms.

    A cell is shown as deviating only if a finding is about its link: a median alone does not prove a link too slow.
    """
    cells = {}
    for pair in performance.pairs:
        ends = pair.source_region, pair.target_region
        observed = Observation(
            text="" if pair.pod_rtt is None else format_milliseconds(pair.pod_rtt),
            detail=pair.detail if pair.node_rtt is None else f"{format_milliseconds(pair.node_rtt)} ms between nodes",
            deviates=decisions.has_finding_about(ends),
            incomplete=pair.pod_rtt is None,
        )
        cells[ends] = decisions.cell(observed, ends)
    return Matrix(cells, {}, ())


def format_milliseconds(seconds: float) -> str:
    """Format a duration as a number of milliseconds, without the unit."""
    return f"{seconds * 1000:.{2 if seconds < 0.001 else 1 if seconds < 0.1 else 0}f}"


def _mtu_matrix(plan: Plan, mtu: Mtu, decisions: Decisions) -> Matrix:
    paths = [
        (((path.source.region, path.source.node), (path.target.region, path.target.node)), path)
        for path in mtu.paths
        if not path.source.on_host
    ]
    failures = Counter(node for ends, path in paths if _stands_out(_path_mtu([path])) for node in ends)
    rows = _assign_rows(plan, {node for ends, _ in paths for node in ends}, failures)
    groups = grouped(((rows[source], rows[target]), path) for (source, target), path in paths)
    return _matrix(rows.values(), groups, _path_mtu, decisions)


def _stands_out(observed: Observation) -> bool:
    return observed.deviates or observed.incomplete


def _path_mtu(paths: list[PathMtu]) -> Observation:
    measured = [(path.largest, path.effective_mtu) for path in paths if path.largest and path.effective_mtu]
    text = str(min(measured)[0]) if measured else ""
    if too_large := [pod_mtu for path_mtu, pod_mtu in measured if path_mtu < pod_mtu]:
        return Observation(text, f"below the pod MTU of {max(too_large)}", deviates=True)
    if missing := len(paths) - len(measured):
        return Observation(text, f"{missing} of {len(paths)} paths not measured", incomplete=True)
    return Observation(text)
