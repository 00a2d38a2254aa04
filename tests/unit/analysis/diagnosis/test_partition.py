"""A region that is cut off is told from nodes that are lost, and from pods of which nobody knows anything."""

from __future__ import annotations

from dataclasses import replace

import pytest

from analysis.diagnosis.partition import Cuts, find_cuts
from analysis.facts import ProbeOutcome, ProbeProtocol
from tests.unit.analysis.world import World, perfect

WORLD = perfect()
EAST, OHIO, WEST = REGIONS = tuple(region.name for region in WORLD.plan.regions)


def lose(world: World, is_lost, outcome: ProbeOutcome = ProbeOutcome.DROPPED) -> World:
    """The same mesh, where no probe passes whose ends are those."""
    ends = world.reachability.endpoints
    return world.edit(
        "reachability",
        "probes",
        lambda probe: replace(probe, outcome=outcome),
        lambda probe: is_lost(ends[probe.source], ends[probe.target]),
    )


def across(region: str):
    return lambda source, target: source.region != target.region and region in (source.region, target.region)


def parts(world: World) -> tuple[tuple[str, ...], ...]:
    return find_cuts(world.reachability).parts(REGIONS)


def test_a_mesh_that_is_well_is_in_one_part():
    assert find_cuts(WORLD.reachability) == Cuts()
    assert parts(WORLD) == (REGIONS,)


def test_a_region_that_is_cut_off_is_a_part_of_its_own():
    world = lose(WORLD, across(WEST))
    assert parts(world) == ((EAST, OHIO), (WEST,))
    assert find_cuts(world.reachability).between(WEST, EAST)
    assert not find_cuts(world.reachability).between(EAST, OHIO)


def test_without_any_way_between_regions_each_is_a_part():
    assert parts(lose(WORLD, lambda source, target: source.region != target.region)) == ((EAST,), (OHIO,), (WEST,))


def test_two_regions_that_reach_a_third_are_in_one_part():
    world = lose(WORLD, lambda source, target: {source.region, target.region} == {EAST, WEST})
    [part] = parts(world)
    assert set(part) == set(REGIONS)


def test_a_lost_node_is_no_partition():
    node = f"{WEST}-node-1"
    assert parts(lose(WORLD, lambda source, target: node in (source.node, target.node))) == (REGIONS,)


def test_a_protocol_that_is_dropped_is_no_partition():
    ends = WORLD.reachability.endpoints
    world = WORLD.edit(
        "reachability",
        "probes",
        lambda probe: replace(probe, outcome=ProbeOutcome.DROPPED),
        lambda probe: (
            probe.protocol is not ProbeProtocol.UDP and ends[probe.source].region != ends[probe.target].region
        ),
    )
    assert parts(world) == (REGIONS,)


def test_a_way_that_is_open_in_one_direction_is_one():
    assert parts(lose(WORLD, lambda source, target: source.region == WEST != target.region)) == (REGIONS,)


@pytest.mark.parametrize("unwell", [{"loopback_ok": False}, {"error": "the pod is gone"}])
def test_agents_that_were_not_well_prove_nothing(unwell):
    ends = WORLD.reachability.endpoints
    world = lose(WORLD, across(WEST)).edit(
        "reachability",
        "agents",
        lambda agent: replace(agent, **unwell),
        lambda agent: ends[agent.endpoint].region == WEST,
    )
    assert parts(world) == (REGIONS,)


def test_nodes_that_reach_each_other_are_a_way_for_what_goes_by_their_addresses():
    matrix = lose(WORLD, lambda source, target: across(WEST)(source, target) and not source.on_host).reachability
    assert find_cuts(matrix).between(EAST, WEST)
    assert find_cuts(matrix, nodes=True) == Cuts()
    matrix = lose(WORLD, across(WEST)).reachability
    assert find_cuts(matrix, nodes=True) == find_cuts(matrix)


def test_probes_without_a_result_prove_nothing():
    assert parts(lose(WORLD, across(WEST), ProbeOutcome.INCONCLUSIVE)) == (REGIONS,)


def test_four_regions_fall_into_halves():
    cuts = Cuts(frozenset(frozenset((one, other)) for one in "ac" for other in "bd"))
    assert cuts.parts("abcd") == (("a", "c"), ("b", "d"))
