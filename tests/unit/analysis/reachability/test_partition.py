"""Partitions between regions are distinguished from node failures and missing probe results."""

from dataclasses import replace
from functools import partial

import pytest

from meshproof.analysis.reachability.partition import Partitions, find_dead_paths, find_partitions
from meshproof.model.facts import ProbeOutcome, ProbeProtocol
from tests.unit.analysis.world import World, healthy_world

WORLD = healthy_world()
EAST, OHIO, WEST = REGIONS = tuple(region.name for region in WORLD.plan.regions)


def fail_probes(world: World, is_lost, outcome: ProbeOutcome = ProbeOutcome.DROPPED) -> World:
    """Set the outcome of the probes whose endpoints match the predicate."""
    endpoints = world.reachability.endpoints
    return world.edit(
        "reachability",
        "probes",
        lambda probe: replace(probe, outcome=outcome),
        lambda probe: is_lost(endpoints[probe.source], endpoints[probe.target]),
    )


def across(region: str):
    return lambda source, target: source.region != target.region and region in (source.region, target.region)


def components(world: World) -> tuple[tuple[str, ...], ...]:
    return find_partitions(world.reachability).components(REGIONS)


def test_healthy_mesh_is_connected():
    assert find_partitions(WORLD.reachability) == Partitions()
    assert components(WORLD) == (REGIONS,)


def test_isolated_region():
    world = fail_probes(WORLD, across(WEST))
    assert components(world) == ((EAST, OHIO), (WEST,))
    assert find_partitions(world.reachability).between(WEST, EAST)
    assert not find_partitions(world.reachability).between(EAST, OHIO)


def test_all_regions_isolated():
    assert components(fail_probes(WORLD, lambda source, target: source.region != target.region)) == (
        (EAST,),
        (OHIO,),
        (WEST,),
    )


def test_regions_connected_through_third():
    world = fail_probes(WORLD, lambda source, target: {source.region, target.region} == {EAST, WEST})
    [component] = components(world)
    assert set(component) == set(REGIONS)


def test_node_failure_is_not_partition():
    node = f"{WEST}-node-1"
    assert components(fail_probes(WORLD, lambda source, target: node in (source.node, target.node))) == (REGIONS,)


def test_dropped_protocol_is_not_partition():
    endpoints = WORLD.reachability.endpoints
    world = WORLD.edit(
        "reachability",
        "probes",
        lambda probe: replace(probe, outcome=ProbeOutcome.DROPPED),
        lambda probe: (
            probe.protocol is not ProbeProtocol.UDP and endpoints[probe.source].region != endpoints[probe.target].region
        ),
    )
    assert components(world) == (REGIONS,)


def test_one_way_loss_is_not_partition():
    assert components(fail_probes(WORLD, lambda source, target: source.region == WEST != target.region)) == (REGIONS,)


@pytest.mark.parametrize("failure", [{"loopback_ok": False}, {"error": "the pod is gone"}])
def test_ignores_unhealthy_probe_agents(failure):
    endpoints = WORLD.reachability.endpoints
    world = fail_probes(WORLD, across(WEST)).edit(
        "reachability",
        "agents",
        lambda agent: replace(agent, **failure),
        lambda agent: endpoints[agent.endpoint].region == WEST,
    )
    assert components(world) == (REGIONS,)


def test_node_partition_requires_failed_host_probes():
    matrix = fail_probes(WORLD, lambda source, target: across(WEST)(source, target) and not source.on_host).reachability
    assert find_partitions(matrix).between(EAST, WEST)
    assert find_partitions(matrix, nodes=True) == Partitions()
    matrix = fail_probes(WORLD, across(WEST)).reachability
    assert find_partitions(matrix, nodes=True) == find_partitions(matrix)


def test_ignores_inconclusive_probes():
    assert components(fail_probes(WORLD, across(WEST), ProbeOutcome.INCONCLUSIVE)) == (REGIONS,)


def test_four_regions_split_in_two():
    partitions = Partitions(frozenset(frozenset((left, right)) for left in "ac" for right in "bd"))
    assert partitions.components("abcd") == (("a", "c"), ("b", "d"))


def test_a_path_is_dead_only_if_all_its_probes_are_lost():
    endpoints = WORLD.reachability.endpoints
    path = tuple(
        next((endpoint.region, endpoint.node) for endpoint in endpoints if endpoint.region == region)
        for region in (EAST, WEST)
    )

    def is_on_path(source, target):
        return ((source.region, source.node), (target.region, target.node)) == path

    dead = fail_probes(WORLD, is_on_path)
    assert find_dead_paths(WORLD.reachability) == set()
    assert find_dead_paths(dead.reachability) == {path}
    for outcome in (ProbeOutcome.OPEN, ProbeOutcome.REFUSED, ProbeOutcome.INCONCLUSIVE):
        one_protocol = dead.edit(
            "reachability",
            "probes",
            partial(replace, outcome=outcome),
            lambda probe: probe.protocol is ProbeProtocol.TCP,
        )
        assert find_dead_paths(one_protocol.reachability) == set()
    broken_agents = dead.edit("reachability", "agents", partial(replace, loopback_ok=False), lambda _agent: True)
    assert find_dead_paths(broken_agents.reachability) == set()
