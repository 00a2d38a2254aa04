"""Which clusters exchange BGP routes directly, and which depend on a third one for them."""

from collections import defaultdict
from collections.abc import Collection, Iterator

from meshproof.analysis.routing.expected import list_border_nodes
from meshproof.model.cidr import covers
from meshproof.model.facts import Inventory, Routing
from meshproof.model.facts.shared_rows import distinct_rows, reporting_nodes
from meshproof.model.plan import Plan

RegionPair = tuple[str, str]
"""The region that needs the routes, and the one that has the pods."""


def refuted_questions(plan: Plan, pair: RegionPair, disconnected: Collection[RegionPair]) -> tuple[str, ...]:
    """Return the keys of the report's summary questions whose answer is "no" if the two regions are disconnected.

    The keys are "routes", and also "survival" if losing a third region would leave no path between the two. The result
    is empty if `pair` is not in `disconnected`.
    """
    if pair not in disconnected:
        return ()
    regions = {region.name for region in plan.regions}
    survives = all(_has_path(pair, regions - {lost}, disconnected) for lost in regions.difference(pair))
    return ("routes",) if survives else ("routes", "survival")


def _has_path(pair: RegionPair, regions: set[str], disconnected: Collection[RegionPair]) -> bool:
    source, target = pair
    reached = {source}
    while further := {b for a in reached for b in regions - reached if (a, b) not in disconnected}:
        reached |= further
    return target in reached


def transit_only(plan: Plan, inventory: Inventory, routing: Routing) -> Iterator[tuple[RegionPair, list[str]]]:
    """Yield ((region, remote), third regions) where a region learns the remote's routes only through third regions.

    A cluster is left out unless the routes of all its border nodes were read.
    """
    read = reporting_nodes(routing.routes)
    for (local, remote), sources in sorted(_route_sources(plan, inventory, routing).items()):
        if any((local, node.name) not in read for node in list_border_nodes(plan, inventory, local)):
            continue
        if sources.isdisjoint((remote, "")):
            yield (local, remote), sorted(sources)


def _route_sources(plan: Plan, inventory: Inventory, routing: Routing) -> dict[RegionPair, set[str]]:
    """Map (region, remote region) to the regions that send it the remote pod routes; "" for an unknown peer."""
    regions = {node.internal_ip: node.region for node in inventory.registered_nodes if node.internal_ip}
    sources: defaultdict[RegionPair, set[str]] = defaultdict(set)
    for route, _ in distinct_rows(routing.routes):
        source = regions.get(route.learned_from, "") if route.learned_from else ""
        if not route.from_bgp or source == route.region:
            continue
        for owner in plan.others(route.region):
            if covers(owner.pod_cidrs, route.prefix):
                sources[route.region, owner.name].add(source)
    return sources
