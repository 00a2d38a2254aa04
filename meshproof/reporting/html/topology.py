"""The regions, with what is down in each, and the state of the links between them."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address
from itertools import combinations
from math import cos, pi, sin

from meshproof.model.cni import Cni
from meshproof.model.facts import Federation, Inventory, Routing
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.plan import Plan, regions_by_mesh_name
from meshproof.model.unreachable import REQUIREMENT as NODES
from meshproof.reporting.html.cells import Cell, Decisions, Observation
from meshproof.reporting.html.matrices import Matrix
from meshproof.reporting.model import Mark, worst_mark
from meshproof.reporting.places import RegionPair


@dataclass(frozen=True)
class Link:
    """The link between two regions in the HTML report's topology diagram.

    `layers` has, by layer name such as "BGP", the cells of the forward and reverse direction; None if not observed.
    """

    ends: RegionPair
    layers: Mapping[str, tuple[Cell | None, Cell | None]]

    @property
    def broken(self) -> list[str]:
        """The names of the link's layers, such as "BGP", that have a failure in either direction, lowest first."""
        return [name for name, cells in self.layers.items() if any(cell and cell.mark == "failed" for cell in cells)]

    @property
    def mark(self) -> Mark:
        """The mark of the link's worst cell. It is "ok" only if pod traffic passed in both directions."""
        cells = [cell for cells in self.layers.values() for cell in cells if cell and cell.mark != "neutral"]
        pods: list[Mark] = [cell.mark if cell else "neutral" for cell in self.layers.get("Pods", (None,))]
        return worst_mark([*pods, *(cell.mark for cell in cells)])


def build_links(
    plan: Plan,
    matrices: Mapping[str, Matrix],
    routing: Routing | None,
    federation: Federation | None,
    decisions: Mapping[str, Decisions],
    lost: Collection[str] = (),
) -> list[Link]:
    """Return the topology diagram's link for each pair of regions, broken ones first.

    `decisions` has the requirement results that colour the session cells, under the keys "peering" and "datastore".
    Layers without any observation or finding are omitted. A session with a `lost` region that seems to be up is also
    omitted: it was read before the loss, or before its hold timer expired.
    """
    measured = {name: matrix.regions for name, matrix in matrices.items()}
    peering, datastore = decisions["peering"], decisions["datastore"]
    if plan.cni is not Cni.CALICO_BGP:  # Cilium exchanges routes through the datastore
        peering, datastore = Decisions(()), Decisions(peering.rows + datastore.rows)

    def session_cells(sessions: Iterable[tuple[RegionPair, bool]], results: Decisions) -> dict[RegionPair, Cell]:
        current = ((pair, is_up) for pair, is_up in sessions if not is_up or set(pair).isdisjoint(lost))
        return _session_cells(plan, current, results)

    layers = {
        "Underlay": measured.get("underlay"),
        "BGP": session_cells(_bgp_sessions(plan, routing) if routing else (), peering),
        "Datastore": session_cells(_datastore_sessions(plan, federation) if federation else (), datastore),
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
    """Yield ((local region, peer's region), whether established) for each BGP session with a known peer region.

    The peer's region is found by its ASN or, if that is missing or equals the local ASN, by its address.
    """
    by_asn = {region.as_number: region.name for region in plan.regions if region.as_number}
    for session in routing.sessions:
        if session.peer_as and session.peer_as != session.local_as:
            remote = by_asn.get(session.peer_as)
        else:
            remote = _region_with(plan, session.peer_address)
        if remote:
            yield (session.region, remote), session.established


def _region_with(plan: Plan, address: IPv4Address | None) -> str | None:
    owners = {region.name for region in plan.regions for cidr in region.node_cidrs if address and address in cidr}
    return owners.pop() if len(owners) == 1 else None


def _datastore_sessions(plan: Plan, federation: Federation) -> Iterable[tuple[RegionPair, bool]]:
    by_name = regions_by_mesh_name(plan)
    for remote in federation.remotes:
        if remote.remote in by_name:
            yield (remote.region, by_name[remote.remote].name), remote.ready


def _session_cells(
    plan: Plan, sessions: Iterable[tuple[RegionPair, bool]], decisions: Decisions
) -> dict[RegionPair, Cell]:
    """Return a cell "UP/TOTAL" that counts the sessions of each ordered pair of regions.

    A finding about the pair colours the cell even if all sessions are up, because routes can still be rejected.
    """
    states = grouped(sessions)
    cells = {}
    for a, b in combinations((region.name for region in plan.regions), 2):
        directions = {pair: states.get(pair, []) for pair in ((a, b), (b, a))}
        has_hidden_fault = decisions.has_finding_about((a, b)) and all(map(all, directions.values()))
        for pair, up in directions.items():
            if up or has_hidden_fault:
                text = f"{sum(up)}/{len(up)}" if up else "none seen"
                cells[pair] = decisions.cell(Observation(text, deviates=has_hidden_fault or not all(up)), pair)
    return cells


def down_by_region(fleet: Fleet, inventory: Inventory | None, decisions: Decisions) -> dict[str, Cell]:
    """Return, by region, a cell that says what is down there: the region, its API server or some nodes.

    Regions without such a fault are omitted. The requirement results in `decisions` determine the cells' colours.
    """
    observed = _node_counts(fleet.plan, inventory, decisions) | _faulty_nodes(inventory) if inventory else {}
    for cluster in (*(inventory.unreachable if inventory else ()), *fleet.unreachable):
        text = "region lost" if cluster.lost else "API unreachable"
        observed[cluster.region] = Observation(text, cluster.observed, deviates=True)
    return {region: decisions.cell(rows, [region]) for region, rows in observed.items()}


def _node_counts(plan: Plan, inventory: Inventory, decisions: Decisions) -> dict[str, Observation]:
    """Return the node count of each region that has a finding about nodes.

    A deleted node is not listed as down, so the count is the only sign of it.
    """
    counts = Counter(node.region for node in inventory.registered_nodes)
    return {
        region.name: Observation(pluralize(counts[region.name], "node"), f"see {NODES}", deviates=True)
        for region in plan.regions
        if decisions.has_finding_about([region.name])
    }


def _faulty_nodes(inventory: Inventory) -> dict[str, Observation]:
    """Return, by region, "N nodes down" with the nodes' names; "unusable" if one is Ready but starts no pod."""
    is_down = {node: True for node in inventory.nodes if not node.ready}
    is_down |= {excluded.node: excluded.is_down for excluded in inventory.excluded_nodes if excluded.problem}
    observed = {}
    for region, nodes in grouped((node.region, node) for node in is_down).items():
        state = "down" if all(is_down[node] for node in nodes) else "unusable"
        names = format_list(node.name for node in nodes)
        observed[region] = Observation(f"{pluralize(len(nodes), 'node')} {state}", names, deviates=True)
    return observed


def place_regions(plan: Plan) -> dict[str, tuple[int, int]]:
    """Return each region's (x, y) in the topology diagram, in pixels, on an ellipse around (0, 0)."""
    count = len(plan.regions)
    angles = {region.name: (2 * index - 1) * pi / count for index, region in enumerate(plan.regions)}
    radius = max(175, 40 * count)
    return {name: (round(radius * sin(angle)), round(-0.6 * radius * cos(angle))) for name, angle in angles.items()}
