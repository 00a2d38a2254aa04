"""The regions of the mesh, and the state of the link between each pair."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import combinations
from math import cos, pi, sin

from meshproof.model.facts import Federation, Routing
from meshproof.model.plan import Plan, regions_by_mesh_name
from meshproof.reporting.html.matrices import Cell, Matrix, Status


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
