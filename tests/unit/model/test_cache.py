"""Memoization of values derived from facts."""

from dataclasses import replace

from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import Inventory, ReachabilityMatrix
from meshproof.storage.serialization import from_json, to_json
from tests.unit.analysis.world import healthy_world

WORLD = healthy_world(regions=2, nodes=2)


def test_caches_by_arguments() -> None:
    calls = []

    @cached_on_facts
    def names(inventory: Inventory, region: str) -> list[str]:
        calls.append(region)
        return [node.name for node in inventory.nodes if node.region == region]

    first, second = (region.name for region in WORLD.plan.regions)
    assert names(WORLD.inventory, first) is names(WORLD.inventory, first)
    assert names(WORLD.inventory, second) != names(WORLD.inventory, first)
    assert calls == [first, second]


def test_cache_is_per_facts_instance() -> None:
    count = cached_on_facts(lambda inventory: len(inventory.nodes))
    fewer = replace(WORLD.inventory, nodes=WORLD.inventory.nodes[1:])
    assert count(WORLD.inventory) == count(fewer) + 1


def test_cache_does_not_affect_serialization_or_equality() -> None:
    inventory = replace(WORLD.inventory)
    before = to_json(inventory)
    cached_on_facts(lambda facts: len(facts.nodes))(inventory)
    assert to_json(inventory) == before
    assert inventory == WORLD.inventory

    matrix = from_json(ReachabilityMatrix, to_json(WORLD.reachability))
    assert matrix.observed_sources
    assert to_json(matrix) == to_json(WORLD.reachability)
