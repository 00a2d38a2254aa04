"""What is derived from facts is derived once, and stays apart from the facts themselves."""

from __future__ import annotations

from dataclasses import replace

from analysis.core.cache import once
from analysis.facts import Inventory, ReachabilityMatrix
from storage.serialization import from_json, to_json
from tests.unit.analysis.world import perfect

WORLD = perfect(regions=2, nodes=2)


def test_the_same_facts_are_looked_at_once() -> None:
    looked_at = []

    @once
    def names(inventory: Inventory, region: str) -> list[str]:
        looked_at.append(region)
        return [node.name for node in inventory.nodes if node.region == region]

    here, there = (region.name for region in WORLD.plan.regions)
    assert names(WORLD.inventory, here) is names(WORLD.inventory, here)
    assert names(WORLD.inventory, there) != names(WORLD.inventory, here)
    assert looked_at == [here, there]


def test_other_facts_are_looked_at_anew() -> None:
    count = once(lambda inventory: len(inventory.nodes))
    fewer = replace(WORLD.inventory, nodes=WORLD.inventory.nodes[1:])
    assert count(WORLD.inventory) == count(fewer) + 1


def test_what_was_derived_is_no_part_of_the_facts() -> None:
    inventory = replace(WORLD.inventory)
    before = to_json(inventory)
    once(lambda facts: len(facts.nodes))(inventory)
    assert to_json(inventory) == before
    assert inventory == WORLD.inventory

    matrix = from_json(ReachabilityMatrix, to_json(WORLD.reachability))
    assert matrix.senders_seen
    assert to_json(matrix) == to_json(WORLD.reachability)
