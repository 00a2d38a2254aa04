"""The regions, with what is down in each, and the state of the links between them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from itertools import combinations
from math import cos, pi, sin

from meshproof.model.facts import Federation, Inventory, Routing
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.plan import Plan, regions_by_mesh_name
from meshproof.reporting.html.cells import Cell, Decisions, Observation
from meshproof.reporting.html.matrices import Matrix
from meshproof.reporting.model import Mark, worst_mark
from meshproof.reporting.places import RegionPair


@dataclass(frozen=True)
class Link:
    """Two regions and, by layer, the results in the forward and reverse direction (None if not observed)."""

    ends: RegionPair
    layers: Mapping[str, tuple[Cell | None, Cell | None]]

    @property
    def broken(self) -> list[str]:
        """The layers with a failure, lowest first."""
        return [name for name, cells in self.layers.items() if any(cell and cell.mark == "failed" for cell in cells)]

    @property
    def mark(self) -> Mark:
        """That of its worst cell. It is "ok" only if it carried pod traffic in both directions."""
        cells = [cell for cells in self.layers.values() for cell in cells if cell and cell.mark != "neutral"]
        pods: list[Mark] = [cell.mark if cell else "neutral" for cell in self.layers.get("Pods", (None,))]
        return worst_mark([*pods, *(cell.mark for cell in cells)])


def build_links(
    plan: Plan,
    matrices: Mapping[str, Matrix],
    routing: Routing | None,
    federation: Federation | None,
    decisions: Decisions,
) -> list[Link]:
    """Return a link per pair of regions, broken ones first. `decisions` are those about sessions.

    Layers without any observation are omitted.
    """
    measured = {name: matrix.regions for name, matrix in matrices.items()}
    layers = {
        "Underlay": measured.get("underlay"),
        "BGP": _session_cells(_bgp_sessions(plan, routing), decisions) if routing else None,
        "Datastore": _session_cells(_datastore_sessions(plan, federation), decisions) if federation else None,
        "Pods": measured.get("pods"),
        "IPv6": measured.get("ipv6"),
        "MTU": measured.get("mtu"),
    }
    links = [
        Link((a, b), {name: (cells.get((a, b)), cells.get((b, a))) for name, cells in layers.items() if cells})
        for a, b in combinations((region.name for region in plan.regions), 2)
    ]
    return sorted(links, key=lambda link: not link.broken)


def _bgp_sessions(plan: Plan, routing: Routing) -> Iterable[tuple[RegionPair, bool]]:
    """CalicoNodeStatus has no AS numbers, and clusters can share one. The peer's address then shows its region."""
    by_asn = {region.as_number: region.name for region in plan.regions if region.as_number}
    for each in routing.sessions:
        if each.peer_as and each.peer_as != each.local_as:
            remote = by_asn.get(each.peer_as)
        else:
            remote = _region_with(plan, each.peer_address)
        if remote:
            yield (each.region, remote), each.established


def _region_with(plan: Plan, address: IPv4Address | None) -> str | None:
    owners = {region.name for region in plan.regions for cidr in region.node_cidrs if address and address in cidr}
    return owners.pop() if len(owners) == 1 else None


def _datastore_sessions(plan: Plan, federation: Federation) -> Iterable[tuple[RegionPair, bool]]:
    by_name = regions_by_mesh_name(plan)
    for each in federation.remotes:
        if each.remote in by_name:
            yield (each.region, by_name[each.remote].name), each.ready


def _session_cells(sessions: Iterable[tuple[RegionPair, bool]], decisions: Decisions) -> dict[RegionPair, Cell]:
    return {
        pair: decisions.cell(Observation(f"{sum(up)}/{len(up)}", deviates=not all(up)), pair)
        for pair, up in grouped(sessions).items()
        if pair[0] != pair[1]
    }


def down_by_region(fleet: Fleet, inventory: Inventory | None, decisions: Decisions) -> dict[str, Cell]:
    """Say which regions are lost or unreachable, or have faulty nodes. `decisions` are those about nodes."""
    observed = _faulty_nodes(inventory) if inventory else {}
    for cluster in (*(inventory.unreachable if inventory else ()), *fleet.unreachable):
        text = "region lost" if cluster.lost else "API unreachable"
        observed[cluster.region] = Observation(text, cluster.observed, deviates=True)
    return {region: decisions.cell(each, [region]) for region, each in observed.items()}


def _faulty_nodes(inventory: Inventory) -> dict[str, Observation]:
    """A node that is Ready but starts no pod is "unusable"."""
    is_down = {node: True for node in inventory.nodes if not node.ready}
    is_down |= {each.node: each.is_down for each in inventory.excluded_nodes if each.problem}
    observed = {}
    for region, nodes in grouped((node.region, node) for node in is_down).items():
        state = "down" if all(is_down[node] for node in nodes) else "unusable"
        names = format_list(node.name for node in nodes)
        observed[region] = Observation(f"{pluralize(len(nodes), 'node')} {state}", names, deviates=True)
    return observed


def place_regions(plan: Plan) -> dict[str, tuple[int, int]]:
    """Return the centre of each region on an ellipse around (0, 0), in pixels."""
    count = len(plan.regions)
    angles = {region.name: (2 * index - 1) * pi / count for index, region in enumerate(plan.regions)}
    radius = max(175, 40 * count)
    return {name: (round(radius * sin(angle)), round(-0.6 * radius * cos(angle))) for name, angle in angles.items()}
